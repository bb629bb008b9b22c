// The load generator of benches/deployed, standalone and durable: a closed loop that replays encoded batches to servers on 127.0.0.1.
//
//     replay SECONDS CONNECTIONS PORT FILE [PORT FILE]...
//
// A file is a sequence of batches: u32 bytes, u32 replies, then the bytes. Each connection has one batch in flight.
// Prints: batches, seconds, and the batches' p50, p99 and p99.9 in microseconds. Ends with 1 at the first error reply.
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

#include "generator.h"

enum { INPUT_BYTES = 1 << 20, LATENCY_US_MAX = 2000000 };
typedef struct { char *bytes; long size, next; } Script;
typedef struct { int fd; Script *script; long values_due, skip, held; double sent; char *input; } Connection;
static uint32_t latencies[LATENCY_US_MAX + 1];

static void send_batch(Connection *c) {
    Script *s = c->script;
    uint32_t head[2];
    memcpy(head, s->bytes + s->next, 8);
    c->values_due = head[1];
    c->sent = now();
    require(write(c->fd, s->bytes + s->next + 8, head[0]) == head[0], "a write failed");
    s->next = (s->next + 8 + head[0]) % s->size;
}

// Reads what has arrived, and returns whether the batch is answered.
static int receive(Connection *c) {
    long count = read(c->fd, c->input + c->held, INPUT_BYTES - c->held);
    require(count > 0, "a connection was closed");
    char *at = c->input, *end = at + c->held + count, *line_end;
    for (;;) {
        long skipped = c->skip < end - at ? c->skip : end - at;
        at += skipped, c->skip -= skipped;
        if (!(line_end = memchr(at, '\n', end - at))) break;
        *line_end = 0;
        require(*at != '-', at);
        if (*at == '$' && at[1] != '-') c->skip = atol(at + 1) + 2;
        if (*at == '*' && at[1] != '-') c->values_due += atol(at + 1);
        c->values_due--;
        at = line_end + 1;
    }
    memmove(c->input, at, c->held = end - at);
    return !c->values_due && !c->skip;
}

static long percentile(long total, double share) {
    long us = 0;
    for (long seen = latencies[0]; seen < total * share; seen += latencies[us]) us++;
    return us;
}

int main(int argc, char **argv) {
    require(argc >= 5 && argc % 2, "usage: replay SECONDS CONNECTIONS PORT FILE [PORT FILE]...");
    int open = atoi(argv[2]), servers = (argc - 3) / 2, poller = epoll_create1(0), on = 1;
    Script *scripts = calloc(servers, sizeof *scripts);
    Connection *connections = calloc(open, sizeof *connections);
    for (int i = 0; i < servers; i++) {
        FILE *file = fopen(argv[4 + 2 * i], "rb");
        require(file && !fseek(file, 0, SEEK_END), "a file is missing");
        scripts[i].bytes = malloc(scripts[i].size = ftell(file));
        rewind(file);
        require(fread(scripts[i].bytes, scripts[i].size, 1, file), "a file is empty");
    }
    for (int i = 0; i < open; i++) {
        struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons(atoi(argv[3 + 2 * (i % servers)])), .sin_addr = {htonl(INADDR_LOOPBACK)}};
        Connection *c = &connections[i];
        *c = (Connection){.fd = socket(AF_INET, SOCK_STREAM, 0), .script = &scripts[i % servers], .input = malloc(INPUT_BYTES)};
        require(!connect(c->fd, (struct sockaddr *)&to, sizeof to), "no connection");
        setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        epoll_ctl(poller, EPOLL_CTL_ADD, c->fd, &(struct epoll_event){EPOLLIN, {c}});
    }
    long batches = 0;
    double began = now(), deadline = began + atof(argv[1]);
    for (int i = 0; i < open; i++) send_batch(&connections[i]);
    while (open) {
        struct epoll_event events[256];
        int ready = epoll_wait(poller, events, 256, 20000);
        require(ready > 0, "no reply for 20 s");
        for (int i = 0; i < ready; i++) {
            Connection *c = events[i].data.ptr;
            if (!receive(c)) continue;
            double at = now(), us = (at - c->sent) * 1e6;
            latencies[us < LATENCY_US_MAX ? (long)us : LATENCY_US_MAX]++, batches++;
            if (at < deadline) send_batch(c); else open--;
        }
    }
    printf("%ld %f %ld %ld %ld\n", batches, now() - began, percentile(batches, .5), percentile(batches, .99), percentile(batches, .999));
}
