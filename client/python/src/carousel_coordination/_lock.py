"""One entry in a lock's queue, from the request to the release."""

import asyncio
from contextlib import ExitStack, suppress
from typing import Any

from ._errors import LockLost, LockTimeout, SessionEnded
from ._session import Session
from ._transport import REQUEST_TIMEOUT_S, Request
from ._wire import Command, Key, batch_clauses, batch_replies


class Lock:
    """A lock that was granted. Once lost or released, it is never held again."""

    #: The fencing token. It is higher than that of every earlier exclusive holder.
    token: int

    def __init__(self, session: Session, name: Key) -> None:
        self.name = name
        self._session = session
        self._lost = asyncio.Event()
        #: The request number, while the server may have an entry for it.
        self._number: int | None = None
        self._was_accepted = False
        self._was_broken = False
        self._session_use = ExitStack()

    @property
    def held(self) -> bool:
        """Whether the lock can be relied on. This reads the clock, so it is right just after a pause too."""
        return self._session.is_live and not self._lost.is_set()

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock may be lost, or is released. Returns `False` if it is held after `timeout` seconds."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._lost.wait()
        return not self.held

    async def execute(self, *commands: Command) -> list[Any]:
        """A fenced write: as `Coordinator.once`, but raises `LockLost` unless the server finds the lock held."""
        clauses: Command = ["IF", self.name, "HELD", self.token, *batch_clauses(commands)]
        if self.held:
            with suppress(SessionEnded):
                reply = await self._session.execute(self.name, clauses, self._session.timing.deadline())
                if reply[0]:
                    return batch_replies(reply[2])
        self._lost.set()
        raise LockLost(f"the lock {self.name!r} is no longer held; nothing was written")

    async def _acquire(self, options: Command, waits: bool) -> None:
        session = self._session
        deadline = session.timing.deadline()
        self._session_use.enter_context(session.in_use())
        try:
            # The server finds an entry also after its number is acknowledged, so the number need not last for the wait.
            async with session.number(deadline) as self._number:
                command: Command = ["CO.LOCK", self.name, session.id, self._number, *options]
                token = await session.call(Request([*command, "QUEUE"] if waits else command), deadline)
            self._was_accepted = True
            while token == 0:
                token = await session.call(Request(command, blocks=True))
            if token is None:
                self._number = None
                raise LockTimeout(f"the lock {self.name!r} is taken")
            # The grant may have been delayed until the session's time was up.
            await session.wait_live()
        except BaseException:
            session.spawn(self._unlock())
            raise
        self.token = token
        session.add_holder(self._lost)

    async def _release(self) -> bool:
        """Returns whether the lock was held until now. In an outage, the release goes on in the background."""
        was_held = self.held
        self._lost.set()
        self._session.holders.discard(self._lost)
        unlocking = self._session.spawn(self._unlock())
        if was_held:
            await asyncio.wait([unlocking], timeout=REQUEST_TIMEOUT_S)
        return was_held and not self._was_broken

    async def _unlock(self) -> None:
        """An unlock that overtakes its lock request uses up the number, so the order of the two does not matter."""
        with self._session_use:
            if self._number is None or self._session.has_ended:
                return
            try:
                await self._session.call(Request(["CO.UNLOCK", self.name, self._session.id, self._number]))
            except SessionEnded:
                self._was_broken = True
            except Exception:
                # A live session would keep the entry for ever.
                if self._was_accepted:
                    self._session.end()
