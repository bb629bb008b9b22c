"""A closed-loop load of requests that are encoded in advance, for benches/proxy. Every reply is checked."""

import select
import socket
import time
from collections.abc import Iterator

from clusters import HOST, REPLY_S, Failure


class Client:
    """A connection that sends one message at a time. A message may have several commands. All get the same replies."""

    def __init__(self, port: int, messages: Iterator[bytes], replies: bytes) -> None:
        self.port, self.messages, self.replies = port, messages, replies
        self.socket = socket.create_connection((HOST, port), timeout=REPLY_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.received = 0

    def send(self) -> None:
        self.received = 0
        self.socket.sendall(next(self.messages))

    def receive(self) -> bool:
        """Reads once. Returns whether the replies are complete."""
        part = self.socket.recv(65_536)
        if not part:
            raise Failure(f"port {self.port} has closed the connection")
        if not self.replies.startswith(part, self.received):
            raise Failure(f"port {self.port} has sent an unexpected reply: {part[:300]!r}")
        self.received += len(part)
        return self.received == len(self.replies)

    def call(self) -> float:
        """Sends one message. Returns the seconds until its replies are complete."""
        started = time.perf_counter()
        self.send()
        while not self.receive():
            pass
        return time.perf_counter() - started


def latencies_s(client: Client, seconds: float) -> list[float]:
    """Sends one message after the other for so long."""
    until, latencies = time.monotonic() + seconds, [client.call()]
    while time.monotonic() < until:
        latencies.append(client.call())
    return latencies


def keep_busy(clients: list[Client], seconds: float) -> int:
    """Keeps one message of each client in flight for so long, and waits for the last. Returns how many were sent."""
    by_file = {client.socket.fileno(): client for client in clients}
    until, sent, answered = time.monotonic() + seconds, len(clients), 0
    with select.epoll() as poller:
        for file, client in by_file.items():
            poller.register(file, select.EPOLLIN)
            client.send()
        while answered < sent:
            if not (events := poller.poll(REPLY_S)):
                raise Failure(f"no reply within {REPLY_S} s")
            is_over = time.monotonic() >= until
            for file, _ in events:
                if by_file[file].receive():
                    answered += 1
                    if not is_over:
                        by_file[file].send()
                        sent += 1
    return sent
