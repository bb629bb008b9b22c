"""The package's own threads. No pool is involved, so the application cannot keep them waiting."""

import _thread
import asyncio
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")

local = threading.local()


def is_own_thread() -> bool:
    """The garbage collector runs the application's finalizers in any thread, also in these."""
    return getattr(local, "is_own", False)


def patching_gevent() -> Any:
    """The module `gevent`, if it has patched the standard library."""
    monkey = sys.modules.get("gevent.monkey")
    return sys.modules["gevent"] if monkey and monkey.is_anything_patched() else None


def unpatched(name: str) -> Any:
    """A function of `_thread` that works with the system's threads, also under gevent."""
    gevent = patching_gevent()
    return gevent.monkey.get_original("_thread", name) if gevent else getattr(_thread, name)


def start_thread(work: Callable[[], None], *, is_native: bool = False) -> None:
    """Starts a daemon thread. Under gevent it is a greenlet of the calling thread, unless `is_native` is set."""

    def run() -> None:
        local.is_own = True
        work()

    # `Thread.start` would wait for the new thread, which takes long while others compete for the interpreter.
    start = unpatched("start_new_thread") if is_native else _thread.start_new_thread
    start(run, ())


def settle(future: asyncio.Future[T], work: Callable[[], T]) -> None:
    """Runs `work` in the calling thread, and passes its outcome to a future of another thread's loop."""

    def finish(setter: Callable[[Any], None], outcome: object) -> None:
        if not future.done():
            setter(outcome)

    outcome: tuple[Callable[[Any], None], object]
    try:
        outcome = future.set_result, work()
    except Exception as error:
        outcome = future.set_exception, error
    # The loop may be closed by now.
    with suppress(RuntimeError):
        future.get_loop().call_soon_threadsafe(finish, *outcome)
