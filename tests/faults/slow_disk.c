/* Preloaded into a node: every sync takes 1.5 s while the file named by SLOW_DISK_FLAG exists. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static void delay(void) {
    const char *flag = getenv("SLOW_DISK_FLAG");
    if (flag && access(flag, F_OK) == 0) usleep(1500 * 1000);
}

int fsync(int file) {
    delay();
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    delay();
    return syscall(SYS_fdatasync, file);
}
