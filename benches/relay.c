// A TCP relay on 127.0.0.1 that delays each direction. Unlike netem, it needs no kernel module and no privileges.
//
//     relay PORT FAR_PORT ONE_WAY_MICROSECONDS
//
// Each direction has a process, which keeps reading while earlier bytes wait. Prints "ready" when it listens.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { CHUNKS_MAX = 4096, CHUNK_BYTES = 1 << 16, NS_PER_S = 1000000000 };
typedef struct { long due_ns, size; char *bytes; } Chunk;

static long now_ns(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec * NS_PER_S + t.tv_nsec;
}

// Returns when `from` has ended and all its bytes are sent, or when `to` fails. A full queue stops the reading.
static void carry(int from, int to, long delay_ns) {
    static Chunk queue[CHUNKS_MAX];
    for (long sent = 0, received = 0; from >= 0 || sent < received;) {
        Chunk *oldest = sent < received ? &queue[sent % CHUNKS_MAX] : NULL;
        long wait_ns = oldest ? oldest->due_ns - now_ns() : 0;
        struct timespec timeout = {wait_ns / NS_PER_S, wait_ns % NS_PER_S};
        struct pollfd input = {.fd = received - sent < CHUNKS_MAX ? from : -1, .events = POLLIN};
        if (oldest && wait_ns <= 0) {
            if (send(to, oldest->bytes, oldest->size, MSG_NOSIGNAL) != oldest->size) return;
            free(oldest->bytes);
            sent++;
        } else if (ppoll(&input, 1, oldest ? &timeout : NULL, NULL) > 0) {
            char *bytes = malloc(CHUNK_BYTES);
            long size = read(from, bytes, CHUNK_BYTES);
            if (size <= 0) from = -1;
            else queue[received++ % CHUNKS_MAX] = (Chunk){now_ns() + delay_ns, size, realloc(bytes, size)};
        }
    }
}

int main(int argc, char **argv) {
    if (argc != 4) return fputs("usage: relay PORT FAR_PORT ONE_WAY_MICROSECONDS\n", stderr), 2;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(atoi(argv[1])), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 1024)) return perror("listen"), 1;
    address.sin_port = htons(atoi(argv[2]));
    signal(SIGCHLD, SIG_IGN);
    prctl(PR_SET_TIMERSLACK, 1);
    fputs("ready\n", stderr);
    for (;;) {
        int ends[2] = {accept(listener, NULL, NULL), socket(AF_INET, SOCK_STREAM, 0)};
        if (ends[0] < 0) return perror("accept"), 1;
        int is_connected = !connect(ends[1], (struct sockaddr *)&address, sizeof address);
        for (int to = 0; is_connected && to < 2; to++) {
            int child = fork();
            if (child < 0) return perror("fork"), 1;
            if (child > 0) continue;
            prctl(PR_SET_PDEATHSIG, SIGKILL);
            setsockopt(ends[to], IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
            carry(ends[1 - to], ends[to], atol(argv[3]) * 1000);
            return shutdown(ends[to], SHUT_WR);
        }
        close(ends[0]);
        close(ends[1]);
    }
}
