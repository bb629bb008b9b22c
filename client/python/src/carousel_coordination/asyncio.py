"""The coordinator for asyncio."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any, Self
from weakref import WeakSet, WeakValueDictionary

from ._discovery import Instance, Registration, instances_of, prefix_of
from ._election import Election, current_term, end_elections
from ._errors import Closed, LockLost, LockTimeout, SessionEnded, VersionConflict
from ._health import ConnectionState, Health
from ._heartbeats import Heartbeats
from ._libraries import Client
from ._lock import Lock, QueueEntry
from ._session import Session, SessionConfig, Timing
from ._topology import topology_of
from ._transport import REQUEST_TIMEOUT_S, Transport
from ._values import UNTRACKED, Entry, Rows, Scope, distinct, entries_of, entry_of
from ._waits import Waits
from ._wire import (
    Argument,
    Command,
    Holder,
    Key,
    batch_clauses,
    batch_replies,
    encode,
    lock_options,
    parse_holders,
    slot_of,
)

__all__ = ["Coordinator", "Election", "Lock", "Registration"]


def holders_of(rows: Rows) -> list[Holder]:
    return [holder for name, row in rows.items() for holder in parse_holders(name, row.value)]


def version_clauses(key: Key, version: int | None) -> Command:
    if version is not None and version < 0:
        raise ValueError(f"the key {key!r} has no version until put() or update() has written it")
    return [] if version is None else ["IF", key, "VERSION", version]


class Coordinator:
    """As `carousel_coordination.Coordinator`, for the tasks of one event loop.

    The heartbeats run on that loop, so code that blocks it for more than half of the ttl can lose its locks.
    """

    def __init__(self, client: Client, *, ttl: float = 10, margin: float | None = None, retry_for: float = 30) -> None:
        self._timing = Timing(ttl, ttl / 10 if margin is None else margin, retry_for)
        topology = topology_of(client)
        self._health: Health = Health(probe=lambda: self._requests.probe())
        self._requests: Transport = Transport(topology, REQUEST_TIMEOUT_S, self._health)
        self._waits = Waits(self._requests)
        self._heartbeats = Heartbeats(self._timing, Transport(topology, min(ttl / 5, REQUEST_TIMEOUT_S), self._health))
        self._session_config = SessionConfig(self._timing, self._requests, self._waits, self._heartbeats.add)
        # An open session is kept alive by the heartbeats, and it keeps its lock entries alive.
        self._sessions: WeakSet[Session] = WeakSet()
        self._sessions_by_slot: WeakValueDictionary[int, Session] = WeakValueDictionary()
        self._reentrant: WeakValueDictionary[tuple[object, bytes], QueueEntry] = WeakValueDictionary()
        self._registrations: set[Registration] = set()
        self._elections: set[Election] = set()
        self._is_closed = False

    @property
    def connection_state(self) -> ConnectionState:
        """Whether the cluster serves this coordinator. While it does not, watches may be out of date."""
        return self._health.state

    def watch_connection(self) -> AsyncGenerator[ConnectionState, None]:
        """Yields the connection's state now, and again when it differs. It ends after `CLOSED`."""
        return self._health.follow()

    @asynccontextmanager
    async def lock(
        self,
        name: Key,
        *,
        timeout: float | None = None,
        shared: bool = False,
        permits: int | None = None,
        label: str | None = None,
        reentrant: bool = False,
    ) -> AsyncIterator[Lock]:
        """Waits for the lock, and holds it during the block. A cancelled task leaves the queue.

        Raises `LockTimeout` after `timeout` seconds; 0 only tries. Raises `LockLost` after a block that lost the lock.
        With `reentrant`, the task that holds the lock in that way gets it again.
        """
        lock = await self.acquire(
            name, timeout=timeout, shared=shared, permits=permits, label=label, reentrant=reentrant
        )
        try:
            yield lock
        except BaseException:
            with suppress(LockLost):
                await lock.release()
            raise
        await lock.release()

    async def acquire(
        self,
        name: Key,
        *,
        timeout: float | None = None,
        shared: bool = False,
        permits: int | None = None,
        label: str | None = None,
        reentrant: bool = False,
    ) -> Lock:
        """As `lock`, but the lock is held until its `release()`."""
        owner = asyncio.current_task() if reentrant else None
        return await self._acquire(name, lock_options(shared, permits, label), timeout, owner)

    def campaign(self, name: Key, label: str, *, timeout: float | None = None) -> AbstractAsyncContextManager[Lock]:
        """Waits to be elected, and leads during the block. Others see `label`, such as this process's address."""
        return self.lock(name, label=label, timeout=timeout)

    @asynccontextmanager
    async def elect(self, name: Key, label: str, lead: Callable[[Lock], Awaitable[object]]) -> AsyncIterator[Election]:
        """Campaigns in the background during the block, and runs `lead(lock)` in a task each time it is elected.

        `lead` must return when the lock is lost. Whenever it returns or raises, the candidate joins the queue again.
        """
        election = await self._join_election(name, label)
        election._start(lead)
        try:
            yield election
        finally:
            await self._leave_election(election)

    async def leader(self, name: Key) -> Holder | None:
        """The current leader of an election."""
        return next(iter(await self.holders(name)), None)

    async def holders(self, name: Key) -> list[Holder]:
        """The current holders of a lock, without its waiters."""
        return holders_of(await self._scope(name).read(self._timing.deadline()))

    async def watch(self, name: Key) -> AsyncGenerator[list[Holder], None]:
        """Yields the holders now, and again when they differ. It may skip a state that lasts only briefly."""
        states = self._scope(name).follow(self._timing.deadline())
        async for holders in distinct(holders_of(rows) async for rows in states):
            yield holders

    async def once(self, *commands: Command) -> list[Any]:
        """Runs the commands atomically and exactly once, also through a failover. Returns their replies."""
        clauses = batch_clauses(commands)
        return batch_replies((await self._execute(commands[0][1], clauses))[2])

    async def get(self, key: Key) -> Entry | None:
        """A configuration value with its version, or `None` if the key is absent."""
        return entry_of(await self._scope(key).read(self._timing.deadline()))

    async def put(self, key: Key, value: Argument, *, if_version: int | None = None) -> int:
        """Writes a configuration value exactly once, and returns its version.

        With `if_version`, raises `VersionConflict` unless the key has that version. An absent key has version 0.
        """
        (_, version, _) = await self._write(key, if_version, ["CO.PUT", key, "VALUE", value])
        return int(version)

    async def update(self, key: Key, change: Callable[[Any], Argument]) -> int:
        """Writes `change(value)`, and returns the version. Calls `change` again if another client wrote in between."""
        while True:
            value, version = await self._read_for_update(key)
            changed = change(value)
            with suppress(VersionConflict):
                return await self.put(key, changed, if_version=version)

    async def delete(self, key: Key, *, if_version: int | None = None) -> bool:
        """Deletes a configuration value, and returns whether it existed. `if_version` is as for `put`."""
        return bool(await self._write(key, if_version, ["DEL", key]))

    async def watch_value(self, key: Key) -> AsyncGenerator[Entry | None, None]:
        """Yields the value now, and again when it differs. It may skip a value, but never the last one."""
        states = self._scope(key).follow(self._timing.deadline(), sees_plain_writes=True)
        async for entry in distinct(entry_of(rows) async for rows in states):
            yield entry

    async def get_prefix(self, prefix: Key) -> dict[str, Entry]:
        """The values that `put` has written under a prefix, by key. It needs a hash tag, as in `{app}flags/`."""
        return entries_of(await self._scope(prefix, is_prefix=True).read(self._timing.deadline()))

    async def watch_prefix(self, prefix: Key) -> AsyncGenerator[dict[str, Entry], None]:
        """Yields the result of `get_prefix` now, and again when it differs."""
        states = self._scope(prefix, is_prefix=True).follow(self._timing.deadline())
        async for entries in distinct(entries_of(rows) async for rows in states):
            yield entries

    @asynccontextmanager
    async def register(self, service: str, instance_id: str, value: Argument) -> AsyncIterator[Registration]:
        """Lists an instance of a service during the block. It replaces an instance with the same id."""
        registration = await self._register(service, instance_id, value)
        try:
            yield registration
        finally:
            await self._deregister(registration)

    async def instances(self, service: str) -> list[Instance]:
        """The live instances of a service, the longest-standing first."""
        prefix = prefix_of(service)
        return instances_of(prefix, await self._scope(prefix, is_prefix=True).read(self._timing.deadline()))

    async def watch_instances(self, service: str) -> AsyncGenerator[list[Instance], None]:
        """Yields the instances now, and again when they differ."""
        prefix = prefix_of(service)
        states = self._scope(prefix, is_prefix=True).follow(self._timing.deadline())
        async for instances in distinct(instances_of(prefix, rows) async for rows in states):
            yield instances

    async def aclose(self) -> None:
        """Ends all locks, elections and registrations, and closes the connections. The user's client stays open.

        It first waits up to 3 s for the leaders of its elections to return.
        """
        await self._close(current_term.get())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def _close(self, own_term: Lock | None) -> None:
        """The leaders can use the coordinator until they return. `own_term` is the lock of a caller that leads."""
        try:
            await end_elections(list(self._elections), own_term)
        finally:
            await self._close_at_once()

    async def _close_at_once(self) -> None:
        self._is_closed = True
        try:
            while self._elections:
                await self._elections.pop()._stop()
            await asyncio.gather(
                *map(self._deregister, list(self._registrations)), *(session.close() for session in self._sessions)
            )
        finally:
            await self._requests.close()
            await self._waits.close()
            await self._heartbeats.close()
            await self._health.close()

    async def _acquire(self, name: Key, options: Command, timeout: float | None, owner: object) -> Lock:
        """`owner` is the task or thread that may enter the lock again, or `None`."""
        if timeout is not None and not timeout >= 0:
            raise ValueError(f"timeout must be None or at least 0 seconds, not {timeout}")
        if owner is None:
            return Lock(await self._wait_for_grant(name, options, timeout))
        entry = self._reentrant.get((owner, encode(name)))
        if entry is None or not entry.holders:
            entry = self._reentrant[owner, encode(name)] = await self._wait_for_grant(name, options, timeout)
        elif entry.options != options:
            raise ValueError(f"the lock {name!r} is already held with another mode or label")
        elif not entry.is_held:
            raise LockLost(f"the lock {name!r} was lost, so it cannot be entered again")
        return Lock(entry)

    async def _wait_for_grant(self, name: Key, options: Command, timeout: float | None) -> QueueEntry:
        try:
            async with asyncio.timeout(timeout or None):
                while True:
                    entry = QueueEntry(self._session(name), name, options)
                    # A waiter whose session ends has held nothing, so it can join the queue again.
                    with suppress(SessionEnded):
                        await entry.acquire(waits=timeout != 0)
                        return entry
        except LockTimeout:
            raise
        except TimeoutError:
            cause = self._requests.outages.get(slot_of(name)) or entry.session.heartbeat_failure or self._waits.failure
            if not cause and not entry.was_accepted:
                cause = TimeoutError("the server has not answered")
            why = f"the lock {name!r} was not granted within {timeout} s"
            raise LockTimeout(f"{why}: {cause}" if cause else why) from cause

    async def _execute(self, key: Argument, clauses: Command) -> Any:
        deadline = self._timing.deadline()
        while True:
            with suppress(SessionEnded):
                return await self._session(key).execute(key, clauses, deadline)

    async def _write(self, key: Key, version: int | None, command: Command) -> Any:
        reply = await self._execute(key, [*version_clauses(key, version), *batch_clauses([command])])
        if not reply[0]:
            raise VersionConflict(f"the key {key!r} does not have version {version}; nothing was written")
        (result,) = reply[2]
        if isinstance(result, Exception):
            raise result
        return result

    async def _read_for_update(self, key: Key) -> tuple[Any, int]:
        while (entry := await self.get(key)) and entry.version == UNTRACKED:
            # This gives the key a version. It fails if the key has just been deleted, which the next read shows.
            reply = await self._execute(key, batch_clauses([["CO.PUT", key]]))
            if isinstance(reply[2][0], Exception) and await self.get(key) == entry:
                raise reply[2][0]
        return (entry.value, entry.version) if entry else (None, 0)

    async def _register(self, service: str, instance_id: str, value: Argument) -> Registration:
        if not isinstance(instance_id, str) or not instance_id:
            raise ValueError(f"the id of an instance must be a string that is not empty, not {instance_id!r}")
        key = f"{prefix_of(service)}{instance_id}"
        registration = Registration(key, value, self._scope(key), lambda: self._new_session(key))
        self._registrations.add(registration)
        try:
            await registration._start()
        except BaseException:
            await self._deregister(registration)
            raise
        return registration

    async def _deregister(self, registration: Registration) -> None:
        self._registrations.discard(registration)
        await registration._close()

    async def _join_election(self, name: Key, label: str) -> Election:
        # The caller hears of a wrong password, or of a key that is no lock. Later failures are only logged.
        await self.holders(name)
        election = Election(name, partial(self.acquire, name, label=label))
        self._elections.add(election)
        return election

    async def _leave_election(self, election: Election) -> None:
        try:
            await election.aclose()
        finally:
            self._elections.discard(election)

    def _scope(self, key: Key, *, is_prefix: bool = False) -> Scope:
        return Scope(self._requests, self._waits, key, is_prefix=is_prefix)

    def _session(self, key: Argument) -> Session:
        """One session per slot of the name, also in an unsharded database, which may be sharded later.

        A full session is replaced. It lasts until its last entry is gone.
        """
        session = self._sessions_by_slot.get(slot_of(key))
        if session is None or session.has_ended or session.is_full or self._is_closed:
            session = self._sessions_by_slot[slot_of(key)] = self._new_session(key)
        return session

    def _new_session(self, key: Argument) -> Session:
        if self._is_closed:
            raise Closed("the coordinator is closed")
        session = Session(key, self._session_config)
        self._sessions.add(session)
        return session
