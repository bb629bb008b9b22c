"""The coordinator for asyncio."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Self
from weakref import WeakValueDictionary

from redis import ResponseError

from ._errors import Closed, LockLost, LockTimeout, SessionEnded
from ._lock import Lock
from ._session import Session, Timing
from ._topology import Client, topology_of
from ._transport import REQUEST_TIMEOUT_S, Request, Transport
from ._wire import (
    Argument,
    Command,
    Holder,
    Key,
    batch_clauses,
    batch_replies,
    code_of,
    lock_options,
    parse_holders,
    slot_of,
)

__all__ = ["Coordinator", "Lock"]


class Coordinator:
    """As `carousel_coordination.Coordinator`, for the tasks of one event loop.

    The heartbeats run on that loop, so code that blocks it for more than half of the ttl can lose its locks.
    """

    def __init__(self, client: Client, *, ttl: float = 10, margin: float | None = None, retry_for: float = 30) -> None:
        self._timing = Timing(ttl, ttl / 10 if margin is None else margin, retry_for)
        topology = topology_of(client)
        self._requests = Transport(topology, REQUEST_TIMEOUT_S)
        self._heartbeats = Transport(topology, min(ttl / 5, REQUEST_TIMEOUT_S))
        # An open session is kept alive by its own tasks.
        self._sessions: WeakValueDictionary[int, Session] = WeakValueDictionary()
        self._is_closed = False

    @asynccontextmanager
    async def lock(
        self,
        name: Key,
        *,
        timeout: float | None = None,
        shared: bool = False,
        permits: int | None = None,
        label: str | None = None,
    ) -> AsyncIterator[Lock]:
        """Waits for the lock, and holds it during the block. A cancelled task leaves the queue.

        Raises `LockTimeout` after `timeout` seconds; 0 only tries. Raises `LockLost` after a block that lost the lock.
        """
        lock = await self._acquire(name, lock_options(shared, permits, label), timeout)
        try:
            yield lock
        finally:
            was_held = await lock._release()
        if not was_held:
            raise LockLost(f"the lock {name!r} was lost before the end of the block")

    def campaign(self, name: Key, label: str, *, timeout: float | None = None) -> AbstractAsyncContextManager[Lock]:
        """Waits to be elected, and leads during the block. Others see `label`, such as this process's address."""
        return self.lock(name, label=label, timeout=timeout)

    async def leader(self, name: Key) -> Holder | None:
        """The current leader of an election."""
        return next(iter(await self.holders(name)), None)

    async def holders(self, name: Key) -> list[Holder]:
        """The current holders of a lock, without its waiters."""
        _, rows = await self._requests.call(Request(["CO.GET", name]), self._timing.deadline())
        return parse_holders(rows)

    async def watch(self, name: Key) -> AsyncGenerator[list[Holder], None]:
        """Yields the holders now, and again when they differ. It may skip a state that lasts only briefly."""
        read = Request(["CO.GET", name])
        cursor, rows = await self._requests.call(read, self._timing.deadline())
        known = None
        while True:
            if (holders := parse_holders(rows)) != known:
                known = holders
                yield list(holders)
            try:
                events = None
                while not events:
                    cursor, events = await self._requests.call(Request(["CO.WATCH", name, cursor], blocks=True))
            except ResponseError as error:
                if code_of(error) != "COMPACTED":
                    raise
            cursor, rows = await self._requests.call(read)

    async def once(self, *commands: Command) -> list[Any]:
        """Runs the commands atomically and exactly once, also through a failover. Returns their replies."""
        clauses = batch_clauses(commands)
        key = commands[0][1]
        deadline = self._timing.deadline()
        while True:
            with suppress(SessionEnded):
                reply = await self._session(key).execute(key, clauses, deadline)
                return batch_replies(reply[2])

    async def aclose(self) -> None:
        """Releases all locks and closes the coordinator's connections. The user's client stays open."""
        self._is_closed = True
        try:
            await asyncio.gather(*(session.close() for session in self._sessions.values()))
        finally:
            await self._requests.close()
            await self._heartbeats.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def _acquire(self, name: Key, options: Command, timeout: float | None) -> Lock:
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout must be None or at least 0 seconds, not {timeout}")
        try:
            async with asyncio.timeout(timeout or None):
                while True:
                    # A waiter whose session ends has held nothing, so it can join the queue again.
                    with suppress(SessionEnded):
                        lock = Lock(self._session(name), name)
                        await lock._acquire(options, waits=timeout != 0)
                        return lock
        except LockTimeout:
            raise
        except TimeoutError:
            raise LockTimeout(f"the lock {name!r} was not granted within {timeout} s") from None

    def _session(self, key: Argument) -> Session:
        """One session per slot of the name, also in an unsharded database, which may be sharded later."""
        if self._is_closed:
            raise Closed("the coordinator is closed")
        slot = slot_of(key)
        session = self._sessions.get(slot)
        if session is None or session.has_ended:
            session = self._sessions[slot] = Session(key, self._timing, self._requests, self._heartbeats)
        return session
