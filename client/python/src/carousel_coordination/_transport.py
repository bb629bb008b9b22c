"""Sends requests to the right node on the package's own connections, with timeouts and retries."""

import asyncio
import math
import time
from contextlib import nullcontext
from typing import Any

from redis import exceptions

from ._connection import Address, Connection
from ._errors import Closed, NotCarousel, OutcomeUnknown, SessionEnded, Unavailable
from ._topology import Topology
from ._wire import Command, code_of, slot_of

#: A blocked request is repeated this often. Otherwise a hung node would look like a lock that is still taken.
BLOCK_MS = 2000
REQUEST_TIMEOUT_S = 3.0
RETRY_PAUSE_S = 0.1
#: Per node, not counting the connections of blocked requests.
CONNECTIONS_MAX = 8
#: Per node. Further sessions wait outside the queue for connections. Otherwise a burst of calls would open all its
#: sessions before it used any, and their heartbeats would crowd out those of the held locks.
OPENINGS_MAX = 4
REDIRECTIONS_MAX = 5
OUTAGE_CODES = {"BUSY", "CLUSTERDOWN", "IDONTKNOW", "MASTERDOWN", "NOQUORUM", "NOREPLICAS", "TRYAGAIN"}


def now() -> float:
    """Monotonic seconds. On Linux they include the time for which the machine was suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


def is_outage(error: Exception) -> bool:
    """Whether the same request may succeed later, or at another node."""
    if isinstance(error, exceptions.ResponseError):
        return code_of(error) in OUTAGE_CODES
    is_network = isinstance(error, OSError | exceptions.ConnectionError | exceptions.TimeoutError)
    return is_network and not isinstance(error, exceptions.AuthenticationError)


class Request:
    """A command that is safe to repeat. Its first argument is the key that routes it."""

    def __init__(self, command: Command, *, blocks: bool = False) -> None:
        self.command = [*command, "BLOCK", BLOCK_MS] if blocks else command
        self.blocks = blocks
        #: The attempts that were sent and not clearly refused. Each of them may have taken effect.
        self.attempts_in_doubt = 0


class Pool:
    """The connections to one node. Each carries one request at a time."""

    def __init__(self, topology: Topology, address: Address | None, timeout_s: float) -> None:
        self._topology = topology
        self._address = address
        self._timeout_s = timeout_s
        self._idle: list[Connection] = []
        self._limit = asyncio.Semaphore(CONNECTIONS_MAX)
        self._openings = asyncio.Semaphore(OPENINGS_MAX)
        self._is_closed = False

    async def send(self, request: Request, is_asking: bool) -> Any:
        async with (
            self._openings if request.command[0] == "CO.OPEN" else nullcontext(),
            nullcontext() if request.blocks else self._limit,
        ):
            if self._is_closed:
                raise ConnectionError("the node has failed another request")
            is_new = not self._idle
            connection = self._topology.connection(self._address) if is_new else self._idle.pop()
            is_reusable = False
            try:
                async with asyncio.timeout(self._timeout_s + (BLOCK_MS / 1000 if request.blocks else 0)):
                    if is_new:
                        await connection.open()
                    if is_asking:
                        await connection.call(["ASKING"])
                    request.attempts_in_doubt += 1
                    try:
                        reply = await connection.call(request.command)
                    except (exceptions.ResponseError, exceptions.AuthenticationError, exceptions.DataError) as error:
                        if not is_outage(error):
                            request.attempts_in_doubt -= 1
                        is_reusable = True
                        raise
                is_reusable = True
                return reply
            finally:
                if is_reusable and not self._is_closed and len(self._idle) < CONNECTIONS_MAX:
                    self._idle.append(connection)
                else:
                    await connection.close()

    async def close(self) -> None:
        self._is_closed = True
        while self._idle:
            await self._idle.pop().close()


class Transport:
    def __init__(self, topology: Topology, timeout_s: float) -> None:
        self._topology = topology
        self._timeout_s = timeout_s
        self._pools: dict[Address | None, Pool] = {}
        #: What redirections have taught. The other slots go to the default node.
        self._routes: dict[int, Address] = {}
        self._default: Address | None = None
        self._failed: Address | None = None
        self._locating = asyncio.Lock()
        self._is_closed = False

    async def call(self, request: Request, deadline: float = math.inf) -> Any:
        """Repeats the request through outages. No attempt starts after the deadline."""
        failure: Exception = TimeoutError()
        while now() < deadline:
            try:
                return await self.attempt(request)
            except Exception as error:
                # Above `maxmemory`, a node refuses even the repeat of a request that it has accepted.
                is_repeat = request.blocks or request.attempts_in_doubt > 0
                if not (is_outage(error) or (is_repeat and code_of(error) == "OOM")):
                    raise
                failure = error
            await asyncio.sleep(RETRY_PAUSE_S)
        raise Unavailable(f"no node served the request in time: {str(failure) or 'timed out'}") from failure

    async def write(self, request: Request, deadline: float) -> Any:
        """As `call`, but every error other than `OutcomeUnknown` means that the request did nothing."""
        try:
            return await self.call(request, deadline)
        except Exception as error:
            if request.attempts_in_doubt:
                raise OutcomeUnknown(f"the commands ran once or not at all: {error}") from error
            raise

    async def attempt(self, request: Request) -> Any:
        """Sends the request once, and follows its redirections."""
        slot = slot_of(request.command[1])
        address = self._routes.get(slot) or await self._default_node()
        is_asking = False
        for _ in range(REDIRECTIONS_MAX):
            try:
                return await self._send(address, request, is_asking)
            except exceptions.AskError as redirection:
                address = self._topology.translate(redirection.node_addr)
                is_asking = not isinstance(redirection, exceptions.MovedError)
                if not is_asking:
                    self._routes[slot] = address
            except exceptions.ResponseError as error:
                if code_of(error) == "NOSESSION":
                    raise SessionEnded("the session has ended") from error
                if str(error).startswith("unknown command 'CO."):
                    raise NotCarousel("this package needs Carousel: the server has no CO.* commands") from error
                raise
        raise ConnectionError("too many redirections")

    async def close(self) -> None:
        self._is_closed = True
        while self._pools:
            await self._pools.popitem()[1].close()

    def _check_open(self) -> None:
        if self._is_closed:
            raise Closed("the coordinator is closed")

    async def _default_node(self) -> Address | None:
        self._check_open()
        async with asyncio.timeout(self._timeout_s), self._locating:
            self._default = self._default or await self._topology.locate(self._failed)
            return self._default

    async def _send(self, address: Address | None, request: Request, is_asking: bool) -> Any:
        self._check_open()
        if address not in self._pools:
            self._pools[address] = Pool(self._topology, address, self._timeout_s)
        pool = self._pools[address]
        try:
            return await pool.send(request, is_asking)
        except Exception as error:
            if is_outage(error) and self._pools.get(address) is pool:
                self._routes = {slot: node for slot, node in self._routes.items() if node != address}
                self._default = None
                self._failed = address
                await self._pools.pop(address).close()
            raise
