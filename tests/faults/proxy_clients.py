"""What the workloads of the proxy port share: pipelines, the meaning of errors, and a record of progress."""

import asyncio
import itertools
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from resp import NO_REPLY, Command, Connection, Error, encode, read_reply

Outcome = Literal["acknowledged", "refused", "unknown"]

# Longer than any fault plus `write-timeout`. A request that takes this long hangs.
REPLY_LIMIT_S = 60
RETRY_PAUSE_S = 0.1
OUTSTANDING_MAX = 256
BURSTS = (1, 2, 4, 8, 16, 64)
REPLY_LOST = "ERR the command was executed, but its reply was lost"
DISCARDED = "EXECABORT Transaction discarded because of: "


@dataclass(frozen=True)
class Endpoint:
    """A database at one node's proxy port. Its clients stay there when the node fails."""

    host: str
    port: int
    database: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}/{self.database}"

    def connection(self) -> Connection:
        return Connection(self.host, REPLY_LIMIT_S, [("SELECT", self.database)], self.port)

    async def read(self, *commands: Command) -> list[Any]:
        """Repeats the commands until all succeed."""
        deadline = time.monotonic() + REPLY_LIMIT_S
        with self.connection() as connection:
            while True:
                replies = await connection.pipeline(commands)
                if not (errors := [reply for reply in replies if isinstance(reply, Error)]):
                    return replies
                assert time.monotonic() < deadline, f"{self} still answers {errors[0]}"
                await asyncio.sleep(RETRY_PAUSE_S)


@dataclass(frozen=True)
class Request:
    """Commands that are sent together. `on_replies` gets one reply for each, also if the connection breaks."""

    commands: Sequence[Command]
    on_replies: Callable[[list[Any]], None]


class Round:
    """The state that all clients share during one fault. Its name is part of their keys."""

    def __init__(self, name: str, tags: Sequence[str], dice: random.Random) -> None:
        self.name, self.tags, self.dice = name, tags, dice
        self.bursts: Sequence[int] = BURSTS
        self.numbers = itertools.count(1)
        # By client and activity: when the latest request was sent that has succeeded.
        self.served: dict[tuple[Endpoint, str], float] = {}
        # Each has the form "kind: details".
        self.anomalies: list[str] = []
        self.tally: Counter[str] = Counter()
        self.stopping = False

    async def pause(self, seconds: float) -> None:
        """A client's time between its requests."""
        await asyncio.sleep(seconds)

    def outcome(self, what: str, reply: Any) -> Outcome:
        """Classifies and counts a reply. An error that a fault does not explain is an anomaly."""
        outcome: Outcome = "acknowledged"
        if isinstance(reply, Error) and not reply.text.startswith(REPLY_LOST):
            error = Error(reply.text.removeprefix(DISCARDED))
            outcome = "refused" if error.is_refusal else "unknown"
            if error.code in ("MOVED", "ASK") or not (error.is_refusal or error.is_unknown):
                self.anomalies.append(f"unexpected error: one of the {what} got {reply.text}")
        self.tally[f"{what} {outcome}"] += 1
        return outcome

    async def stream(self, endpoint: Endpoint, requests: Iterator[Request], per_second: float) -> None:
        """Sends on one connection without waiting for replies, until it breaks or the requests or the round end."""
        outstanding: asyncio.Queue[Request | None] = asyncio.Queue(OUTSTANDING_MAX)
        with endpoint.connection() as connection:
            try:
                reader, writer = await connection.connect()
            except (OSError, EOFError):
                await asyncio.sleep(RETRY_PAUSE_S)
                return

            async def receive() -> None:
                while request := await outstanding.get():
                    replies = await read_replies(endpoint, reader, request.commands)
                    if replies[-1] == NO_REPLY:
                        connection.close()
                    request.on_replies(replies)

            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(receive())
                while not (self.stopping or writer.is_closing()):
                    if not (burst := list(itertools.islice(requests, self.dice.choice(self.bursts)))):
                        break
                    writer.write(b"".join(encode(command) for request in burst for command in request.commands))
                    self.tally["bursts sent while replies were outstanding"] += not outstanding.empty()
                    for request in burst:
                        await outstanding.put(request)
                    # Half of the bursts follow so closely that the previous one is still in flight.
                    await self.pause(self.dice.choice((0, 2 * len(burst) / per_second)))
                await outstanding.put(None)


async def read_replies(endpoint: Endpoint, reader: asyncio.StreamReader, commands: Sequence[Command]) -> list[Any]:
    replies: list[Any] = []
    try:
        async with asyncio.timeout(REPLY_LIMIT_S):
            with suppress(OSError, EOFError):
                for _ in commands:
                    replies.append(await read_reply(reader))
    except TimeoutError:
        raise AssertionError(f"{endpoint} has not answered {commands} within {REPLY_LIMIT_S} s") from None
    return replies + [NO_REPLY] * (len(commands) - len(replies))


def assert_finds(expected: str | None, anomalies: Iterator[str]) -> None:
    """For the tests of the checks: a made-up history has exactly this kind of anomaly, or none."""
    kinds = {anomaly.partition(":")[0] for anomaly in anomalies}
    assert kinds == ({expected} if expected else set()), f"the check should find {expected}, but finds {kinds}"
