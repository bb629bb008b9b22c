/* Preloaded into a node: while STALLED_DISK is a symbolic link, syncs at or below its target do not return. */
#define _GNU_SOURCE
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_stalled(int file) {
    char descriptor[32], path[PATH_MAX], target[PATH_MAX];
    ssize_t length = readlink(getenv("STALLED_DISK"), target, sizeof target);
    snprintf(descriptor, sizeof descriptor, "/proc/self/fd/%d", file);
    return length > 0 && readlink(descriptor, path, sizeof path) >= length && memcmp(path, target, length) == 0;
}

static int after_stall(long call, int file) {
    while (is_stalled(file)) usleep(10 * 1000);
    return syscall(call, file);
}

int fsync(int file) { return after_stall(SYS_fsync, file); }

int fdatasync(int file) { return after_stall(SYS_fdatasync, file); }
