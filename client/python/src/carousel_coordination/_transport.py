"""Sends requests to the right node on the package's own connections, with timeouts and retries."""

import asyncio
import math
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import Any

from ._connection import Address, Connection
from ._errors import NEEDS_CAROUSEL, Closed, NotCarousel, OutcomeUnknown, SessionEnded, Unavailable
from ._health import GRACE_S, Health
from ._libraries import is_a
from ._topology import Topology
from ._wire import Argument, Command, code_of, slot_of

#: A blocked request is repeated this often. Otherwise a hung node would look like a lock that is still taken.
BLOCK_MS = 2000
REQUEST_TIMEOUT_S = 3.0
RETRY_PAUSE_S = 0.1
#: Per node, not counting the connections of blocked requests.
CONNECTIONS_MAX = 8
#: Per node. Further sessions wait outside the queue for connections. Otherwise a burst of calls would open all its
#: sessions before it used any, and their heartbeats would crowd out those of the held locks.
OPENINGS_MAX = 4
#: Per node. The reads of many watches leave the other connections to the application's calls.
BACKGROUND_MAX = 4
#: Each failing read of a watch adds this to the pause of all. Otherwise their retries would delay the heartbeats.
BACKGROUND_PAUSE_S = 0.0005
#: Per node. Otherwise the handshakes of many waiters that reconnect at once would delay the heartbeats.
HANDSHAKES_MAX = 4
REDIRECTIONS_MAX = 5
OUTAGE_CODES = {"BUSY", "CLUSTERDOWN", "IDONTKNOW", "MASTERDOWN", "NOQUORUM", "NOREPLICAS", "TRYAGAIN"}


