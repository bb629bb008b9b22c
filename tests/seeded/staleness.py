"""Workloads whose clients must get the right result or an error, and never a stale or incomplete one."""

import asyncio
from collections import deque
from contextlib import suppress
from typing import Any

from proxy_clients import REPLY_LIMIT_S
from resp import PORT, Connection, Error, read_reply
from scene import Scene, StrictEndpoint
from scheduler import elapsed_s
from trials import Trials

LOCKS_DATABASE = 6
# No operation changes its mode.
LISTED_DATABASE = 7
# A node's monotonic clock runs at most this much faster than the clients'.
DRIFT_MAX = 1.1


class Revocations(Trials):
    """No flush or fault lets a rival get a lock within the ttl after its holder's last answered request."""

    TTL_MS = 1000
    client_count = 1

    def connection(self) -> Connection:
        return self.scene.dice.choice(self.scene.endpoints(LOCKS_DATABASE)).connection()

    async def take(self, connection: Connection, lock: str, ttl_ms: int, *options: str | int) -> str | None:
        """Returns the session that holds the lock."""
        session = await connection.call("CO.OPEN", lock, ttl_ms)
        if isinstance(session, Error):
            return None
        token = await connection.call("CO.LOCK", lock, session, 1, *options)
        return session if isinstance(token, int) and token > 0 else None

    async def trial(self) -> bool:
        scene, lock = self.scene, self.scene.new_key("revoked")
        with self.connection() as holder, self.connection() as cache, self.connection() as rival:
            if not (session := await self.take(holder, lock, self.TTL_MS)):
                return False
            held_until_s = elapsed_s() + self.TTL_MS / 1000 / DRIFT_MAX
            if await holder.call("CO.PING", lock, session) != self.TTL_MS:
                return False
            if scene.allows_flushes:
                await cache.call("FLUSHDB", *scene.dice.choice(([], ["ENDSESSIONS"])))
            if not (session := await self.take(rival, lock, 3 * self.TTL_MS, "BLOCK", 2 * self.TTL_MS)):
                return False
            assert elapsed_s() >= held_until_s, f"{lock} has two holders for {held_until_s - elapsed_s():.3f} s"
            await rival.call("CO.CLOSE", lock, session)
        return True


class Subscribers(Trials):
    """A subscriber gets every acknowledged message, or loses its connection, unless the publisher's node dies."""

    MESSAGES = 4
    client_count = 3

    async def trial(self) -> bool:
        scene, channel = self.scene, self.scene.new_key("news")
        endpoint = scene.any_endpoint()
        with endpoint.connection() as subscriber, scene.any_endpoint().connection() as publisher:
            if not self.succeeded(await subscriber.call("SUBSCRIBE", channel)):
                return False
            for number in range(self.MESSAGES):
                await self.think()
                if not self.succeeded(await publisher.call("PUBLISH", channel, number)):
                    return False
            receiving = asyncio.ensure_future(self.receive(subscriber))
            deadline_s = elapsed_s() + REPLY_LIMIT_S
            while not (await asyncio.wait([receiving], timeout=1))[0]:
                if await publisher.call("PING") != "PONG":
                    receiving.cancel()
                    return False
                # Only a client that sends something learns that its node has lost power.
                assert subscriber.stream
                subscriber.stream[1].write(b"PING\r\n")
                assert elapsed_s() < deadline_s, f"a connected subscriber at {endpoint} misses messages on {channel}"
            return receiving.result()

    async def receive(self, subscriber: Connection) -> bool:
        """Returns false if the connection ends before all messages have come."""
        assert subscriber.stream
        with suppress(OSError, EOFError):
            messages = 0
            while messages < self.MESSAGES:
                reply = await read_reply(subscriber.stream[0])
                messages += reply[0] == "message"
            return True
        return False


class OnClientPorts(Trials):
    """A workload of a sharded cluster that asks single nodes for their keys."""

    client_count = 1

    async def write(self, *command: str) -> Any:
        with self.scene.dice.choice(self.scene.endpoints(LISTED_DATABASE)).connection() as connection:
            reply = await connection.call(*command)
        return reply if self.succeeded(reply) else None

    def connection(self, host: str) -> Connection:
        return StrictEndpoint(host, PORT, LISTED_DATABASE).connection()


class Listings(OnClientPorts):
    """No node lists a key whose deletion was acknowledged."""

    KEYS = 6
    TIMEOUT_S = 0.2

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.keys: deque[str] = deque()

    async def listed(self, host: str, key: str) -> Any:
        with self.connection(host) as connection:
            connection.timeout_s = self.TIMEOUT_S
            return await connection.call("KEYS", key)

    async def trial(self) -> bool:
        new = f"listed:{next(self.scene.numbers)}"
        if len(self.keys) < self.KEYS:
            self.keys.extend([new] if await self.write("SET", new, "1") else [])
            return False
        key = self.keys.popleft()
        if await self.write("DEL", key) is None:
            return False
        replies = await asyncio.gather(*(self.listed(host, key) for host in self.scene.deployment.hosts))
        assert [key] not in replies, f"KEYS lists the deleted {key}: {replies}"
        await asyncio.sleep(0.05)
        return all(reply == [] for reply in replies)


class Tours(OnClientPorts):
    """A cluster client that scans the primaries in turn finds every key, or gets an error."""

    KEYS = 40

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.keys: set[str] = set()

    async def scan(self, host: str) -> set[str] | None:
        cursor, found = "0", set()
        with self.connection(host) as connection:
            while not isinstance(reply := await connection.call("SCAN", cursor, "MATCH", "toured:*"), Error):
                cursor = reply[0]
                found.update(reply[1])
                if cursor == "0":
                    return found
        return None

    async def trial(self) -> bool:
        scene = self.scene
        while len(self.keys) < self.KEYS and not scene.stopping:
            key = f"toured:{next(scene.numbers)}"
            self.keys.update([key] if await self.write("SET", key, "1") else [])
        with self.connection(scene.dice.choice(scene.deployment.hosts)) as connection:
            ranges = await connection.call("CLUSTER", "SLOTS")
        if isinstance(ranges, Error) or sum(last - first + 1 for first, last, *_ in ranges) < 16384:
            return False
        primaries = sorted({primary[0] for _, _, primary, *_ in ranges})
        missing = set(self.keys)
        for host in scene.dice.sample(primaries, len(primaries)):
            if (found := await self.scan(host)) is None:
                return False
            missing -= found
            await self.think()
        assert not missing, f"a scan of {primaries} has missed {sorted(missing)}"
        return True
