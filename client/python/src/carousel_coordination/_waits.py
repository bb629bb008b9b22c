"""Carries all watches and all waits for locks of a coordinator on one connection.

`CO.WAIT` starts a blocking command in the background, and `CO.POLL` collects the replies. One poll is always under way,
and the next request ends it. Any node takes any key. An outage wakes no caller: its wait is sent again from here.
"""

import asyncio
import math
import re
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import count, islice
from typing import Any

from ._connection import Connection
from ._errors import NEEDS_CAROUSEL, Compacted, NotCarousel, SessionEnded
from ._transport import BLOCK_MS, OUTAGE_CODES, RETRY_PAUSE_S, Request, Transport, answer_within, is_outage, now
from ._wire import Command, text

#: Waits per write. A longer write could block while the node is waiting for its own reply to be read.
BATCH_MAX = 256
#: The pause before a wait that has ended with an outage or `OOM` is sent again.
RESEND_PAUSE_S = 0.5
#: An outage of a wait may mean that the node is cut off. A connection older than this then moves to another node.
STAY_S = 5
#: The connection is closed after so long without a wait.
LINGER_S = 30
#: After the user was denied the shared connection, each wait takes a connection for so long.
FALLBACK_S = 30
#: The refusal of a user who may not run these commands.
DENIED = re.compile(r"no permissions .*'co\.(wait|poll|cancel)'")
#: The refusal of a server before 0.6.0.
UNKNOWN_COMMAND = "unknown command"
#: The errors of a single wait that count as an outage.
WAIT_OUTAGE_CODES = {*OUTAGE_CODES, "LOADING"}


@dataclass(frozen=True)
class Outcome:
    reply: Any = None
    #: The text of an error, with its code.
    error: str | None = None


@dataclass(eq=False)
class Wait:
    id: int
    command: Command
    block_ms: int
    outcome: asyncio.Future[Outcome]

    def end(self, outcome: Outcome) -> None:
        if not self.outcome.done():
            self.outcome.set_result(outcome)


def ends_all_waits(error: Exception) -> bool:
    """Whether the refusal of one wait holds for the whole connection."""
    return is_outage(error) or bool(DENIED.search(str(error))) or str(error).startswith(UNKNOWN_COMMAND)


