// For LD_PRELOAD: a kernel without CONFIG_PROC_CHILDREN.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <stdarg.h>

int open64(const char *path, int flags, ...) {
    if (fnmatch("/proc/*/children", path, 0) == 0) {
        errno = ENOENT;
        return -1;
    }
    va_list rest;
    va_start(rest, flags);
    mode_t mode = flags & O_CREAT ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return openat(AT_FDCWD, path, flags, mode);
}
