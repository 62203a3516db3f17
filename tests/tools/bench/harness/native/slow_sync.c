// A library for LD_PRELOAD, which makes every sync SLOW_SYNC_MICROSECONDS longer.

#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static struct timespec extra;

__attribute__((constructor)) static void read_setting(void) {
    const char *setting = getenv("SLOW_SYNC_MICROSECONDS");
    long microseconds = setting ? atol(setting) : 0;
    extra = (struct timespec){microseconds / 1000000, microseconds % 1000000 * 1000};
}

static int slowly(long call, int file) {
    // Only this sleep is precise. The server's own timers keep their default slack.
    prctl(PR_SET_TIMERSLACK, 1);
    struct timespec rest = extra;
    while (clock_nanosleep(CLOCK_MONOTONIC, 0, &rest, &rest) == EINTR) continue;
    prctl(PR_SET_TIMERSLACK, 0);
    return syscall(call, file);
}

int fsync(int file) { return slowly(SYS_fsync, file); }

int fdatasync(int file) { return slowly(SYS_fdatasync, file); }
