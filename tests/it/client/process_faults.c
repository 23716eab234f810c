// For LD_PRELOAD: gives safe Rust a way to fork, and a limit of processes that leaves no room for the thread of a client. A real limit
// would count all processes of the user, and does not apply to root.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

static int is_at_limit;

// `set_current_dir("fork")` fails in the parent, when the child has ended well. It succeeds in the child, which has a minute.
int chdir(const char *order) {
    if (strcmp(order, "no threads") == 0) {
        is_at_limit = 1;
        return 0;
    }
    pid_t child = fork();
    if (child == 0) {
        alarm(60);
        return 0;
    }
    int status = -1;
    waitpid(child, &status, 0);
    errno = status == 0 ? EEXIST : ECHILD;
    return -1;
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*start)(void *), void *argument) {
    if (is_at_limit) return EAGAIN;
    typeof(pthread_create) *create = dlsym(RTLD_NEXT, "pthread_create");
    return create(thread, attributes, start, argument);
}
