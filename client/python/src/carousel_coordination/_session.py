"""The server-side session of one slot: its deadline, its users and its request numbers."""

import asyncio
import math
import os
import re
import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from ._errors import NEEDS_CAROUSEL, NotCarousel, SessionEnded, Unavailable
from ._transport import RETRY_PAUSE_S, Request, Transport, now
from ._waits import Outcome, Wait, Waits
from ._wire import Argument, Command, slot_of

#: How far a request number may be above the finished ones. The server stores the replies in between.
WINDOW = 32
#: Lock requests carry no acknowledgement, so every this many numbers a ping does. The server's limit is 1,024.
UNACKNOWLEDGED_MAX = 512
#: Further holders and waiters of a slot get another session. The server's limit is 1,024.
ENTRIES_MAX = 1000
#: How a server before 0.6.0 refuses the options of `CO.OPEN`.
UNKNOWN_OPTION = re.compile("syntax error|wrong number of arguments")


@dataclass(frozen=True)
class Timing:
    ttl_s: float
    margin_s: float
    retry_s: float

    def __post_init__(self) -> None:
        if not 1 <= self.ttl_s <= 600:
            raise ValueError(f"ttl must be from 1 to 600 seconds, not {self.ttl_s}")
        if not 0 <= self.margin_s <= self.ttl_s / 2:
            raise ValueError(f"margin must be from 0 to half of the ttl, not {self.margin_s}")
        if not self.retry_s > 0:
            raise ValueError(f"retry_for must be above 0 seconds, not {self.retry_s}")

    def deadline(self) -> float:
        """Until when a request that starts now is repeated."""
        return now() + self.retry_s


@dataclass(frozen=True)
class SessionConfig:
    """What the sessions of one coordinator share."""

    timing: Timing
    requests: Transport
    waits: Waits
    #: Arranges for the heartbeats of a session that has been opened.
    on_open: Callable[["Session"], None]


class RequestNumbers:
    def __init__(self) -> None:
        #: No caller will send this number or a lower one again, so it can be acknowledged.
        self.finished = 0
        self._last = 0
        self._finished_early: set[int] = set()
        self._window = asyncio.Semaphore(WINDOW)

    async def take(self) -> int:
        await self._window.acquire()
        self._last += 1
        return self._last

    def finish(self, number: int) -> None:
        self._finished_early.add(number)
        while self.finished + 1 in self._finished_early:
            self.finished += 1
            self._finished_early.remove(self.finished)
            self._window.release()