class Waits:
    def __init__(self, requests: Transport) -> None:
        #: Why the waits in doubt have failed, while there are any.
        self.failure: Exception | None = None
        self._requests = requests
        self._ids = count()
        self._waits: dict[int, Wait] = {}
        self._unsent: dict[int, Wait] = {}
        self._cancelled: list[int] = []
        #: The waits that have met an outage. They are sent again without blocking, so that a reply proves its end.
        self._in_doubt: set[int] = set()
        self._has_work: asyncio.Future[None] | None = None
        self._serving: asyncio.Task[None] | None = None
        self._last_use = 0.0
        self._fallback_end = -math.inf

    @property
    def is_shared(self) -> bool:
        """False while each wait takes a connection."""
        return now() >= self._fallback_end

    async def call(
        self, command: Command, *, condition: Command = (), block_ms: int = 0, group: set[Wait] | None = None
    ) -> Any:
        """Runs a `CO.WATCH` or `CO.LOCK` through outages. It may return at any time, as if its time were over.

        Args:
            command: The command, without `BLOCK`.
            condition: Further options, which are left out unless `is_shared`.
            block_ms: The longest wait, or 0.
            group: Has the wait while it lasts, so that the caller can end it.
        """
        self._requests.check_open()
        if self.is_shared:
            outcome = await self._wait([*command, *condition], block_ms, set() if group is None else group)
            if outcome.error is None:
                return outcome.reply
            if outcome.error.startswith("COMPACTED"):
                raise Compacted(outcome.error)
            if outcome.error.startswith("NOSESSION"):
                raise SessionEnded("the session has ended")
            if outcome.error.startswith(UNKNOWN_COMMAND):
                raise NotCarousel(NEEDS_CAROUSEL)
        if not self.is_shared:
            return await self._requests.call(Request(command, blocks=True))
        # An ordinary request raises the refusal as the library's own error.
        reply = await self._requests.call(Request([*command, *condition, "BLOCK", 1], is_background=True))
        await asyncio.sleep(RETRY_PAUSE_S)
        return reply

    async def close(self) -> None:
        """To be called after the transport is closed, which then gives each caller its error."""
        self._end_all("the coordinator is closed")
        if self._serving:
            self._serving.cancel()
            await asyncio.wait([self._serving])

    async def _wait(self, command: Command, block_ms: int, group: set[Wait]) -> Outcome:
        wait = Wait(next(self._ids), command, block_ms, asyncio.get_running_loop().create_future())
        self._waits[wait.id] = wait
        self._queue(wait)
        if not self._serving or self._serving.done():
            self._serving = asyncio.create_task(self._serve())
        group.add(wait)
        try:
            return await wait.outcome
        finally:
            group.discard(wait)
            self._withdraw(wait)

    def _queue(self, wait: Wait) -> None:
        if wait.id in self._waits:
            self._unsent[wait.id] = wait
            self._wake()

    def _withdraw(self, wait: Wait) -> None:
        """The node still has a wait that was sent and not answered."""
        self._last_use = now()
        was_unanswered = self._waits.pop(wait.id, None)
        was_unsent = self._unsent.pop(wait.id, None)
        if was_unanswered and not was_unsent:
            self._cancelled.append(wait.id)
            self._wake()
        self._in_doubt.discard(wait.id)
        if self.failure and not self._in_doubt:
            self.failure = None
            self._requests.health.note_end(self)

    def _wake(self) -> None:
        if self._has_work and not self._has_work.done():
            self._has_work.set_result(None)

    def _end_all(self, error: str) -> None:
        for wait in self._waits.values():
            wait.end(Outcome(error=error))
        self._waits.clear()
        self._unsent.clear()

    def _note_outage(self, ids: Iterable[int], failure: Exception) -> None:
        self._in_doubt.update(ids)
        if self._in_doubt:
            self.failure = failure
            self._requests.health.note_failure(self)

    async def _serve(self) -> None:
        while self._waits:
            try:
                async with self._requests.own_connection() as connection:
                    await self._poll(connection)
            except Exception as error:
                if is_outage(error):
                    self._note_outage(self._waits, error)
                    await asyncio.sleep(RETRY_PAUSE_S)
                    continue
                if DENIED.search(str(error)):
                    self._fallback_end = now() + FALLBACK_S
                self._end_all(str(error))

    async def _poll(self, connection: Connection) -> None:
        """Sends all waits on a new connection, and serves them until none is left."""
        self._unsent = dict(self._waits)
        self._cancelled.clear()
        may_move_at = now() + STAY_S
        is_polling = False
        while self._waits or now() < self._last_use + LINGER_S:
            await self._send_changes(connection, is_polling, may_move_at)
            is_polling = True
            if self._unsent or self._cancelled:
                continue
            self._has_work = asyncio.get_running_loop().create_future()
            replies: list[Any] = []
            async with answer_within(self._requests.timeout_s + BLOCK_MS / 1000):
                if await connection.wait_for_reply(unless=self._has_work):
                    await connection.exchange([], replies, count=1)
            if replies:
                is_polling = False
                self._handle_poll(replies[0], may_move_at)
                # The callers that were answered add their next waits, which then go with the next poll.
                await asyncio.sleep(0)

    async def _send_changes(self, connection: Connection, is_polling: bool, may_move_at: float) -> None:
        """Sends cancellations, new waits and the next poll. Reads all replies before that poll's."""
        batch = list(islice(self._unsent.values(), BATCH_MAX))
        commands: list[Command] = []
        for wait in batch:
            del self._unsent[wait.id]
            block_ms = 1 if wait.id in self._in_doubt else wait.block_ms
            commands.append(["CO.WAIT", wait.id, *wait.command, "BLOCK", block_ms])
        if self._cancelled:
            commands.append(["CO.CANCEL", *self._cancelled])
            self._cancelled.clear()
        replies: list[Any] = []
        async with answer_within(self._requests.timeout_s):
            poll: Command = ["CO.POLL", "BLOCK", BLOCK_MS]
            await connection.exchange([*commands, poll], replies, count=len(commands) + is_polling)
        if is_polling:
            self._handle_poll(replies.pop(0), may_move_at)
        for reply in replies:
            if isinstance(reply, Exception) and ends_all_waits(reply):
                raise reply
        for wait, reply in zip(batch, replies, strict=False):
            if isinstance(reply, Exception) and not wait.outcome.done():
                wait.outcome.set_exception(reply)

    def _handle_poll(self, results: Any, may_move_at: float) -> None:
        if isinstance(results, Exception):
            raise results
        outage = None
        for wait_id, reply, raw_error, *_ in results:
            wait = self._waits.get(wait_id)
            if wait is None:
                continue
            error = None if raw_error is None else text(raw_error)
            code = error and error.partition(" ")[0]
            if code in WAIT_OUTAGE_CODES:
                outage = ConnectionError(error)
                self._note_outage([wait_id], outage)
                self._resend_later(wait)
            elif code == "OOM":
                # Above `maxmemory`, a node refuses even the repeat of a lock request that it has accepted.
                self._note_answer(wait)
                self._resend_later(wait)
            else:
                self._finish(wait, Outcome(reply, error))
        if outage and now() >= may_move_at:
            raise outage

    def _resend_later(self, wait: Wait) -> None:
        asyncio.get_running_loop().call_later(RESEND_PAUSE_S, self._queue, wait)

    def _finish(self, wait: Wait, outcome: Outcome) -> None:
        del self._waits[wait.id]
        self._unsent.pop(wait.id, None)
        wait.end(outcome)
        self._note_answer(wait)

    def _note_answer(self, wait: Wait) -> None:
        self._in_doubt.discard(wait.id)
        if not self._in_doubt:
            self.failure = None
            self._requests.health.note_success(self)
