// A file in memory whose writes are slow. delayed_disks.py puts a loop device on it.
//
//     delayed_disk FILE BYTES WRITE_MICROSECONDS WRITES_PER_SECOND
//
// Mounts itself over FILE with FUSE, and prints "ready" or an error. A write is stored at once, and its reply waits in a queue,
// so one thread serves many overlapping writes. Reads and flushes have no delay.
#define _GNU_SOURCE
#define FUSE_USE_VERSION 35
#include <errno.h>
#include <fuse_lowlevel.h>
#include <poll.h>
#include <sched.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "generator.h"

enum { PENDING_MAX = 256, BURST_WRITES = 30, WRITE_BYTES_MAX = 256 * 1024 };
typedef struct { fuse_req_t request; size_t size; double due_s; } Reply;

static char *content;
static size_t content_bytes;
static double write_s, writes_per_s;
// The replies from `answered` to `accepted` are pending, in the order in which they are due.
static Reply pending[PENDING_MAX];
static long accepted, answered;

// A token bucket. A negative balance stands for writes that wait for their turn.
static double wait_for_turn_s(double now_s) {
    static double tokens, counted_s;
    tokens += (now_s - counted_s) * writes_per_s;
    if (tokens > BURST_WRITES) tokens = BURST_WRITES;
    counted_s = now_s;
    tokens -= 1;
    return tokens < 0 ? -tokens / writes_per_s : 0;
}

static void on_init(void *unused, struct fuse_conn_info *connection) {
    connection->max_write = WRITE_BYTES_MAX;
    connection->max_background = PENDING_MAX;
    connection->congestion_threshold = PENDING_MAX;
}

static void on_getattr(fuse_req_t request, fuse_ino_t inode, struct fuse_file_info *file) {
    struct stat status = {.st_ino = inode, .st_mode = S_IFREG | 0600, .st_nlink = 1, .st_size = content_bytes};
    fuse_reply_attr(request, &status, /* valid for seconds: */ 86400);
}

static void on_read(fuse_req_t request, fuse_ino_t inode, size_t size, off_t offset, struct fuse_file_info *file) {
    size_t left = (size_t)offset < content_bytes ? content_bytes - offset : 0;
    fuse_reply_buf(request, left ? content + offset : NULL, size < left ? size : left);
}

static void on_write(fuse_req_t request, fuse_ino_t inode, const char *bytes, size_t size, off_t offset, struct fuse_file_info *file) {
    if (offset + size > content_bytes) {
        fuse_reply_err(request, ENOSPC);
        return;
    }
    double now_s = now();
    memcpy(content + offset, bytes, size);
    pending[accepted++ % PENDING_MAX] = (Reply){request, size, now_s + wait_for_turn_s(now_s) + write_s};
}

// Returns when the file is unmounted. A full queue stops the reading of requests.
static void serve(struct fuse_session *session) {
    struct fuse_buf buffer = {0};
    for (;;) {
        Reply *oldest = answered < accepted ? &pending[answered % PENDING_MAX] : NULL;
        double wait_s = oldest ? oldest->due_s - now() : 0;
        if (oldest && wait_s <= 0) {
            fuse_reply_write(oldest->request, oldest->size);
            answered++;
            continue;
        }
        struct timespec timeout = {wait_s, (wait_s - (long)wait_s) * 1e9};
        struct pollfd input = {.fd = accepted - answered < PENDING_MAX ? fuse_session_fd(session) : -1, .events = POLLIN};
        if (ppoll(&input, 1, oldest ? &timeout : NULL, NULL) <= 0) continue;
        if (fuse_session_receive_buf(session, &buffer) <= 0) return;
        fuse_session_process_buf(session, &buffer);
    }
}

int main(int argc, char **argv) {
    dup2(STDOUT_FILENO, STDERR_FILENO);
    require(argc == 5, "usage: delayed_disk FILE BYTES WRITE_MICROSECONDS WRITES_PER_SECOND");
    content_bytes = atol(argv[2]);
    write_s = atof(argv[3]) / 1e6;
    writes_per_s = atof(argv[4]);
    content = mmap(NULL, content_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    require(content != MAP_FAILED, "no memory for the disk");

    struct fuse_lowlevel_ops operations = {.init = on_init, .getattr = on_getattr, .read = on_read, .write = on_write};
    struct fuse_args arguments = FUSE_ARGS_INIT(1, argv);
    struct fuse_session *session = fuse_session_new(&arguments, &operations, sizeof operations, NULL);
    require(session && !fuse_session_mount(session, argv[1]), "cannot mount with FUSE");
    // The last process of a namespace unmounts its file systems as it exits. If this process did that for the file system on
    // its own file, it would wait for itself forever. So it leaves the namespace before that file system is mounted.
    require(!unshare(CLONE_NEWNS), "cannot leave the mount namespace");
    // Ctrl-C must not end the disk before the script has unmounted it.
    setsid();
    prctl(PR_SET_TIMERSLACK, 1);
    fputs("ready\n", stderr);
    serve(session);
}
