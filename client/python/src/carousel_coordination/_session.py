"""The server-side session of one slot: its heartbeats, its deadline and its request numbers."""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from redis import ResponseError

from ._errors import SessionEnded, Unavailable
from ._transport import RETRY_PAUSE_S, Request, Transport, is_outage, now
from ._wire import Argument, Command

#: How far a request number may be above the finished ones. The server stores the replies in between.
WINDOW = 32
#: Lock requests carry no acknowledgement, so every this many numbers a ping does. The server's limit is 1,024.
UNACKNOWLEDGED_MAX = 512
#: Timers stand still while the machine is suspended, so the clock is read at least this often.
CLOCK_CHECK_S = 0.25

log = logging.getLogger("carousel_coordination")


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
    """Opens itself, and stays open until it has had no user between two heartbeats."""

    def __init__(self, key: Argument, timing: Timing, requests: Transport, heartbeats: Transport) -> None:
        self.id: str | bytes = ""
        self.timing = timing
        self.has_ended = False
        #: One event per held lock. All are set when the session is in doubt.
        self.holders: set[asyncio.Event] = set()
        self._key = key
        self._requests = requests
        self._heartbeats = heartbeats
        self._numbers = RequestNumbers()
        self._acknowledged = 0
        #: When the last answered heartbeat was sent.
        self._renewed = now()
        self._users = 0
        self._was_used = True
        self._failure: Exception | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._clock: asyncio.Task[None] | None = None
        self._opening = self.spawn(self._open())

    @property
    def is_live(self) -> bool:
        """Whether the server will keep the session for at least the margin."""
        return not self.has_ended and self._time_left() > 0

    @contextmanager
    def in_use(self) -> Iterator[None]:
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            self._was_used = True

    def add_holder(self, lost: asyncio.Event) -> None:
        """The clock is watched only while there are holders, because a process may have thousands of sessions."""
        self.holders.add(lost)
        if self._clock is None or self._clock.done():
            self._clock = self.spawn(self._watch_clock())

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs `work` in the background, at most until the session is closed."""
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    @asynccontextmanager
    async def number(self, deadline: float) -> AsyncIterator[int]:
        """Waits until the session is open, and gives a request number. The number is finished after the block."""
        await asyncio.wait([self._opening])
        self._check_not_ended()
        number = await self._numbers.take()
        try:
            if number > self._acknowledged + UNACKNOWLEDGED_MAX:
                finished = self._numbers.finished
                await self.call(self._ping(), deadline)
                self._acknowledged = max(self._acknowledged, finished)
            yield number
        finally:
            self._numbers.finish(number)

    async def call(self, request: Request, deadline: float = math.inf) -> Any:
        with self._noticing_end():
            return await self._requests.call(request, deadline)

    async def execute(self, key: Argument, clauses: Command, deadline: float) -> Any:
        """Runs a `CO.EXEC` exactly once."""
        with self.in_use(), self._noticing_end():
            while True:
                try:
                    return await self._execute_numbered(key, clauses, deadline)
                except ResponseError as error:
                    # The large replies of other callers fill the session. Only a later number can acknowledge them.
                    if not str(error).startswith("LIMIT the session remembers"):
                        raise
                await asyncio.sleep(RETRY_PAUSE_S)

    async def wait_live(self) -> None:
        deadline = self.timing.deadline()
        while not self.is_live:
            self._check_not_ended()
            if now() > deadline:
                raise Unavailable("the lock was not taken, because the session's heartbeats are not answered")
            await asyncio.sleep(RETRY_PAUSE_S)

    def end(self) -> None:
        """Tells the holders and stops the heartbeats, so that the session expires."""
        self.has_ended = True
        self._signal_doubt()

    async def close(self) -> None:
        """Ends the session, also on the server. If that fails, the session expires."""
        was_open = self.id and not self.has_ended
        self.end()
        others = [task for task in self._tasks if task is not asyncio.current_task()]
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)
        if was_open:
            with suppress(Exception):
                await self._requests.call(Request(["CO.CLOSE", self._key, self.id]), now() + 1)

    async def _execute_numbered(self, key: Argument, clauses: Command, deadline: float) -> Any:
        async with self.number(deadline) as number:
            finished = self._numbers.finished
            request = Request(["CO.EXEC", key, "ONCE", self.id, number, "ACK", finished, "ANYSLOT", *clauses])
            reply = await self._requests.write(request, deadline)
            self._acknowledged = max(self._acknowledged, finished)
            return reply

    async def _open(self) -> None:
        command: Command = ["CO.OPEN", self._key, math.ceil(self.timing.ttl_s * 1000)]
        deadline = self.timing.deadline()
        try:
            try:
                self.id = await self.call(Request([*command, "NOFLUSH"]), deadline)
            except ResponseError as error:
                # A cluster refuses the option while it has a node of version 0.3.0.
                if "NOFLUSH" not in str(error) and "wrong number of arguments" not in str(error):
                    raise
                self.id = await self.call(Request(command), deadline)
        except Exception as error:
            self._failure = error
            self.end()
        else:
            self.spawn(self._send_heartbeats())

    async def _send_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(max(self._renewed + self.timing.ttl_s / 3 - now(), RETRY_PAUSE_S))
            if self.has_ended or not (self._users or self._was_used):
                break
            self._was_used = False
            sent = now()
            try:
                await self._heartbeats.attempt(self._ping())
            except SessionEnded:
                self.end()
            except Exception as error:
                log.log(logging.DEBUG if is_outage(error) else logging.WARNING, "a heartbeat failed: %s", error)
            else:
                # A late answer must not revive a lock that its holder may have seen as lost.
                self._signal_doubt()
                self._renewed = sent
        await self.close()

    async def _watch_clock(self) -> None:
        """A task of its own, so that a heartbeat that hangs does not delay the signal."""
        while self.holders:
            left = self._time_left()
            self._signal_doubt()
            await asyncio.sleep(left if 0 < left < CLOCK_CHECK_S else CLOCK_CHECK_S)

    def _ping(self) -> Request:
        return Request(["CO.PING", self._key, self.id, "ACK", self._numbers.finished])

    def _time_left(self) -> float:
        return self._renewed + self.timing.ttl_s - self.timing.margin_s - now()

    def _signal_doubt(self) -> None:
        if not self.is_live:
            while self.holders:
                self.holders.pop().set()

    def _check_not_ended(self) -> None:
        if self.has_ended:
            raise self._failure or SessionEnded("the session has ended")

    @contextmanager
    def _noticing_end(self) -> Iterator[None]:
        try:
            yield
        except SessionEnded:
            self.end()
            raise
