/* Replaces the wall clock of a server. LD_PRELOAD loads this library before the C library, so the server calls the functions
 * below. They do not change the monotonic clocks.
 *
 * The environment variable TEST_CLOCK names a file with the time. clock.rs writes this file, also while the server runs.
 *
 * A server can read the time at any moment, even while it starts. So the functions that return the time must not allocate
 * memory or look up symbols. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static const int64_t SECOND = 1000000000;

/* When the machine's wall clock shows `real`, this clock shows `shown`. Both are nanoseconds since the epoch. `rate` is the speed
 * of this clock, in millionths of the machine's speed. */
struct line {
    int64_t real, shown, rate;
};

/* `count % 2` is the line in use. The writer fills the other line, and then increments `count`. */
struct file {
    unsigned char count;
    char unused[7];
    struct line lines[2];
};

static const volatile struct file *told;

typedef int reads_clock(clockid_t, struct timespec *);

static int ask_the_kernel(clockid_t clock, struct timespec *time) {
    return syscall(SYS_clock_gettime, clock, time);
}

/* The constructor replaces this by the function of the C library, which needs no system call. */
static reads_clock *read_clock = ask_the_kernel;

__attribute__((constructor)) static void open_the_file(void) {
    const char *path = getenv("TEST_CLOCK");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    void *mapped = mmap(NULL, sizeof(struct file), PROT_READ, MAP_SHARED, file, 0);
    if (mapped == MAP_FAILED)
        abort();
    close(file);
    told = mapped;
    read_clock = (reads_clock *)dlsym(RTLD_NEXT, "clock_gettime");
}

static int64_t shown_now(void) {
    struct timespec time;
    read_clock(CLOCK_REALTIME, &time);
    int64_t real = time.tv_sec * SECOND + time.tv_nsec;
    if (!told)
        return real;
    /* If `count` has changed, the line may have been overwritten during the read. Then read again. */
    for (;;) {
        unsigned char count = __atomic_load_n(&told->count, __ATOMIC_ACQUIRE);
        const volatile struct line *used = &told->lines[count % 2];
        struct line line = {used->real, used->shown, used->rate};
        __atomic_thread_fence(__ATOMIC_ACQUIRE);
        if (count == __atomic_load_n(&told->count, __ATOMIC_RELAXED))
            return line.shown + (int64_t)((__int128)(real - line.real) * line.rate / 1000000);
    }
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (clock != CLOCK_REALTIME && clock != CLOCK_REALTIME_COARSE)
        return read_clock(clock, time);
    int64_t now = shown_now();
    *time = (struct timespec){now / SECOND, now % SECOND};
    return 0;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    (void)zone;
    int64_t now = shown_now();
    *time = (struct timeval){now / SECOND, now % SECOND / 1000};
    return 0;
}

time_t time(time_t *seconds) {
    time_t now = shown_now() / SECOND;
    if (seconds)
        *seconds = now;
    return now;
}

typedef FILE *opens(const char *restrict, const char *restrict);

/* Opens a file, but reports that /proc/cpuinfo does not exist. Otherwise, Valkey would use the counter of the
 * processor, and read the wall clock less often. */
static FILE *open_but(const char *name, const char *path, const char *mode) {
    if (strcmp(path, "/proc/cpuinfo") == 0) {
        errno = ENOENT;
        return NULL;
    }
    opens *real = (opens *)dlsym(RTLD_NEXT, name);
    return real(path, mode);
}

FILE *fopen(const char *restrict path, const char *restrict mode) {
    return open_but("fopen", path, mode);
}

FILE *fopen64(const char *restrict path, const char *restrict mode) {
    return open_but("fopen64", path, mode);
}
