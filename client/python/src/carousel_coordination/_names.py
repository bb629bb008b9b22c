"""Looks up host names for asyncio connections. The loop would do that in the thread pool of `asyncio.to_thread`."""

import asyncio
import ipaddress
import socket
from contextlib import suppress

from ._threads import settle, start_thread

#: After so long without an answer, the addresses of the last look-up are used.
PATIENCE_S = 0.2


class Host:
    def __init__(self, name: str) -> None:
        self._name = name
        self._addresses: list[str] = []
        self._looking_up: asyncio.Future[list[str]] | None = None

    async def addresses(self) -> list[str]:
        """The addresses in the order in which to try them."""
        with suppress(ValueError):
            ipaddress.ip_address(self._name)
            return [self._name]
        looking_up = self._looking_up or self._start()
        await asyncio.wait([looking_up], timeout=PATIENCE_S if self._addresses else None)
        return list(self._addresses or looking_up.result())

    def put_last(self, address: str) -> None:
        """Makes the next connection try the other addresses first."""
        self._addresses.sort(key=lambda other: other == address)

    def _start(self) -> asyncio.Future[list[str]]:
        future: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()
        future.add_done_callback(self._finish)
        start_thread(lambda: settle(future, self._look_up))
        self._looking_up = future
        return future

    def _look_up(self) -> list[str]:
        found = socket.getaddrinfo(self._name, None, type=socket.SOCK_STREAM)
        return list(dict.fromkeys(str(address[0]) for *_, address in found))

    def _finish(self, future: asyncio.Future[list[str]]) -> None:
        self._looking_up = None
        if not future.exception() and set(future.result()) != set(self._addresses):
            self._addresses = future.result()
