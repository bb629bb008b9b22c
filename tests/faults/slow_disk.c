/* Preloaded into a node: every sync takes 1.5 s while the file named by SLOW_DISK_FLAG exists. io_submit is refused meanwhile, so the
   journal's writes get such syncs too. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdarg.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_slow(void) {
    const char *flag = getenv("SLOW_DISK_FLAG");
    return flag && access(flag, F_OK) == 0;
}

static int after_delay(long call, int file) {
    if (is_slow()) usleep(1500 * 1000);
    return syscall(call, file);
}

int fsync(int file) { return after_delay(SYS_fsync, file); }

int fdatasync(int file) { return after_delay(SYS_fdatasync, file); }

long syscall(long call, ...) {
    static long (*real)(long, ...);
    if (!real) real = dlsym(RTLD_NEXT, "syscall");
    if (call == SYS_io_submit && is_slow()) return errno = EAGAIN, -1;
    long words[6];
    va_list arguments;
    va_start(arguments, call);
    for (int i = 0; i < 6; i++) words[i] = va_arg(arguments, long);
    va_end(arguments);
    return real(call, words[0], words[1], words[2], words[3], words[4], words[5]);
}
