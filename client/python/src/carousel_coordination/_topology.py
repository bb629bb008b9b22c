"""Reads from the user's client where the nodes are, and how to connect to them."""

import asyncio
import random
from contextlib import suppress
from typing import Any

import redis
import redis.asyncio
from redis.exceptions import RedisClusterException

from ._connection import Address, Connection, new_connection
from ._wire import text

Client = redis.Redis | redis.RedisCluster | redis.asyncio.Redis | redis.asyncio.RedisCluster


class Topology:
    """A client with one address, and the base of the other kinds. The address `None` is the client's own."""

    def __init__(self, pool: Any) -> None:
        self._kind: type = pool.connection_class
        self._options: dict[str, Any] = pool.connection_kwargs

    def connection(self, address: Address | None) -> Connection:
        return new_connection(self._kind, self._options, address)

    async def locate(self, failed: Address | None) -> Address | None:
        """A node that serves or redirects requests. `failed` is the last node that did neither."""
        return None

    def translate(self, announced: Address) -> Address:
        """The address at which this process reaches the target of a redirection."""
        return announced


class SentinelTopology(Topology):
    def __init__(self, pool: Any) -> None:
        super().__init__(pool)
        # A managed connection would ask the Sentinels by itself, with the user's timeouts.
        self._kind = next(kind for kind in self._kind.__mro__ if not hasattr(kind, "connect_to"))
        self._manager = pool.sentinel_manager
        self._name: str = pool.service_name

    async def locate(self, failed: Address | None) -> Address:
        # All are asked at once, because a hung node's Sentinel hangs too.
        questions = [asyncio.create_task(self._ask(each.connection_pool)) for each in self._manager.sentinels]
        failure: Exception = redis.ConnectionError("the client has no Sentinels")
        try:
            for answer in asyncio.as_completed(questions):
                try:
                    return await answer
                except (redis.RedisError, OSError) as error:
                    failure = error
            raise failure
        finally:
            for question in questions:
                question.cancel()
            await asyncio.gather(*questions, return_exceptions=True)

    async def _ask(self, pool: Any) -> Address:
        connection = Topology(pool).connection(None)
        try:
            await connection.open()
            master = await connection.call(["SENTINEL", "GET-MASTER-ADDR-BY-NAME", self._name])
        finally:
            await connection.close()
        if not master:
            raise redis.ConnectionError(f"the Sentinels know no master named {self._name!r}")
        return getattr(self._manager, "_force_master_ip", None) or text(master[0]), int(master[1])


class ClusterTopology(Topology):
    def __init__(self, client: Any) -> None:
        self._client = client
        self._known: set[Address] = set()
        if isinstance(client, redis.RedisCluster):
            super().__init__(client.get_redis_connection(self._nodes()[0]).connection_pool)
        else:
            super().__init__(self._nodes()[0])

    async def locate(self, failed: Address | None) -> Address:
        is_first = not self._known
        self._learn()
        if is_first and isinstance(self._client, redis.asyncio.RedisCluster):
            # This client knows only its seeds until its first use. After a failure, our own request finds the cause.
            with suppress(RedisClusterException):
                await self._client.initialize()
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


def topology_of(client: Client) -> Topology:
    if isinstance(client, redis.RedisCluster | redis.asyncio.RedisCluster):
        return ClusterTopology(client)
    if not isinstance(client, redis.Redis | redis.asyncio.Redis):
        raise TypeError(f"expected Redis, RedisCluster or Sentinel.master_for(), not {type(client).__name__}")
    pool = client.connection_pool
    return SentinelTopology(pool) if hasattr(pool, "sentinel_manager") else Topology(pool)
