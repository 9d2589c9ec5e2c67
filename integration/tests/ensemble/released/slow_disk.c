// A library for LD_PRELOAD that delays a process's disk writes, so that a released binary needs no fail points.
// While the file in DISK_DELAY_FILE exists, each write and sync waits for the milliseconds in that file.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static long delay_ms(void) {
    long ms = 0;
    FILE *file = fopen(getenv("DISK_DELAY_FILE"), "re");
    if (file != NULL) {
        if (fscanf(file, "%ld", &ms) != 1) {
            ms = 0;
        }
        fclose(file);
    }
    return ms;
}

static void wait_for_the_disk(void) {
    for (long waited_ms = 0; waited_ms < delay_ms(); waited_ms += 20) {
        usleep(20000);
    }
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t offset) {
    ssize_t (*next)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    wait_for_the_disk();
    return next(fd, bytes, count, offset);
}

int fsync(int fd) {
    int (*next)(int) = dlsym(RTLD_NEXT, "fsync");
    wait_for_the_disk();
    return next(fd);
}