def now() -> float:
    """Monotonic seconds. On Linux they include the time for which the machine was suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic()


def is_outage(error: Exception) -> bool:
    """Whether the same request may succeed later, or at another node."""
    if is_a(error, "ResponseError"):
        return code_of(error) in OUTAGE_CODES
    is_network = isinstance(error, OSError) or is_a(error, "ConnectionError", "TimeoutError")
    return is_network and not is_a(error, "AuthenticationError")


@asynccontextmanager
async def answer_within(timeout_s: float) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(timeout_s):
            yield
    except TimeoutError as error:
        raise TimeoutError(f"no answer within {timeout_s:g} s") from error


class Request:
    """A command that is safe to repeat. Its first argument is the key that routes it."""

    def __init__(self, command: Command, *, blocks: bool = False, is_background: bool = False) -> None:
        self.command = [*command, "BLOCK", BLOCK_MS] if blocks else command
        self.blocks = blocks
        #: Whether a watch or a waiter sends it. There may be thousands of those at once.
        self.is_background = is_background
        self.slot = slot_of(command[1])
        #: The attempts that were sent and not clearly refused. Each of them may have taken effect.
        self.attempts_in_doubt = 0


class Pool:
    """The connections to one node. Each carries one request or one pipeline at a time."""

    def __init__(self, topology: Topology, address: Address | None, timeout_s: float) -> None:
        self._connector = topology.connector
        self._address = address
        self._timeout_s = timeout_s
        self._idle: list[Connection] = []
        self._limit = asyncio.Semaphore(CONNECTIONS_MAX)
        self._openings = asyncio.Semaphore(OPENINGS_MAX)
        self._background = asyncio.Semaphore(BACKGROUND_MAX)
        self._handshakes = asyncio.Semaphore(HANDSHAKES_MAX)
        self._is_closed = False

    async def send(self, request: Request, is_asking: bool) -> Any:
        async with self._quota_of(request), nullcontext() if request.blocks else self._limit:
            replies: list[Any] = []
            async with self._connection(BLOCK_MS / 1000 if request.blocks else 0) as connection:
                if is_asking:
                    await connection.call(["ASKING"])
                request.attempts_in_doubt += 1
                try:
                    await connection.exchange([request.command], replies)
                except Exception as error:
                    if is_a(error, "AuthenticationError", "DataError"):
                        request.attempts_in_doubt -= 1
                    raise
                if isinstance(replies[0], Exception) and is_outage(replies[0]):
                    connection.note_failure()
        (reply,) = replies
        if isinstance(reply, Exception):
            if not is_outage(reply):
                request.attempts_in_doubt -= 1
            raise reply
        return reply

    async def pipeline(self, commands: Sequence[Command], replies: list[Any]) -> None:
        async with self._connection(0) as connection:
            await connection.exchange(commands, replies)
            if all(isinstance(reply, Exception) and is_outage(reply) for reply in replies):
                connection.note_failure()

    async def close(self) -> None:
        self._is_closed = True
        while self._idle:
            await self._idle.pop().close()

    def _quota_of(self, request: Request) -> AbstractAsyncContextManager[None]:
        if request.is_background:
            return self._background
        return self._openings if request.command[0] == "CO.OPEN" else nullcontext()

    @asynccontextmanager
    async def _connection(self, block_s: float) -> AsyncIterator[Connection]:
        """Lends an open connection for a limited time. It is used again only if the block has read all its replies."""
        connection = self._idle.pop() if self._idle else await self.connect()
        try:
            async with answer_within(self._timeout_s + block_s):
                yield connection
        except BaseException as error:
            if isinstance(error, Exception) and is_outage(error):
                connection.note_failure()
            await connection.close()
            raise
        if not self._is_closed and len(self._idle) < CONNECTIONS_MAX:
            self._idle.append(connection)
        else:
            await connection.close()

    async def connect(self) -> Connection:
        """A new connection, which the caller closes."""
        async with self._handshakes:
            if self._is_closed:
                raise ConnectionError("the node has failed another request")
            connection = self._connector.connection(self._address, self._timeout_s + BLOCK_MS / 1000)
            try:
                async with answer_within(self._timeout_s):
                    await connection.open()
            except BaseException:
                await connection.close()
                raise
            return connection


class Transport:
    def __init__(self, topology: Topology, timeout_s: float, health: Health) -> None:
        self.timeout_s = timeout_s
        self.health = health
        #: By slot: what redirections have taught. The other slots go to the default node.
        self.routes: dict[int, Address | None] = {}
        #: By slot: why the last attempt has failed, until one succeeds.
        self.outages: dict[int, Exception] = {}
        self._topology = topology
        self._pools: dict[Address | None, Pool] = {}
        self._default: Address | None = None
        self._failed: Address | None = None
        self._locating = asyncio.Lock()
        #: The key of the last request that was served.
        self._probe_key: Argument = "carousel-coordination"
        self._pausing_in_background = 0
        self._is_closed = False

    async def call(self, request: Request, deadline: float = math.inf) -> Any:
        """Repeats the request through outages. No attempt starts after the deadline."""
        try:
            return await self._repeat(request, deadline)
        finally:
            self.health.note_end(request)

    async def write(self, request: Request, deadline: float) -> Any:
        """As `call`, but every error other than `OutcomeUnknown` means that the request did nothing."""
        try:
            return await self.call(request, deadline)
        except Exception as error:
            if request.attempts_in_doubt:
                raise OutcomeUnknown(f"the commands ran once or not at all: {error}") from error
            raise

    async def pipeline(self, address: Address | None, commands: Sequence[Command], replies: list[Any]) -> None:
        """Sends the commands once. See `Connection.exchange`."""
        async with self._pool(address) as pool:
            await pool.pipeline(commands, replies)

    async def probe(self) -> None:
        """Sends a request that has no effect, so that `health` learns its outcome."""
        await self.call(Request(["EXISTS", self._probe_key]), now() + GRACE_S)

    @asynccontextmanager
    async def own_connection(self) -> AsyncIterator[Connection]:
        """A connection to the default node for the block alone. After an outage, the next one avoids that node."""
        async with self._pool(await self.default_node()) as pool:
            connection = await pool.connect()
            try:
                yield connection
            except Exception as error:
                if is_outage(error):
                    connection.note_failure()
                raise
            finally:
                await connection.close()

    async def default_node(self) -> Address | None:
        self.check_open()
        async with answer_within(self.timeout_s), self._locating:
            self._default = self._default or await self._topology.locate(self._failed, self.timeout_s)
            return self._default

    def target_of(self, redirection: Any) -> Address:
        return self._topology.translate(redirection.node_addr)

    def avoid(self, address: Address | None) -> None:
        """Makes the slots without a route look for another node."""
        self._default = None
        self._failed = address

    async def close(self) -> None:
        self._is_closed = True
        while self._pools:
            await self._pools.popitem()[1].close()

    def check_open(self) -> None:
        if self._is_closed:
            raise Closed("the coordinator is closed")

    async def _repeat(self, request: Request, deadline: float) -> Any:
        failure: Exception = TimeoutError()
        while now() < deadline:
            try:
                reply = await self._attempt(request)
                self.outages.pop(request.slot, None)
                self._probe_key = request.command[1]
                self.health.note_success(request)
                return reply
            except Exception as error:
                # Above `maxmemory`, a node refuses even the repeat of a request that it has accepted.
                is_repeat = request.blocks or request.attempts_in_doubt > 0
                if not (is_outage(error) or (is_repeat and code_of(error) == "OOM")):
                    if code_of(error) or isinstance(error, SessionEnded):
                        self.health.note_success(request)
                    raise
                failure = self.outages[request.slot] = error
                self.health.note_failure(request)
            await self._pause(request)
        raise Unavailable(f"no node served the request in time: {str(failure) or 'timed out'}") from failure

    async def _pause(self, request: Request) -> None:
        if not request.is_background:
            await asyncio.sleep(RETRY_PAUSE_S)
            return
        self._pausing_in_background += 1
        try:
            await asyncio.sleep(RETRY_PAUSE_S + self._pausing_in_background * BACKGROUND_PAUSE_S)
        finally:
            self._pausing_in_background -= 1

    async def _attempt(self, request: Request) -> Any:
        """Sends the request once, and follows its redirections."""
        address = self.routes.get(request.slot) or await self.default_node()
        code = ""
        for _ in range(REDIRECTIONS_MAX):
            try:
                async with self._pool(address) as pool:
                    return await pool.send(request, is_asking=code == "ASK")
            except Exception as error:
                code = code_of(error)
                if code == "NOSESSION":
                    raise SessionEnded("the session has ended") from error
                if str(error).startswith("unknown command 'CO."):
                    raise NotCarousel(NEEDS_CAROUSEL) from error
                if code not in ("MOVED", "ASK"):
                    raise
                address = self.target_of(error)
                if code == "MOVED":
                    self.routes[request.slot] = address
        raise ConnectionError("too many redirections")

    @asynccontextmanager
    async def _pool(self, address: Address | None) -> AsyncIterator[Pool]:
        """After an outage in the block, the node's connections and routes are dropped."""
        self.check_open()
        if address not in self._pools:
            self._pools[address] = Pool(self._topology, address, self.timeout_s)
        pool = self._pools[address]
        try:
            yield pool
        except Exception as error:
            if is_outage(error) and self._pools.get(address) is pool:
                self.routes = {slot: node for slot, node in self.routes.items() if node != address}
                self.avoid(address)
                await self._pools.pop(address).close()
            raise
