"""The event loop that serves the blocking coordinators, and how the application's threads wait for it.

A signal handler may raise an exception between any two instructions of the main thread. So the application's threads
only append to a queue, and wait on a primitive lock. They take no lock that the loop needs.
"""

import asyncio
import os
import sys
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Generic, TypeVar

from ._errors import CoordinationError
from ._threads import is_own_thread, patching_gevent, start_thread, unpatched

T = TypeVar("T")


class Background:
    """The loop of one process. It has a thread of the system, so under gevent the application never sees it."""

    def __init__(self) -> None:
        #: The loop has only weak references to its tasks.
        self.tasks: set[asyncio.Task[Any]] = set()
        self._jobs: deque[Callable[[], object]] = deque()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._is_started = False
        self._claim = unpatched("allocate_lock")()

    def post(self, job: Callable[[], object]) -> None:
        """Runs `job` on the loop, after the earlier ones."""
        self._jobs.append(job)
        if self._loop:
            self._loop.call_soon_threadsafe(self._run_jobs)
        elif not self._is_started:
            start_thread(self._serve, is_native=True)
            self._is_started = True

    def spawn(self, work: Callable[[], Awaitable[T]]) -> asyncio.Task[T]:
        """To be called on the loop."""

        async def wait() -> T:
            return await work()

        task = asyncio.create_task(wait())
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        # Its caller may have been interrupted, and the loop would log an error that nobody has seen.
        task.add_done_callback(lambda task: task.cancelled() or task.exception())
        return task

    def _serve(self) -> None:
        # Two threads are started if two callers race, or if one is interrupted.
        if self._claim.acquire(blocking=False):
            # Not the application's kind of loop: uvloop would not let gevent run this thread's greenlets.
            self._loop = asyncio.SelectorEventLoop()
            self._loop.call_soon(self._run_jobs)
            self._loop.run_forever()

    def _run_jobs(self) -> None:
        while self._jobs:
            self._jobs.popleft()()


#: By process id, because a forked child has none of its parent's threads.
backgrounds: dict[int, Background] = {}


def background() -> Background:
    return backgrounds.get(os.getpid()) or backgrounds.setdefault(os.getpid(), Background())


def can_wait() -> bool:
    """A finalizer may run where a wait would never end: in the package's threads, in gevent's hub, or at the exit."""
    if sys.is_finalizing() or is_own_thread():
        return False
    gevent = patching_gevent()
    return not (gevent and isinstance(gevent.getcurrent(), gevent.hub.Hub))


class ThreadSignal:
    def __init__(self) -> None:
        self._lock = unpatched("allocate_lock")()
        self._lock.acquire()

    def set(self) -> None:
        self._lock.release()

    def wait(self) -> None:
        self._lock.acquire()


class GreenletSignal:
    """Lets the other greenlets of the waiting thread run."""

    def __init__(self, gevent: Any) -> None:
        self._loop = gevent.get_hub().loop
        self._event = gevent.event.Event()

    def set(self) -> None:
        self._loop.run_callback_threadsafe(self._event.set)

    def wait(self) -> None:
        # Without an active watcher, the hub would find that nothing can ever wake this greenlet.
        with self._loop.async_() as watcher:
            watcher.start(lambda: None)
            try:
                self._event.wait()
            finally:
                watcher.stop()


class Call(Generic[T]):
    """Work on the loop, for which one thread or greenlet waits."""

    def __init__(self, work: Callable[[], Awaitable[T]], *, is_cooperative: bool = True) -> None:
        gevent = patching_gevent() if is_cooperative else None
        self._done = GreenletSignal(gevent) if gevent else ThreadSignal()
        self._work = work
        self._task: asyncio.Task[T] | None = None

    def run(self) -> T:
        background().post(self._start)
        self._done.wait()
        assert self._task
        return self._task.result()

    def cancel(self) -> None:
        background().post(lambda: self._task and self._task.cancel())

    def _start(self) -> None:
        self._task = background().spawn(self._work)
        self._task.add_done_callback(lambda _: self._done.set())


def run(work: Callable[[], Awaitable[T]]) -> T:
    """Waits for `work` on the loop. An exception in this thread, such as Ctrl-C, cancels it."""
    if not can_wait():
        raise CoordinationError("a finalizer cannot wait for the server here; the request was not sent")
    call = Call(work)
    try:
        return call.run()
    except BaseException:
        call.cancel()
        raise


def finish(work: Callable[[], Awaitable[None]]) -> None:
    """Runs `work` on the loop, whatever happens to this thread. Waits for it where that is possible."""
    if can_wait():
        Call(work).run()
    elif not sys.is_finalizing():
        background().post(lambda: background().spawn(work))
