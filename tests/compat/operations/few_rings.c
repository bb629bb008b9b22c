/* Preloaded by test_platform.py: refuses every io_uring after the eighth, as a kernel does at the locked-memory limit. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdatomic.h>
#include <sys/syscall.h>

long syscall(long number, long a, long b, long c, long d, long e, long f) {
    static atomic_int rings;
    if (number == SYS_io_uring_setup && atomic_fetch_add(&rings, 1) >= 8) {
        errno = ENOMEM;
        return -1;
    }
    long (*next)(long, ...) = (long (*)(long, ...))dlsym(RTLD_NEXT, "syscall");
    return next(number, a, b, c, d, e, f);
}
