/* Loaded into a process with LD_PRELOAD, to give it faults that a test must not cause on the
 * machine itself.
 *
 * SLEW_PERCENT:     the clocks that NTP steers run faster by this much; CLOCK_MONOTONIC_RAW does not.
 * DATE_OFFSET_FILE: the date is ahead by the seconds in this file, a 64-bit number that may change.
 * SYNC_HANGS_FILE:  fsync and fdatasync do not return while this file exists.
 * PARTIAL_TCP_INFO: TCP_INFO counts no segments, retransmissions or probes, as under gVisor.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static const long long SECOND = 1000000000;
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static long (*real_syscall)(long, ...);
static long long percent, started;
static const volatile long long *date_offset;

static long long real_monotonic(void) {
    struct timespec now;
    real_clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * SECOND + now.tv_nsec;
}

__attribute__((constructor)) static void start(void) {
    if (real_syscall) return;
    real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    real_syscall = dlsym(RTLD_NEXT, "syscall");
    percent = getenv("SLEW_PERCENT") ? atoi(getenv("SLEW_PERCENT")) : 0;
    started = real_monotonic();
    if (getenv("DATE_OFFSET_FILE")) {
        int file = open(getenv("DATE_OFFSET_FILE"), O_RDONLY);
        date_offset = mmap(NULL, sizeof *date_offset, PROT_READ, MAP_SHARED, file, 0);
        close(file);
    }
}

static long long gained(void) { return (real_monotonic() - started) * percent / 100; }

static struct timespec shifted(struct timespec time, long long by) {
    long long nanos = time.tv_sec * SECOND + time.tv_nsec + by;
    return (struct timespec){nanos / SECOND, nanos % SECOND};
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    start();
    int result = real_clock_gettime(clock, time);
    if (clock == CLOCK_MONOTONIC || clock == CLOCK_BOOTTIME) *time = shifted(*time, gained());
    if (clock == CLOCK_REALTIME && date_offset) time->tv_sec += *date_offset;
    return result;
}

/* The kernel knows nothing of the slew, so absolute timeouts are converted back. */
long syscall(long number, ...) {
    long argument[6];
    va_list list;
    va_start(list, number);
    for (int i = 0; i < 6; i++) argument[i] = va_arg(list, long);
    va_end(list);
    start();
    struct timespec timeout;
    if (number == SYS_futex && (argument[1] & FUTEX_CMD_MASK) == FUTEX_WAIT_BITSET && argument[3]) {
        timeout = shifted(*(struct timespec *)argument[3], -gained());
        argument[3] = (long)&timeout;
    }
    return real_syscall(number, argument[0], argument[1], argument[2], argument[3], argument[4],
                        argument[5]);
}

int getsockopt(int socket, int level, int option, void *value, socklen_t *bytes) {
    start();
    long result = real_syscall(SYS_getsockopt, socket, level, option, value, bytes);
    if (result == 0 && level == IPPROTO_TCP && option == TCP_INFO && getenv("PARTIAL_TCP_INFO")) {
        struct tcp_info *info = value;
        info->tcpi_unacked = info->tcpi_retransmits = info->tcpi_probes = 0;
        info->tcpi_last_data_sent = 0;
    }
    return result;
}

static int sync_late(long number, int file) {
    const char *hangs = getenv("SYNC_HANGS_FILE");
    while (hangs && access(hangs, F_OK) == 0) usleep(10000);
    return real_syscall(number, file);
}

int fsync(int file) { return sync_late(SYS_fsync, file); }
int fdatasync(int file) { return sync_late(SYS_fdatasync, file); }