class Session:
    """Opens itself."""

    def __init__(self, key: Argument, config: SessionConfig) -> None:
        self.id: str | bytes = ""
        self.slot = slot_of(key)
        self.timing = config.timing
        self.has_ended = False
        #: The lock entries that the server has, or may soon have.
        self.entry_count = 0
        #: One event per held lock. All are set when the session is in doubt.
        self.holders: set[asyncio.Event] = set()
        #: When the last answered heartbeat was sent.
        self.renewed = now()
        #: Why the last heartbeat has failed, until one succeeds.
        self.heartbeat_failure: Exception | None = None
        self._key = key
        self._config = config
        self._requests = config.requests
        self._waiting: set[Wait] = set()
        self._numbers = RequestNumbers()
        self._acknowledged = 0
        self._users: set[object] = set()
        self._was_used = True
        #: False once the server has ended it, or while a holder that was told may still be at work.
        self._may_close = True
        self._failure: Exception | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._opening = self.spawn(self._open())

    @property
    def is_live(self) -> bool:
        """Whether the server will keep the session for at least the margin."""
        return not self.has_ended and now() < self.renewed + self.timing.ttl_s - self.timing.margin_s

    @property
    def is_full(self) -> bool:
        return self.entry_count >= ENTRIES_MAX

    def add_user(self, user: object) -> None:
        """Keeps the session open until `remove_user`."""
        self._users.add(user)

    def remove_user(self, user: object) -> None:
        self._users.discard(user)
        self._was_used = True

    def is_idle(self) -> bool:
        """Whether the session has had no user since the last call."""
        was_used, self._was_used = self._was_used, False
        return not (self._users or was_used)

    def renew(self, sent: float) -> None:
        # A late answer must not revive a lock that its holder may have seen as lost.
        self.signal_doubt()
        self.renewed = max(self.renewed, sent)
        self.heartbeat_failure = None

    def signal_doubt(self) -> None:
        if self.holders and not self.is_live:
            while self.holders:
                self.holders.pop().set()

    def ping(self) -> Command:
        return ["CO.PING", self._key, self.id, "ACK", self._numbers.finished]

    async def wait_open(self) -> None:
        await asyncio.wait([self._opening])
        self._check_not_ended()

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `work` in the background, at most until the session is closed."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    @asynccontextmanager
    async def number(self, deadline: float) -> AsyncIterator[int]:
        """Waits until the session is open, and gives a request number. The number is finished after the block."""
        await self.wait_open()
        number = await self._numbers.take()
        try:
            if number > self._acknowledged + UNACKNOWLEDGED_MAX:
                finished = self._numbers.finished
                await self.call(Request(self.ping()), deadline)
                self._acknowledged = max(self._acknowledged, finished)
            yield number
        finally:
            self._numbers.finish(number)

    async def call(self, request: Request, deadline: float = math.inf) -> Any:
        with self._noticing_end():
            return await self._requests.call(request, deadline)

    async def wait(self, command: Command) -> Any:
        """Blocks in a `CO.LOCK`, at most until the session ends."""
        self._check_not_ended()
        with self._noticing_end():
            return await self._config.waits.call(command, group=self._waiting)

    async def execute(self, key: Argument, clauses: Command, deadline: float) -> Any:
        """Runs a `CO.EXEC` exactly once."""
        with self._in_use(), self._noticing_end():
            while True:
                try:
                    return await self._execute_numbered(key, clauses, deadline)
                except Exception as error:
                    # The large replies of other callers fill the session. Only a later number can acknowledge them.
                    if not str(error).startswith("LIMIT the session remembers"):
                        raise
                await asyncio.sleep(RETRY_PAUSE_S)

    async def wait_live(self) -> None:
        deadline = self.timing.deadline()
        while not self.is_live:
            self._check_not_ended()
            if now() > deadline:
                why = "the lock was not taken, because the session's heartbeats are not answered"
                raise Unavailable(why) from self.heartbeat_failure
            await asyncio.sleep(RETRY_PAUSE_S)

    def end(self) -> None:
        """Tells the holders and stops the heartbeats, so that the session expires."""
        self._may_close = False
        self._stop()

    def retire(self) -> None:
        """Ends an idle session at once, and closes it on the server in the background."""
        self._stop()
        self.spawn(self._send_close())

    async def close(self) -> None:
        """Ends the session, also on the server. If that fails, the session expires."""
        self._stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._send_close()

    def _stop(self) -> None:
        self.has_ended = True
        self.signal_doubt()
        for wait in self._waiting:
            wait.end(Outcome(error="NOSESSION"))

    async def _send_close(self) -> None:
        if self.id and self._may_close:
            with suppress(Exception):
                await self._requests.call(Request(["CO.CLOSE", self._key, self.id]), now() + 1)
            self._may_close = False

    async def _execute_numbered(self, key: Argument, clauses: Command, deadline: float) -> Any:
        async with self.number(deadline) as number:
            finished = self._numbers.finished
            request = Request(["CO.EXEC", key, "ONCE", self.id, number, "ACK", finished, "ANYSLOT", *clauses])
            reply = await self._requests.write(request, deadline)
            self._acknowledged = max(self._acknowledged, finished)
            return reply

    async def _open(self) -> None:
        try:
            self.id = await self._request_id()
        except Exception as error:
            self._failure = error
            self.end()
        else:
            self._config.on_open(self)

    async def _request_id(self) -> Any:
        ttl_ms = math.ceil(self.timing.ttl_s * 1000)
        host = os.fsencode(socket.gethostname())[:255]
        request = Request(["CO.OPEN", self._key, ttl_ms, "NOFLUSH", "HOST", host, "PID", os.getpid()])
        try:
            return await self._requests.call(request, self.timing.deadline())
        except Exception as error:
            if UNKNOWN_OPTION.match(str(error)):
                raise NotCarousel(NEEDS_CAROUSEL) from error
            raise

    @contextmanager
    def _in_use(self) -> Iterator[None]:
        user = object()
        self.add_user(user)
        try:
            yield
        finally:
            self.remove_user(user)

    def _check_not_ended(self) -> None:
        if self.has_ended:
            raise self._failure or SessionEnded("the session has ended")

    @contextmanager
    def _noticing_end(self) -> Iterator[None]:
        try:
            yield
        except SessionEnded:
            # The waits of a session that is being closed end like this too, and the server must still be told.
            if not self.has_ended:
                self.end()
            raise
