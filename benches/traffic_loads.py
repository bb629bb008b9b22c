"""Loads that are no plain requests and replies, for `instructions --traffic`. One operation is in flight at a time."""

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack

from clusters import HOST, REPLY_S, Failure, encode

LISTENERS, BODY = 10, "m" * 200


class Client:
    def __init__(self, stack: ExitStack, port: int) -> None:
        self.socket = stack.enter_context(socket.create_connection((HOST, port), REPLY_S))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = stack.enter_context(self.socket.makefile("rb"))

    def skip_reply(self) -> None:
        line = self.input.readline()
        kind = line[:1]
        if kind in (b"", b"-"):
            raise Failure(f"unexpected reply: {line!r}")
        if kind in (b"*", b">", b"%"):
            for _ in range(int(line[1:]) * (2 if kind == b"%" else 1)):
                self.skip_reply()
        elif kind == b"$" and (length := int(line[1:])) >= 0:
            self.input.read(length + 2)

    def call(self, *commands: str) -> None:
        self.socket.sendall(b"".join(encode(*command.split()) for command in commands))
        for _ in commands:
            self.skip_reply()


#: It gets what opens the next connection. Each step is one operation, and the first also prepares the load.
Load = Callable[[Callable[[], Client]], Iterator[None]]


def publish(connect: Callable[[], Client]) -> Iterator[None]:
    """A message to ten subscribers."""
    publisher, *subscribers = (connect() for _ in range(1 + LISTENERS))
    for subscriber in subscribers:
        subscriber.call("SUBSCRIBE news")
    while True:
        publisher.call(f"PUBLISH news {BODY}")
        for subscriber in subscribers:
            subscriber.skip_reply()
        yield


def tracking(connect: Callable[[], Client]) -> Iterator[None]:
    """Ten clients read a key, and a write invalidates their caches."""
    writer, *readers = (connect() for _ in range(1 + LISTENERS))
    writer.call(f"SET cached {BODY}")
    for reader in readers:
        reader.call("HELLO 3", "CLIENT TRACKING ON")
    while True:
        for reader in readers:
            reader.call("GET cached")
        writer.call(f"SET cached {BODY}")
        for reader in readers:
            reader.skip_reply()
        yield


def watch(connect: Callable[[], Client]) -> Iterator[None]:
    """WATCH, GET, and a transaction."""
    client = connect()
    while True:
        client.call("WATCH balance")
        client.call("GET balance")
        client.call("MULTI", "SET balance 1", "EXEC")
        yield


TRAFFIC: dict[str, Load] = {load.__name__: load for load in (publish, tracking, watch)}
