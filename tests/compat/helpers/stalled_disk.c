/* Preloaded into a node: while STALLED_DISK is a symbolic link, syncs at or below its target do not return. Writes that go through
   io_submit include their sync, so they stay in flight for as long. With NO_IO_SUBMIT, that call is forbidden. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <limits.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

struct submission {
    long context;
    struct iocb request;
};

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

static void *submit_after_stall(void *argument) {
    struct submission *submission = argument;
    struct iocb *request = &submission->request;
    while (is_stalled(request->aio_fildes)) usleep(10 * 1000);
    syscall(SYS_io_submit, submission->context, 1L, &request);
    free(submission);
    return NULL;
}

long syscall(long call, ...) {
    static long (*real)(long, ...);
    if (!real) real = dlsym(RTLD_NEXT, "syscall");
    if (call == SYS_io_setup && getenv("NO_IO_SUBMIT")) return errno = EPERM, -1;
    long words[6];
    va_list arguments;
    va_start(arguments, call);
    for (int i = 0; i < 6; i++) words[i] = va_arg(arguments, long);
    va_end(arguments);
    if (call == SYS_io_submit) {
        struct iocb *request = *(struct iocb **)words[2];
        if (is_stalled(request->aio_fildes)) {
            struct submission *submission = malloc(sizeof *submission);
            *submission = (struct submission){words[0], *request};
            pthread_t thread;
            pthread_create(&thread, NULL, submit_after_stall, submission);
            pthread_detach(thread);
            return 1;
        }
    }
    return real(call, words[0], words[1], words[2], words[3], words[4], words[5]);
}
