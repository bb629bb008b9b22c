"""Clients that each flush and refill a database of their own.

They flush only on request. Otherwise a fault would mostly find them in a write, and the next flush would hide the
damage of a late one.
"""

import asyncio
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from proxy_clients import REPLY_LIMIT_S, Endpoint, Outcome, Round, assert_finds
from resp import NOT_SENT, Error

# Enough to reach every shard.
KEYS = 40
PAUSE_S = 0.4


@dataclass
class Contents:
    """The acknowledged keys of a database, since the last successful flush and before it."""

    kept: list[str] = field(default_factory=list)
    flushed: list[str] = field(default_factory=list)
    flushes: list[Outcome] = field(default_factory=list)

    def note_flush(self, outcome: Outcome) -> None:
        self.flushes.append(outcome)
        if outcome == "acknowledged":
            self.flushed += self.kept
            self.kept = []

    def check(self, values: Mapping[str, Any]) -> Iterator[str]:
        if left := [key for key in self.flushed if values.get(key) is not None]:
            yield f"keys survive a flush: {len(left)}, such as {left[0]}"
        lost = [key for key in self.kept if values.get(key, key) != key]
        # A flush with an unknown outcome may take effect at any later time of its round.
        if lost and "unknown" not in self.flushes:
            yield f"keys lost after a flush that was {self.flushes[-1]}: {len(lost)}, such as {lost[0]}"


class Flusher:
    def __init__(self, shared: Round, endpoint: Endpoint) -> None:
        self.shared, self.endpoint = shared, endpoint
        self.contents = Contents()

    async def cycle(self) -> bool:
        """Flushes, writes and reads. Returns whether everything succeeded."""
        shared, contents = self.shared, self.contents
        with self.endpoint.connection() as connection:
            sent = time.monotonic()
            reply = await connection.call("FLUSHDB")
            assert time.monotonic() - sent < REPLY_LIMIT_S, f"{self.endpoint} has not answered FLUSHDB"
            if reply == NOT_SENT:
                return False
            outcome = shared.outcome("flushes", reply)
            contents.note_flush(outcome)
            keys = [f"{shared.name}:{next(shared.numbers)}" for _ in range(KEYS)]
            stored = await connection.pipeline([("SET", key, key) for key in keys])
            for key, answer in zip(keys, stored, strict=True):
                if shared.outcome("writes after a flush", answer) == "acknowledged":
                    contents.kept.append(key)
            keys = contents.flushed[-KEYS:] + contents.kept
            values = await connection.pipeline([("GET", key) for key in keys])
        self.check(keys, values)
        return not any(isinstance(each, Error) for each in (reply, *stored, *values))

    async def cycle_until_success(self) -> None:
        deadline = time.monotonic() + REPLY_LIMIT_S
        while not await self.cycle():
            assert time.monotonic() < deadline, f"no progress: {self.endpoint} cannot flush and write"
            await asyncio.sleep(PAUSE_S)

    async def cycle_until(self, end: asyncio.Event) -> None:
        while not end.is_set():
            await self.cycle()
            await asyncio.sleep(self.shared.dice.uniform(0, 2 * PAUSE_S))

    def check(self, keys: list[str], replies: list[Any]) -> None:
        values = {key: reply for key, reply in zip(keys, replies, strict=True) if not isinstance(reply, Error)}
        self.shared.anomalies += [f"{anomaly}, at {self.endpoint}" for anomaly in self.contents.check(values)]

    async def audit(self) -> object:
        keys = self.contents.flushed + self.contents.kept
        self.check(keys, await self.endpoint.read(*(("GET", key) for key in keys)))
        await self.cycle_until_success()
        return {"endpoint": self.endpoint, "flushes": self.contents.flushes}


def check_the_checker() -> None:
    cases: list[tuple[str | None, Outcome, str | None, str | None]] = [
        (None, "acknowledged", None, "new"),
        (None, "refused", "old", "new"),
        (None, "unknown", "old", None),
        ("keys survive a flush", "acknowledged", "old", "new"),
        ("keys lost after a flush that was acknowledged", "acknowledged", None, None),
        ("keys lost after a flush that was refused", "refused", None, "new"),
    ]
    for expected, outcome, old, new in cases:
        contents = Contents(["old"])
        contents.note_flush(outcome)
        contents.kept.append("new")
        assert_finds(expected, contents.check({"old": old, "new": new}))
