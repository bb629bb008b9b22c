"""Ties a lock or a registration to a `with` block, so that it ends with the block in every case.

An exception from a signal handler can arrive at the first instruction of `__exit__`, where no `try` covers it. So the
loop also looks for blocks that have ended unnoticed. A `with` statement keeps its bound `__exit__` method for exactly
as long as its block runs, and that object's reference count shows it. A weak reference would not do: the garbage
collector clears those before it lets a generator finish its block.
"""

import asyncio
import atexit
import os
import sys
import weakref
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from functools import partial, wraps
from inspect import isasyncgenfunction, iscoroutinefunction, isgeneratorfunction
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar

from ._background import Call, background, finish, run
from ._errors import LockLost
from ._threads import unpatched

Held = TypeVar("Held")
Shown = TypeVar("Shown")
Result = TypeVar("Result")
Parameters = ParamSpec("Parameters")

SWEEP_PAUSE_S = 0.25


class Hold(Generic[Held]):
    """Something that an application's thread holds through the loop. `guard` stands for the block, if there is one."""

    def __init__(
        self, take: Callable[[], Awaitable[Held]], give_up: Callable[[Held], Awaitable[None]], guard: object = None
    ) -> None:
        self.pid = os.getpid()
        self.thread: int = unpatched("get_ident")()
        self.has_ended = False
        self._take = take
        self._give_up = give_up
        self._guard = guard
        self._unshared = object()
        self._taking: asyncio.Task[Any] | None = None
        self._held: list[Held] = []

    def begin(self) -> Held:
        try:
            return run(self._take_on_loop)
        except BaseException:
            self.has_ended = True
            background().post(lambda: background().spawn(self.end_on_loop))
            raise

    def end(self) -> None:
        """A forked child leaves its parent's holds alone."""
        self.has_ended = True
        if self.pid == os.getpid():
            finish(self.end_on_loop)

    def is_abandoned(self) -> bool:
        is_unguarded = self._guard is not None and sys.getrefcount(self._guard) <= sys.getrefcount(self._unshared)
        return self.has_ended or is_unguarded

    async def end_on_loop(self) -> None:
        self.has_ended = True
        try:
            if self._held:
                await self._give_up(self._held.pop())
            elif self._taking:
                self._taking.cancel()
        finally:
            holds_here().discard(self)

    async def _take_on_loop(self) -> Held:
        if self.has_ended:
            raise asyncio.CancelledError
        holds_here().add(self)
        self._taking = asyncio.current_task()
        try:
            self._held.append(await self._take())
        finally:
            self._taking = None
        return self._held[0]


class Holds:
    """The holds of one process. Only its loop changes them."""

    def __init__(self) -> None:
        self.all: set[Hold[Any]] = set()
        self._is_sweeping = False

    def add(self, hold: Hold[Any]) -> None:
        self.all.add(hold)
        if not self._is_sweeping:
            self._is_sweeping = True
            background().spawn(self._sweep)

    def discard(self, hold: Hold[Any]) -> None:
        self.all.discard(hold)

    async def _sweep(self) -> None:
        suspects: set[Hold[Any]] = set()
        while self.all:
            await asyncio.sleep(SWEEP_PAUSE_S)
            # A hold that ends in the usual way is gone by the next sweep, and its caller gets the outcome.
            for hold in suspects & self.all:
                background().spawn(hold.end_on_loop)
            suspects = {hold for hold in self.all if hold.is_abandoned()}
        self._is_sweeping = False


#: By process id.
holds: dict[int, Holds] = {}


def holds_here() -> Holds:
    return holds.get(os.getpid()) or holds.setdefault(os.getpid(), Holds())


@atexit.register
def end_holds_at_exit() -> None:
    """A daemon thread may still be at work, so its holds are left to expire."""
    running = sys._current_frames().keys() - {unpatched("get_ident")()}

    async def end_all() -> None:
        ending = [hold.end_on_loop() for hold in holds_here().all if hold.has_ended or hold.thread not in running]
        await asyncio.gather(*ending, return_exceptions=True)

    if holds_here().all:
        # The application's greenlets must not go on without their locks.
        Call(end_all, is_cooperative=False).run()


class ExitMethod:
    """`Block.__exit__`. It gives the `with` statement an object that nothing else refers to."""

    def __get__(self, block: "Block[Any, Any] | None", kind: "type[Block[Any, Any]]") -> Callable[..., None]:
        if block is None:
            return kind.leave
        bound = partial(kind.leave, block)
        block.bound_exit = weakref.ref(bound)
        return bound


class Block(AbstractContextManager[Shown], Generic[Held, Shown]):
    """A context manager for a `Hold`, and a decorator. `show` makes the value of the `with` statement."""

    def __init__(
        self,
        prepare: Callable[[], tuple[Callable[[], Awaitable[Held]], Callable[[Held], Awaitable[None]]]],
        show: Callable[[Held, Hold[Held]], Shown],
    ) -> None:
        self.bound_exit: Callable[[], object] = lambda: None
        self._prepare = prepare
        self._show = show
        self._guard = object()
        self._hold: Hold[Held] | None = None

    def __enter__(self) -> Shown:
        if self._hold:
            raise RuntimeError("this context manager was already used; make a new one for each block")
        # With `ExitStack` or a direct call, the hold lasts no longer than this context manager.
        self._hold = Hold(*self._prepare(), self.bound_exit() or self._guard)
        return self._show(self._hold.begin(), self._hold)

    def leave(self, kind: type[BaseException] | None = None, *_: object) -> None:
        try:
            if self._hold:
                self._hold.end()
        except LockLost:
            # The block's own exception takes precedence.
            if kind is None:
                raise

    if TYPE_CHECKING:

        def __exit__(self, *_: object) -> None: ...

    else:
        __exit__ = ExitMethod()

    def __call__(self, function: Callable[Parameters, Result]) -> Callable[Parameters, Result]:
        if any(is_kind(function) for is_kind in (iscoroutinefunction, isgeneratorfunction, isasyncgenfunction)):
            raise TypeError("the body of a coroutine or generator runs after the call; use a block inside it")

        @wraps(function)
        def holding(*arguments: Parameters.args, **options: Parameters.kwargs) -> Result:
            with Block(self._prepare, self._show):
                return function(*arguments, **options)

        return holding
