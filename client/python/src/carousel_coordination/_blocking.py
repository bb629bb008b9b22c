"""The blocking coordinator. It runs the one for asyncio on an event loop in a background thread."""

import asyncio
import os
import sys
import threading
from collections.abc import Awaitable, Generator, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any, Self, TypeVar

import redis
import redis.asyncio

from . import asyncio as core
from ._errors import LockLost
from ._wire import Command, Holder, Key

T = TypeVar("T")

#: By process id, because a forked child has none of its parent's threads.
loops: dict[int, asyncio.AbstractEventLoop] = {}


def background_loop() -> asyncio.AbstractEventLoop:
    pid = os.getpid()
    if pid not in loops:
        loop = asyncio.new_event_loop()
        if loops.setdefault(pid, loop) is loop:
            threading.Thread(target=loop.run_forever, name="carousel-coordination", daemon=True).start()
        else:
            loop.close()
    return loops[pid]


def run(work: Awaitable[T]) -> T:
    """Waits for `work` on the background loop. An exception in this thread, such as Ctrl-C, cancels it."""

    async def wait() -> T:
        return await work

    future = asyncio.run_coroutine_threadsafe(wait(), background_loop())
    try:
        return future.result()
    finally:
        future.cancel()


class Lock:
    """A lock that was granted. Once lost or released, it is never held again. A forked child does not hold it."""

    def __init__(self, inner: core.Lock) -> None:
        self.name = inner.name
        #: The fencing token. It is higher than that of every earlier exclusive holder.
        self.token = inner.token
        self._inner = inner
        self._pid = os.getpid()

    @property
    def held(self) -> bool:
        """Whether the lock can be relied on. This reads the clock, so it is right just after a pause too."""
        return self._pid == os.getpid() and self._inner.held

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock may be lost, or is released. Returns `False` if it is held after `timeout` seconds."""
        return not self.held or run(self._inner.wait_lost(timeout))

    def execute(self, *commands: Command) -> list[Any]:
        """A fenced write: as `Coordinator.once`, but raises `LockLost` unless the server finds the lock held."""
        if self._pid != os.getpid():
            raise LockLost(f"the lock {self.name!r} belongs to the parent process; nothing was written")
        return run(self._inner.execute(*commands))


class Coordinator:
    """Takes locks and runs exactly-once requests, on connections of its own with the settings of `client`.

    Threads may share a coordinator. A forked child gets its own sessions. All times are in seconds.

    Args:
        client: A `Redis`, a `RedisCluster`, or the result of `Sentinel.master_for`.
        ttl: The server frees this process's locks after so long without a heartbeat. From 1 to 600.
        margin: A holder is told this long before that can happen. The default is a tenth of the ttl.
        retry_for: How long a request is repeated while no node serves it.
    """

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster,
        *,
        ttl: float = 10,
        margin: float | None = None,
        retry_for: float = 30,
    ) -> None:
        if isinstance(client, redis.asyncio.Redis | redis.asyncio.RedisCluster):
            raise TypeError("use carousel_coordination.asyncio.Coordinator with an asyncio client")
        self._new_core = partial(core.Coordinator, client, ttl=ttl, margin=margin, retry_for=retry_for)
        self._cores = {os.getpid(): self._new_core()}

    @contextmanager
    def lock(
        self,
        name: Key,
        *,
        timeout: float | None = None,
        shared: bool = False,
        permits: int | None = None,
        label: str | None = None,
    ) -> Iterator[Lock]:
        """Waits for the lock, and holds it during the block. Waiters are served in order. It is not reentrant.

        Args:
            name: The lock's key.
            timeout: The longest wait in seconds. With 0, the lock is taken only if it is free.
            shared: Holds the lock together with other shared holders.
            permits: Holds the lock as one of up to this many holders.
            label: What `holders` shows for this holder.

        Raises:
            LockTimeout: The lock was not granted in time.
            LockLost: The block has ended, and the lock was lost during it.
        """
        pid = os.getpid()
        manager = self._core.lock(name, timeout=timeout, shared=shared, permits=permits, label=label)
        granted: Future[core.Lock] = Future()
        finished = asyncio.Event()

        # One task covers the wait and the block, so an interrupt just after the grant cannot leave the lock behind.
        async def hold() -> None:
            try:
                async with manager as lock:
                    granted.set_result(lock)
                    await finished.wait()
            except Exception as error:
                if granted.done():
                    raise
                granted.set_exception(error)

        holding = asyncio.run_coroutine_threadsafe(hold(), background_loop())
        failure = None
        try:
            yield Lock(granted.result())
        finally:
            if not granted.done():
                holding.cancel()
            elif pid == os.getpid() and not sys.is_finalizing():
                # In a forked child or at the interpreter's exit, no thread runs the task.
                background_loop().call_soon_threadsafe(finished.set)
                failure = holding.exception()
        if failure:
            raise failure

    def campaign(self, name: Key, label: str, *, timeout: float | None = None) -> AbstractContextManager[Lock]:
        """Waits to be elected, and leads during the block. Others see `label`, such as this process's address."""
        return self.lock(name, label=label, timeout=timeout)

    def leader(self, name: Key) -> Holder | None:
        """The current leader of an election."""
        return run(self._core.leader(name))

    def holders(self, name: Key) -> list[Holder]:
        """The current holders of a lock, without its waiters."""
        return run(self._core.holders(name))

    def watch(self, name: Key) -> Generator[list[Holder], None, None]:
        """Yields the holders now, and again when they differ. It may skip a state that lasts only briefly."""
        changes = self._core.watch(name)
        while True:
            yield run(anext(changes))

    def once(self, *commands: Command) -> list[Any]:
        """Runs the commands atomically and exactly once, also through a failover. Returns their replies."""
        return run(self._core.once(*commands))

    def close(self) -> None:
        """Releases all locks and closes the coordinator's connections. The user's client stays open."""
        run(self._core.aclose())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def _core(self) -> core.Coordinator:
        return self._cores.get(os.getpid()) or self._cores.setdefault(os.getpid(), self._new_core())
