// For LD_PRELOAD: each sync below the directory $HUNG_BELOW creates the file $HUNG_SIGN, and hangs
// until somebody removes that file.

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int descriptor) {
    const char *below = getenv("HUNG_BELOW"), *sign = getenv("HUNG_SIGN");
    char link[32], path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (readlink(link, path, sizeof path - 1) > 0 && strncmp(path, below, strlen(below)) == 0) {
        close(creat(sign, 0600));
        while (access(sign, F_OK) == 0) {
            usleep(1000);
        }
    }
    return syscall(SYS_fsync, descriptor);
}
