"""The workloads of `benches/compare --applications`: a lock's release, a stream, a consumer group and subscribers.

A workload prepares the server, gives redis-benchmark its command, and then checks that the work was done.
"""

import hashlib
import itertools
import os
import selectors
import socket
import threading
from collections.abc import Iterable

HOST = "127.0.0.1"
REPLY_S = 60
BATCH = 500
#: Numbers for new keys. Nothing is deleted, because a server may free it during the next measurement.
NUMBERS = itertools.count()


class NotDone(Exception):
    """The server refused a request, or did not do the work that was measured."""


def encode(*args: bytes) -> bytes:
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)


def send(port: int, requests: Iterable[bytes]) -> bytes:
    """Sends requests whose replies are a status, a number or a string. Returns the last reply."""
    reply = b""
    pending = iter(requests)
    with socket.create_connection((HOST, port), timeout=REPLY_S) as client, client.makefile("rb") as replies:
        while batch := list(itertools.islice(pending, BATCH)):
            client.sendall(b"".join(batch))
            for request in batch:
                line = replies.readline()
                if line[:1] not in (b"+", b":", b"$"):
                    raise NotDone(f"{request[:80]!r} was answered {line!r}")
                reply = replies.read(int(line[1:]) + 2)[:-2] if line[:1] == b"$" else line[1:-2]
    return reply


def number(port: int, *args: bytes) -> int:
    return int(send(port, [encode(*args)]))


class Workload:
    #: What follows redis-benchmark's other options.
    arguments: list[str]

    def __init__(self, port: int, requests: int, value: str, cores: list[int]) -> None:
        self.port, self.requests, self.value, self.cores = port, requests, value, cores
        self.key = f"key{next(NUMBERS)}"
        self.prepare()

    def prepare(self) -> None:
        raise NotImplementedError

    def done(self) -> float:
        """Waits for the rest of the work. Returns how many requests' worth of it there was."""
        raise NotImplementedError

    def finish(self) -> None:
        if (done := self.done()) < self.requests:
            raise NotDone(f"{self.arguments}: the work of {done:.0f} requests was done, not of {self.requests}")


class CompareAndDelete(Workload):
    """Releases random locks. There are four locks for each request, so 88 % of the requests find theirs."""

    SCRIPT = b"if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"

    def prepare(self) -> None:
        locks, token = 4 * self.requests, self.value.encode()
        groups = (range(first, min(first + 100, locks)) for first in range(0, locks, 100))
        send(self.port, (encode(b"MSET", *(x for n in group for x in (b"lock:%012d" % n, token))) for group in groups))
        send(self.port, [encode(b"SCRIPT", b"LOAD", self.SCRIPT)])
        self.keys_before = number(self.port, b"DBSIZE")
        sha = hashlib.sha1(self.SCRIPT).hexdigest()
        self.arguments = ["-r", str(locks), "EVALSHA", sha, "1", "lock:__rand_int__", self.value]

    def done(self) -> float:
        return (self.keys_before - number(self.port, b"DBSIZE")) / 0.8


class Add(Workload):
    """Appends entries of one field to a new stream."""

    def prepare(self) -> None:
        self.arguments = ["XADD", self.key, "*", "field", self.value]

    def done(self) -> float:
        return number(self.port, b"XLEN", self.key.encode())


class ReadGroup(Workload):
    """Each request delivers one new entry to a consumer, and adds it to the pending list."""

    def prepare(self) -> None:
        key = self.key.encode()
        send(self.port, itertools.repeat(encode(b"XADD", key, b"*", b"field", self.value.encode()), self.requests))
        send(self.port, [encode(b"XGROUP", b"CREATE", key, b"group", b"0")])
        self.arguments = ["XREADGROUP", "GROUP", "group", "consumer", "COUNT", "1", "STREAMS", self.key, ">"]

    def done(self) -> float:
        with socket.create_connection((HOST, self.port), timeout=REPLY_S) as client, client.makefile("rb") as reply:
            client.sendall(encode(b"XPENDING", self.key.encode(), b"group"))
            reply.readline()
            return int(reply.readline()[1:])


class Publish(Workload):
    """Publishes to ten subscribers, which one thread reads on the client's core."""

    SUBSCRIBERS = 10

    def prepare(self) -> None:
        channel = self.key.encode()
        self.message_bytes = len(encode(b"message", channel, self.value.encode()))
        self.received: dict[socket.socket, int] = {}
        for _ in range(self.SUBSCRIBERS):
            client = socket.create_connection((HOST, self.port), timeout=REPLY_S)
            client.sendall(encode(b"SUBSCRIBE", channel))
            if not (reply := client.recv(1_024)).endswith(b":1\r\n"):
                raise NotDone(f"SUBSCRIBE was answered {reply!r}")
            self.received[client] = 0
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()
        self.arguments = ["PUBLISH", self.key, self.value]

    def read(self) -> None:
        os.sched_setaffinity(0, self.cores)
        buffer = bytearray(1 << 20)
        with selectors.DefaultSelector() as selector:
            for client in self.received:
                selector.register(client, selectors.EVENT_READ, client)
            while selector.get_map() and (ready := selector.select(REPLY_S)):
                for key, _ in ready:
                    size = key.data.recv_into(buffer)
                    self.received[key.data] += size
                    if size == 0 or self.received[key.data] >= self.requests * self.message_bytes:
                        selector.unregister(key.data)

    def done(self) -> float:
        self.reader.join()
        for client in self.received:
            client.close()
        return min(self.received.values()) / self.message_bytes


WORKLOADS: dict[str, type[Workload]] = {
    "evalsha": CompareAndDelete,
    "xadd": Add,
    "xreadgroup": ReadGroup,
    "publish": Publish,
}


def fill_stream(port: int, entries: int) -> None:
    """Makes a stream of events with three short fields, a hundred in each millisecond."""

    def entry(n: int) -> bytes:
        fields = (b"event", b"completed", b"jobId", b"%d" % n, b"result", b"%016x" % (n * 0x9E3779B97F4A7C15 % 2**64))
        return encode(b"XADD", b"events", b"%d-%d" % (1_700_000_000_000 + n // 100, n % 100), *fields)

    send(port, map(entry, range(entries)))
