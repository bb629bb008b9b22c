"""One interface for redis-py's blocking and asyncio connections."""

import asyncio
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any

import redis.asyncio.connection

from ._wire import Command

Address = tuple[str, int]

#: Prefixes of the options that tie a connection to the user's pool, or make it repeat requests by itself.
POOL_OPTIONS = ("cache", "connection_pool", "health_check", "maint", "orig_", "oss_cluster", "retry")
#: Ends the thread of an abandoned call. The timeout of every request is shorter.
SOCKET_TIMEOUT_S = 10


class AsyncConnection:
    def __init__(self, inner: redis.asyncio.connection.AbstractConnection) -> None:
        self._inner = inner

    async def open(self) -> None:
        await self._inner.connect()  # type: ignore[no-untyped-call]

    async def call(self, command: Command) -> Any:
        await self._inner.send_command(*command)
        return await self._inner.read_response()

    async def close(self) -> None:
        await self._inner.disconnect(nowait=True)


class BlockingConnection:
    """Runs each step in a thread, so that a step that hangs can be abandoned."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner
        self._busy = threading.Lock()

    async def open(self) -> None:
        await asyncio.wrap_future(self._start(self._inner.connect))

    async def call(self, command: Command) -> Any:
        def exchange() -> Any:
            self._inner.send_command(*command)
            return self._inner.read_response()

        return await asyncio.wrap_future(self._start(exchange))

    async def close(self) -> None:
        self._start(self._inner.disconnect)

    def _start(self, step: Callable[[], Any]) -> Future[Any]:
        result: Future[Any] = Future()

        def run() -> None:
            with self._busy:
                if result.set_running_or_notify_cancel():
                    try:
                        result.set_result(step())
                    except Exception as error:
                        result.set_exception(error)

        # An executor would refuse work once the main thread has ended, while other threads may still hold locks.
        threading.Thread(target=run, name="carousel-request", daemon=True).start()
        return result


Connection = AsyncConnection | BlockingConnection


def new_connection(kind: type, options: Mapping[str, Any], address: Address | None = None) -> Connection:
    """A connection with the user's credentials, database and TLS settings. It is not open yet."""
    own = {name: value for name, value in options.items() if not name.startswith(POOL_OPTIONS)}
    if address:
        own["host"], own["port"] = address
    if issubclass(kind, redis.asyncio.connection.AbstractConnection):
        own.update(socket_timeout=None, socket_connect_timeout=None)
        return AsyncConnection(kind(**own))
    own.update(socket_timeout=SOCKET_TIMEOUT_S, socket_connect_timeout=SOCKET_TIMEOUT_S)
    return BlockingConnection(kind(**own))
