// For LD_PRELOAD: a machine that is too busy to read the process table in time. While the file `work` exists, each process reads it
// only once, and the watchdog of a nested command never.

#include <dirent.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

DIR *opendir(const char *path) {
    static _Atomic int scans;
    const char *commands = getenv("REDLOCK_PIDS");
    int is_nested = commands && strchr(commands, ' ');
    if (strcmp(path, "/proc") == 0 && (scans++ > 0 || is_nested)) {
        while (access("work", F_OK) == 0) usleep(10000);
    }
    int folder = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return folder < 0 ? NULL : fdopendir(folder);
}
