"""A RESP2 client that never retries, so that every request has exactly one outcome."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

PORT = 7000
PROXY_PORT = 7001

# Errors which promise that the command was not executed.
REFUSALS = {"MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "NOREPLICAS", "LOADING"}

Command = Sequence[str | int]


@dataclass(frozen=True)
class Error:
    """An error reply, or one of the two made-up errors below."""

    text: str

    @property
    def code(self) -> str:
        return self.text.split()[0]

    @property
    def is_refusal(self) -> bool:
        return self == NOT_SENT or self.code in REFUSALS

    @property
    def is_unknown(self) -> bool:
        return self == NO_REPLY or self.code == "NOQUORUM"

    @property
    def target(self) -> str:
        """The host that a MOVED or ASK names."""
        return host_of(self.text.split()[2])


NOT_SENT = Error("(not-sent)")
NO_REPLY = Error("(no-reply)")


def host_of(address: str) -> str:
    return address.rpartition(":")[0]


class Connection:
    """Connects on first use and after a failure. `setup` commands run on each new connection and must succeed."""

    def __init__(self, host: str, timeout_s: float, setup: Sequence[Command] = (), port: int = PORT) -> None:
        self.host, self.port, self.timeout_s, self.setup = host, port, timeout_s, setup
        self.stream: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    def __enter__(self) -> "Connection":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self.stream:
            self.stream[1].transport.abort()
        self.stream = None

    async def call(self, *command: str | int) -> Any:
        return (await self.pipeline([command]))[0]

    async def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        """One reply per command: a string, an integer, a list, None or an Error."""
        replies: list[Any] = []
        missing = NOT_SENT
        try:
            async with asyncio.timeout(self.timeout_s):
                reader, writer = self.stream or await self.connect()
                missing = NO_REPLY
                writer.write(b"".join(map(encode, commands)))
                for _ in commands:
                    replies.append(await read_reply(reader))
        except (OSError, EOFError):
            self.close()
        return replies + [missing] * (len(commands) - len(replies))

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = self.stream = await asyncio.open_connection(self.host, self.port)
        for command in self.setup:
            writer.write(encode(command))
            reply = await read_reply(reader)
            if isinstance(reply, Error) and reply.is_refusal:
                raise ConnectionRefusedError(reply.text)
            assert reply == "OK", f"{self.host} answered {command} with {reply}"
        return reader, writer


def encode(command: Command) -> bytes:
    words = [str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


async def read_reply(reader: asyncio.StreamReader) -> Any:
    line = (await reader.readuntil(b"\r\n")).decode()
    kind, text = line[0], line[1:-2]
    match kind:
        case "+":
            return text
        case "-":
            return Error(text)
        case ":":
            return int(text)
        case "$" | "*" if text == "-1":
            return None
        case "$":
            return (await reader.readexactly(int(text) + 2))[:-2].decode()
        case "*":
            return [await read_reply(reader) for _ in range(int(text))]
        case _:
            raise ValueError(f"not a RESP2 reply: {line!r}")
