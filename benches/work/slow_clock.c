/* Slows the clock of the daemon's engine down, as valgrind slows its code down. Otherwise each
 * heartbeat would seem late, and the daemons would begin to measure their links. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <time.h>

static const long long SLOWDOWN = 20;
static const long long SECOND = 1000000000;

int clock_gettime(clockid_t clock, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) {
        real = dlsym(RTLD_NEXT, "clock_gettime");
    }

    int result = real(clock, time);
    if (result == 0 && clock == CLOCK_MONOTONIC_RAW) {
        long long nanoseconds = (time->tv_sec * SECOND + time->tv_nsec) / SLOWDOWN;
        time->tv_sec = nanoseconds / SECOND;
        time->tv_nsec = nanoseconds % SECOND;
    }
    return result;
}
