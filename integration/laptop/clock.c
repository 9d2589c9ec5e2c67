// Shifts the wall clock by YEARS. Unlike libfaketime, it needs no environment variable to leave the other clocks alone.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int (*real_clock)(clockid_t, struct timespec *);
static time_t offset;

__attribute__((constructor)) static void initialize(void) {
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
    // The build tools delete cached files by their age.
    const char *name = program_invocation_short_name;
    if (strcmp(name, "cargo") != 0 && strcmp(name, "rustc") != 0) {
        offset = YEARS * 365L * 24 * 60 * 60;
    }
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    // An allocator can read the clock before the constructor runs.
    int result = real_clock ? real_clock(clock, now) : syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        now->tv_sec += offset;
    }
    return result;
}
