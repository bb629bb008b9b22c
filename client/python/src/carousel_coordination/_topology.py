"""Reads from the user's client where the nodes are, and how to connect to them."""

import asyncio
import random
from typing import Any

from ._connection import Address, Connector
from ._libraries import is_a, is_for_asyncio
from ._wire import text


def connector_of(pool: Any) -> Connector:
    # A Sentinel pool's own kind of connection would ask the Sentinels by itself, with the user's timeouts.
    kind = next(kind for kind in pool.connection_class.__mro__ if not hasattr(kind, "connect_to"))
    return Connector(kind, pool.connection_kwargs)


class Topology:
    """A client with one address, and the base of the other kinds. The address `None` is the client's own."""

    def __init__(self, pool: Any) -> None:
        self.connector = connector_of(pool)

    async def locate(self, failed: Address | None, timeout_s: float) -> Address | None:
        """A node that serves or redirects requests. `failed` is the last node that did neither."""
        return None

    def translate(self, announced: Address) -> Address:
        """The address at which this process reaches the target of a redirection."""
        return announced


class SentinelTopology(Topology):
    def __init__(self, pool: Any) -> None:
        super().__init__(pool)
        self._manager = pool.sentinel_manager
        self._name: str = pool.service_name
        self._sentinels = [connector_of(each.connection_pool) for each in self._manager.sentinels]

    async def locate(self, failed: Address | None, timeout_s: float) -> Address:
        # All are asked at once, because a hung node's Sentinel hangs too.
        questions = [asyncio.create_task(self._ask(sentinel, timeout_s)) for sentinel in self._sentinels]
        failure: Exception = ConnectionError("the client has no Sentinels")
        try:
            for answer in asyncio.as_completed(questions):
                try:
                    return await answer
                except Exception as error:
                    failure = error
            raise failure
        finally:
            for question in questions:
                question.cancel()
            await asyncio.gather(*questions, return_exceptions=True)

    async def _ask(self, sentinel: Connector, timeout_s: float) -> Address:
        connection = sentinel.connection(None, timeout_s)
        try:
            await connection.open()
            master = await connection.call(["SENTINEL", "GET-MASTER-ADDR-BY-NAME", self._name])
        finally:
            await connection.close()
        if not master:
            raise ConnectionError(f"the Sentinels know no master named {self._name!r}")
        # Only redis-py has the option `force_master_ip`, and it has no public way to read it.
        return getattr(self._manager, "_force_master_ip", None) or text(master[0]), int(master[1])


class ClusterTopology(Topology):
    def __init__(self, client: Any) -> None:
        self._client = client
        self._known: set[Address] = set()
        node = self._nodes()[0]
        if is_for_asyncio(type(client)):
            super().__init__(node)
        else:
            client_of = getattr(client, "get_valkey_connection", None) or client.get_redis_connection
            super().__init__(client_of(node).connection_pool)

    async def locate(self, failed: Address | None, timeout_s: float) -> Address:
        is_first = not self._known
        self._learn()
        if is_first and is_for_asyncio(type(self._client)):
            # This client knows only its seeds until its first use. After a failure, our own request finds the cause.
            try:
                await self._client.initialize()
            except Exception as error:
                if not is_a(error, "RedisClusterException", "ValkeyClusterException"):
                    raise
            self._learn()
        return random.choice(list(self._known - {failed} or self._known))

    def translate(self, announced: Address) -> Address:
        address: Address = self._client.nodes_manager.remap_host_port(*announced)
        self._known.add(address)
        return address

    def _learn(self) -> None:
        self._known.update((node.host, int(node.port)) for node in self._nodes())

    def _nodes(self) -> list[Any]:
        return list(self._client.get_nodes() or self._client.nodes_manager.startup_nodes.values())


def topology_of(client: Any) -> Topology:
    if is_a(client, "RedisCluster", "ValkeyCluster"):
        return ClusterTopology(client)
    if not is_a(client, "Redis", "Valkey"):
        raise TypeError(f"expected Redis, RedisCluster or Sentinel.master_for(), not {type(client).__name__}")
    pool = client.connection_pool
    return SentinelTopology(pool) if hasattr(pool, "sentinel_manager") else Topology(pool)
