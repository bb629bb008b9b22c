"""Reads and watches tracked keys."""

from collections.abc import AsyncGenerator, AsyncIterable
from copy import copy
from dataclasses import dataclass
from math import inf
from typing import Any, NamedTuple, TypeVar

from ._errors import CoordinationError
from ._transport import Request, Transport
from ._wire import Command, Key, code_of, text

T = TypeVar("T")

#: Keys or events per request.
PAGE_SIZE = 500
#: The version of a key that only plain commands have written.
UNTRACKED = -1


@dataclass(frozen=True)
class Entry:
    """A configuration value."""

    #: As the client returns strings: `bytes`, or `str` with `decode_responses`.
    value: Any
    #: It is higher after each write. It is -1 for a key that only plain commands, such as `SET`, have written.
    version: int


class Row(NamedTuple):
    version: int
    created: int
    #: A string, the holders of a lock, or `None`.
    value: Any


#: By name.
Rows = dict[Key, Row]


class Scope:
    """One key, or the tracked keys with a prefix."""

    def __init__(self, requests: Transport, key: Key, *, is_prefix: bool = False) -> None:
        self._requests = requests
        self._key = key
        self._options: Command = ["PREFIX", "COUNT", PAGE_SIZE] if is_prefix else []

    async def read(self, deadline: float) -> Rows:
        return (await self._read(deadline))[1]

    async def follow(self, deadline: float, *, sees_plain_writes: bool = False) -> AsyncGenerator[Rows, None]:
        """Yields the keys now, and whenever they may have changed. Only the first read has a deadline.

        A key that is absent or untracked has no events for plain writes. With `sees_plain_writes`, it is polled.
        """
        cursor, rows = await self._read(deadline)
        while True:
            yield rows
            is_polled = sees_plain_writes and all(row.version == UNTRACKED for row in rows.values())
            cursor, events = await self._events_after(cursor, waits_once=is_polled)
            # An event has no value for a lock, or for a long string.
            if not events or any(kind != "del" and value is None for _, kind, _, value in events):
                cursor, rows = await self._read(inf)
            else:
                apply_events(rows, events)

    async def _read(self, deadline: float) -> tuple[int, Rows]:
        """The cursor is that of the first page, so later pages may be newer than it."""
        command: Command = ["CO.GET", self._key, *self._options]
        cursor, page = await self._requests.call(Request(command), deadline)
        found = list(page)
        while len(page) == PAGE_SIZE:
            _, page = await self._requests.call(Request([*command, "AFTER", page[-1][0]]), deadline)
            found += page
        return cursor, {name: Row(version, created, value) for name, version, created, _owner, value, *_ in found}

    async def _events_after(self, cursor: int, waits_once: bool) -> tuple[int, list[Any]]:
        """Returns no events if the keys must be read again."""
        try:
            while True:
                request = Request(["CO.WATCH", self._key, cursor, *self._options], blocks=True)
                cursor, events = await self._requests.call(request)
                if events or waits_once:
                    return cursor, [(revision, text(kind), name, value) for revision, kind, name, value, *_ in events]
        except Exception as error:
            if code_of(error) != "COMPACTED":
                raise
            return cursor, []


def apply_events(rows: Rows, events: list[Any]) -> None:
    for revision, kind, name, value in events:
        old = rows.get(name)
        if old and old.version > revision:
            continue
        if kind == "del":
            rows.pop(name, None)
        else:
            rows[name] = Row(revision, old.created if old and old.version != UNTRACKED else revision, value)


async def distinct(states: AsyncIterable[T]) -> AsyncGenerator[T, None]:
    """Leaves out each state that equals the one before, even if the caller has changed that one."""
    known: list[T] = []
    async for state in states:
        if known != [state]:
            known = [copy(state)]
            yield state


def entry_of(rows: Rows) -> Entry | None:
    for name, row in rows.items():
        if not isinstance(row.value, str | bytes):
            raise CoordinationError(f"the key {text(name)!r} is not a string")
        return Entry(row.value, row.version)
    return None


def entries_of(rows: Rows) -> dict[str, Entry]:
    strings = (each for each in rows.items() if isinstance(each[1].value, str | bytes))
    return {text(name): Entry(row.value, row.version) for name, row in sorted(strings)}
