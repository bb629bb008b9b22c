"""One interface for the libraries' blocking and asyncio connections."""

import asyncio
import queue
import time
import weakref
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from ._libraries import is_a, is_for_asyncio
from ._names import Host
from ._threads import settle, start_thread
from ._wire import Command

Address = tuple[str, int]

#: Prefixes of the options that tie a connection to the user's pool, or make it repeat requests by itself.
POOL_OPTIONS = ("cache", "connection_pool", "health_check", "maint", "orig_", "oss_cluster", "retry")
#: New connections share a TLS context for so long. Building one blocks the loop, but renewed files must be read.
TLS_CONTEXT_S = 5


class Connection:
    async def open(self) -> None:
        raise NotImplementedError

    async def exchange(self, commands: Sequence[Command], replies: list[Any]) -> None:
        """Sends the commands at once. Appends each reply as it arrives, and an error reply as an exception."""
        raise NotImplementedError

    async def close(self) -> None:
        raise NotImplementedError

    async def call(self, command: Command) -> Any:
        replies: list[Any] = []
        await self.exchange([command], replies)
        if isinstance(replies[0], Exception):
            raise replies[0]
        return replies[0]


class AsyncConnection(Connection):
    def __init__(self, inner: Any, host: Host | None) -> None:
        self._inner = inner
        self._host = host

    async def open(self) -> None:
        if not self._host:
            await self._inner.connect()
            return
        # All versions of both libraries pass the result of this method to `asyncio.open_connection`.
        arguments = dict(self._inner._connection_arguments())
        if arguments.get("ssl"):
            arguments.setdefault("server_hostname", arguments["host"])
        self._inner._connection_arguments = lambda: arguments
        addresses = await self._host.addresses()
        for address in addresses:
            arguments["host"] = address
            try:
                await self._inner.connect()
                return
            except BaseException as error:
                self._host.put_last(address)
                if address == addresses[-1] or not is_a(error, "ConnectionError") or is_a(error, "AuthenticationError"):
                    raise

    async def exchange(self, commands: Sequence[Command], replies: list[Any]) -> None:
        await self._inner.send_packed_command(self._inner.pack_commands(map(tuple, commands)))
        for _ in commands:
            try:
                replies.append(await self._inner.read_response())
            except Exception as error:
                if not is_a(error, "ResponseError"):
                    raise
                replies.append(error)

    async def close(self) -> None:
        await self._inner.disconnect(nowait=True)


Steps = queue.SimpleQueue[Callable[[], None] | None]


def serve_connection(inner: Any, steps: Steps) -> None:
    while step := steps.get():
        step()
        del step
    with suppress(Exception):
        inner.disconnect()


class BlockingConnection(Connection):
    """Has a thread for its steps, so that a step that hangs can be abandoned."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner
        self._steps: Steps = queue.SimpleQueue()
        self._stop = weakref.finalize(self, self._steps.put, None)
        self._stop.atexit = False

    async def open(self) -> None:
        try:
            start_thread(partial(serve_connection, self._inner, self._steps))
        except RuntimeError as error:
            raise ConnectionError(f"a new connection needs a thread: {error}") from error
        await self._run(self._inner.connect)

    async def exchange(self, commands: Sequence[Command], replies: list[Any]) -> None:
        def send_and_read() -> None:
            self._inner.send_packed_command(self._inner.pack_commands(map(tuple, commands)))
            for _ in commands:
                try:
                    replies.append(self._inner.read_response())
                except Exception as error:
                    if not is_a(error, "ResponseError"):
                        raise
                    replies.append(error)

        await self._run(send_and_read)

    async def close(self) -> None:
        self._steps.put(None)
        self._stop.detach()

    async def _run(self, step: Callable[[], None]) -> None:
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._steps.put(partial(settle, done, step))
        await done


class Connector:
    """Makes connections with the credentials, database and TLS settings of one of the user's pools."""

    def __init__(self, kind: type, options: Mapping[str, Any]) -> None:
        self._kind = kind
        self._options = options
        self._hosts: dict[str, Host] = {}
        self._tls_context: Any = None
        self._tls_context_expiry = 0.0

    def connection(self, address: Address | None, timeout_s: float) -> Connection:
        """It is not open yet. The caller gives up every step within `timeout_s`."""
        own = {name: value for name, value in self._options.items() if not name.startswith(POOL_OPTIONS)}
        if address:
            own["host"], own["port"] = address
        if not is_for_asyncio(self._kind):
            # This ends the thread of an abandoned step.
            own.update(socket_timeout=timeout_s + 1, socket_connect_timeout=timeout_s + 1)
            return BlockingConnection(self._kind(**own))
        own.update(socket_timeout=None, socket_connect_timeout=None)
        inner = self._kind(**own)
        if hasattr(inner, "ssl_context"):
            if time.monotonic() >= self._tls_context_expiry:
                self._tls_context = inner.ssl_context
                self._tls_context_expiry = time.monotonic() + TLS_CONTEXT_S
            inner.ssl_context = self._tls_context
        is_tcp = hasattr(inner, "_connection_arguments")
        return AsyncConnection(inner, self._hosts.setdefault(inner.host, Host(inner.host)) if is_tcp else None)
