// For LD_PRELOAD: a limit of processes that leaves the watchdog no room for a thread. A real limit would count all processes of the
// user, and does not apply to root. Also reports a child, even a zombie, that is left when the command exits.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*start)(void *), void *argument) {
    if (getenv("REDLOCK_PIDS")) return EAGAIN;
    typeof(pthread_create) *create = dlsym(RTLD_NEXT, "pthread_create");
    return create(thread, attributes, start, argument);
}

__attribute__((destructor)) static void report_children(void) {
    if (waitpid(-1, NULL, WNOHANG) != -1) fputs("a child is left\n", stderr);
}
