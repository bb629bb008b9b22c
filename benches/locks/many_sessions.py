"""Keeps many sessions alive on one node, each with its own heartbeats, for longer than their ttl."""

import socket
import time

from clusters import HOST, Node

BATCH = 1_000


def encode(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Sessions:
    """Their requests are pipelined on one connection."""

    def __init__(self, connection: socket.socket, ttl_ms: int) -> None:
        self.connection, self.replies, self.ttl_ms = connection, connection.makefile("rb"), ttl_ms
        #: Encoded pings, with their number.
        self.batches: list[tuple[bytes, int]] = []

    def open(self, numbers: range) -> None:
        keys = [b"session:%d" % number for number in numbers]
        self.connection.sendall(b"".join(encode(b"CO.OPEN", key, b"%d" % self.ttl_ms) for key in keys))
        pings = []
        for key in keys:
            if not (line := self.replies.readline()).startswith(b"$"):
                raise SystemExit(f"CO.OPEN was answered {line!r}")
            pings.append(encode(b"CO.PING", key, self.replies.read(int(line[1:]) + 2)[:-2]))
        self.batches.append((b"".join(pings), len(pings)))

    def ping(self, batch: int) -> None:
        """Fails if a session of the batch has ended."""
        pings, count = self.batches[batch]
        self.connection.sendall(pings)
        expected = b":%d\r\n" % self.ttl_ms * count
        if (replies := self.replies.read(len(expected))) != expected:
            raise SystemExit(f"a session was lost: {replies[max(replies.find(b'-'), 0) :][:80]!r}")


def measure(node: Node, count: int, ttl_s: float) -> None:
    with socket.create_connection((HOST, node.port), timeout=60) as connection:
        sessions = Sessions(connection, round(ttl_s * 1000))
        empty_bytes, started = node.resident_bytes(), time.monotonic()
        for first in range(0, count, BATCH):
            sessions.open(range(first, min(first + BATCH, count)))
        open_s, batches = time.monotonic() - started, len(sessions.batches)

        started = time.monotonic()
        for batch in range(3 * batches):
            sessions.ping(batch % batches)
        fastest = 3 * count / (time.monotonic() - started)

        # Each session is pinged every third of its ttl, for two ttls.
        started, processor_s = time.monotonic(), node.processor_s()
        for batch in range(6 * batches):
            time.sleep(max(0, started + (batch + 1) * ttl_s / 3 / batches - time.monotonic()))
            sessions.ping(batch % batches)
        kept_s, processor_s = time.monotonic() - started, node.processor_s() - processor_s
        grown_bytes = node.resident_bytes() - empty_bytes

    print(f"\n{count:,} sessions with a ttl of {ttl_s:g} s on one node; none was lost in {kept_s:.0f} s\n")
    print("| what | figure |\n|---|---|")
    print(f"| sessions opened per second | {count / open_s:,.0f} |")
    print(f"| growth of resident memory | {grown_bytes / 2**20:.1f} MiB, {grown_bytes / count:.0f} bytes a session |")
    print(f"| pings per second, without a pause | {fastest:,.0f} |")
    print(f"| processor time at {6 * count / kept_s:,.0f} pings a second | {processor_s / kept_s:.1%} of a core |")
