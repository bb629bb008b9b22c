"""Workloads that repeat a short experiment, and judge each at once."""

import asyncio
from abc import abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any

from clients import Task, Workload
from proxy_clients import REPLY_LIMIT_S, Endpoint
from resp import PORT, Command, Connection, Error, read_reply
from scene import Scene, StrictEndpoint


class Trials(Workload):
    successes_min = 2
    client_count = 2
    pause_s = 0.005

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.completed = 0

    @abstractmethod
    async def trial(self) -> bool:
        """Returns false if a fault has prevented a verdict."""

    async def step(self) -> None:
        has_verdict = await self.trial()
        self.completed += has_verdict

    def clients(self) -> Iterator[Task]:
        yield from (self.repeat(self.step, self.pause_s) for _ in range(self.client_count))

    def successes(self) -> int:
        return self.completed

    async def verify(self) -> None:
        """Each trial has been judged already."""

    def succeeded(self, *replies: Any) -> bool:
        for reply in replies:
            self.scene.outcome(f"requests of {type(self).__name__.lower()}", reply)
        return not any(isinstance(reply, Error) for reply in replies)

    async def think(self) -> None:
        """Sometimes for longer than an operation takes."""
        await asyncio.sleep(self.scene.dice.uniform(0, self.scene.dice.choice((0.01, 0.5, 1))))

    async def write_elsewhere(self, key: str) -> bool:
        """Often deletes the key again, because a change counts even if it leaves no trace."""
        commands = [["SET", key, "changed"], ["DEL", key]][: self.scene.dice.choice((1, 2, 2))]
        with self.scene.any_endpoint().connection() as writer:
            return self.succeeded(*await writer.pipeline(commands))


class Watches(Trials):
    """EXEC fails after another client has written a watched key."""

    client_count = 8

    async def trial(self) -> bool:
        key, endpoint = self.scene.new_key("watched"), self.scene.any_endpoint()
        with endpoint.connection() as watcher:
            if not self.succeeded(await watcher.call("WATCH", key)):
                return False
            await self.think()
            if not await self.write_elsewhere(key):
                return False
            await self.think()
            *_, reply = await watcher.pipeline([["MULTI"], ["DEL", key], ["EXEC"]])
        assert not isinstance(reply, list), f"WATCH at {endpoint} has missed a write of {key}"
        return reply is None


class FreshReads(Trials):
    """Every node shows an acknowledged write. These clients give up soon, so they keep asking during an outage."""

    TIMEOUT_S = 0.2
    client_count = 1

    async def call(self, endpoint: Endpoint, *command: str) -> Any:
        with endpoint.connection() as connection:
            connection.timeout_s = self.TIMEOUT_S
            return await connection.call(*command)

    async def trial(self) -> bool:
        key = f"fresh:{next(self.scene.numbers)}"
        if not self.succeeded(await self.call(self.scene.any_endpoint(), "SET", key, "written")):
            return False
        replies = await asyncio.gather(*(self.call(endpoint, "GET", key) for endpoint in self.scene.endpoints()))
        assert None not in replies, f"a read misses the acknowledged {key}: {replies}"
        await asyncio.sleep(0.05)
        return self.succeeded(*replies)


class SharedReads(Trials):
    """A read sees the earlier writes of its pipeline and no later one, also where most reads are local."""

    READS_PER_WRITE = 10
    client_count = 1
    pause_s = 0.05

    async def trial(self) -> bool:
        key = self.scene.new_key("shared")
        reads: list[Command] = [["GET", key]] * self.READS_PER_WRITE
        with self.scene.any_endpoint().connection() as connection:
            replies = await connection.pipeline([*reads, *reads, ["SET", key, 1], *reads, ["SET", key, 2], reads[0]])
        if not self.succeeded(*replies):
            return False
        expected = [None] * 2 * len(reads) + ["OK"] + ["1"] * len(reads) + ["OK", "2"]
        assert replies == expected, f"a read of {key} is out of its pipeline's order: {replies}"
        return True


class Scans(Trials):
    """SCAN and KEYS return every key that exists all the time."""

    client_count = 1

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.keys: set[str] = set()

    async def trial(self) -> bool:
        scene, endpoint = self.scene, self.scene.any_endpoint()
        with endpoint.connection() as connection:
            new = [f"scanned:{next(scene.numbers)}" for _ in range(10)] + [scene.new_key("scanned") for _ in range(5)]
            replies = await connection.pipeline([("SET", key, 1) for key in new])
            self.keys.update(key for key, reply in zip(new, replies, strict=True) if self.succeeded(reply))
            cursor, missing, count = "0", set(self.keys), 5
            while True:
                reply = await connection.call("SCAN", cursor, "MATCH", "*scanned:*", "COUNT", count)
                if self.succeeded(reply):
                    cursor, missing, count = reply[0], missing - set(reply[1]), min(2 * count, 10_000)
                    if cursor == "0":
                        break
                elif not scene.deployment.is_cluster:
                    # A lone node's cursors depend on its number of shards, which a restart may change.
                    return False
                await asyncio.sleep(scene.dice.uniform(0, 0.15))
            assert not missing, f"SCAN at {endpoint} has missed {sorted(missing)}"
            if self.succeeded(reply := await connection.call("KEYS", "*scanned:*")):
                missing = self.keys - set(reply)
                assert not missing, f"KEYS at {endpoint} has missed {sorted(missing)}"
                assert len(reply) == len(set(reply)), f"KEYS at {endpoint} has returned a key twice"
        return True


class Renames(Trials):
    """A renamed key keeps its value, and its old name stays free."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        # The old names by the new ones. Each key's value is its old name.
        self.renamed: dict[str, str] = {}

    async def trial(self) -> bool:
        old, new = (f"renamed:{next(self.scene.numbers)}" for _ in range(2))
        with self.scene.any_endpoint().connection() as connection:
            if not self.succeeded(await connection.call("SET", old, old)):
                return False
            if not self.succeeded(await connection.call("RENAME", old, new)):
                return False
        self.renamed[new] = old
        return True

    async def verify(self) -> None:
        for new, old in self.renamed.items():
            found = await self.scene.any_endpoint().read(["GET", old], ["GET", new])
            assert found == [None, old], f"after a rename, {old} and {new} are {found}"


class Caches(Trials):
    """A client that has cached a key is told of its change, or loses its connection."""

    async def trial(self) -> bool:
        key, endpoint = self.scene.new_key("cached"), self.scene.any_endpoint()
        with endpoint.connection() as listener, endpoint.connection() as reader:
            listener_id, subscribed = await listener.pipeline([["CLIENT", "ID"], ["SUBSCRIBE", "__redis__:invalidate"]])
            if not self.succeeded(listener_id, subscribed):
                return False
            commands: list[Command] = [("CLIENT", "TRACKING", "ON", "REDIRECT", listener_id), ("GET", key)]
            if await reader.pipeline(commands) != ["OK", None]:
                return False
            await self.think()
            if not await self.write_elsewhere(key):
                return False
            assert listener.stream
            push = asyncio.ensure_future(read_reply(listener.stream[0]))
            await asyncio.wait([push], timeout=REPLY_LIMIT_S)
            if push.cancel():
                assert await reader.call("PING") != "PONG", f"{endpoint} has not invalidated {key}"
                return False
            with suppress(OSError, EOFError):
                assert push.result()[2] in (None, [key]), f"{endpoint} invalidates {push.result()}, not {key}"
                return True
            return False


class Turns(Trials):
    """Between events, a new pop does not overtake blocked clients of a lone node or of an unsharded database."""

    # Far longer than the stalls of one request.
    SETTLING_S = 0.4

    async def pop(self, connection: Connection, key: str, delay_s_max: float, timeout: str) -> Any:
        await asyncio.sleep(self.scene.dice.uniform(0, delay_s_max))
        return await connection.call("BLPOP", key, timeout)

    async def trial(self) -> bool:
        scene, key = self.scene, self.scene.new_key("turns")
        if scene.is_disturbed:
            return False
        disturbances, versions = scene.disturbances, await scene.deployment.map_versions()
        with ExitStack() as stack:
            producer, *workers = (stack.enter_context(scene.any_endpoint().connection()) for _ in range(5))
            latecomers = [stack.enter_context(endpoint.connection()) for endpoint in scene.endpoints()]
            ids = [await worker.call("CLIENT", "ID") for worker in workers]
            pops = asyncio.gather(*(self.pop(worker, key, 0.05, "2") for worker in workers))
            await asyncio.sleep(0.12)
            # A pop does not block while it waits for a slot with held keys.
            listed = await producer.call("CLIENT", "LIST", "ID", *ids) if self.succeeded(*ids) else ""
            were_blocked = str(listed).count("flags=b") == len(workers)
            await asyncio.sleep(self.SETTLING_S)
            late_pops = asyncio.gather(*(self.pop(latecomer, key, 0.015, "0.1") for latecomer in latecomers))
            pushed = await producer.call("RPUSH", key, *range(len(workers)))
            late = await late_pops
            if any(late):
                await producer.call("RPUSH", key, *(["spare"] * len(workers)))
            replies = await pops
        keeps_order = await scene.deployment.has_kept_order(versions)
        if not self.succeeded(pushed, *late, *replies) or scene.is_disturbed or scene.disturbances != disturbances:
            return False
        assert not (any(late) and were_blocked and keeps_order), (
            f"a pop of {key} has overtaken a blocked client: {late} before {replies}"
        )
        return True


class NodeCommands(Trials):
    """Commands on all keys of a node are never redirected: a cluster client would follow, and miss that node."""

    DATABASE = 3
    client_count = 1
    pause_s = 0.02

    async def trial(self) -> bool:
        command = self.scene.dice.choice((["FLUSHDB"], ["FLUSHDB"], ["DBSIZE"], ["KEYS", "*"], ["SCAN", "0"]))
        if command == ["FLUSHDB"] and not self.scene.allows_flushes:
            return False
        with ExitStack() as stack:
            endpoints = [StrictEndpoint(node.ip, PORT, self.DATABASE) for node in self.scene.deployment.nodes]
            connections = [stack.enter_context(endpoint.connection()) for endpoint in endpoints]
            replies = await asyncio.gather(*(connection.call(*command) for connection in connections))
        return self.succeeded(*replies[: len(self.scene.deployment.hosts)])


class Scripts(Trials):
    """A script that runs for long is still atomic. It writes only some of the keys that it locks."""

    SCRIPT = """
    local count = redis.call('INCR', KEYS[1])
    for _ = 1, tonumber(ARGV[1]) do end
    redis.call('EXISTS', KEYS[3])
    return {count, redis.call('INCR', KEYS[2])}
    """
    successes_min = 10
    client_count = 4

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        # By pair of counters, the highest acknowledged count.
        self.counts = {(scene.new_key("counter"), scene.new_key("counter")): 0 for _ in range(4)}

    async def trial(self) -> bool:
        scene = self.scene
        pair, before = scene.dice.choice(list(self.counts.items()))
        steps = scene.dice.choice((*[0] * 16, 5000, 5000, 20_000, 100_000))
        with scene.any_endpoint().connection() as connection:
            reply = await connection.call("EVAL", self.SCRIPT, 3, *pair, scene.new_key("unwritten"), steps)
        if not self.succeeded(reply):
            return False
        assert before < reply[0] == reply[1], f"the counters {pair} were {before}, and an increment gives {reply}"
        self.counts[pair] = max(self.counts[pair], reply[0])
        return True

    async def verify(self) -> None:
        for pair, count in self.counts.items():
            [[first, second]] = await self.scene.any_endpoint().read(["MGET", *pair])
            assert first == second and int(first or 0) >= count, f"{pair} were {count}, and are {first} and {second}"


class Quorums(Trials):
    """A write with W = 3 needs three running nodes. Strong reads at replicas see it, in its pipeline and elsewhere."""

    client_count = 3

    def running(self) -> set[str]:
        return {node.ip for node in self.scene.deployment.nodes if node.process}

    async def read(self, endpoint: Endpoint, key: str) -> Any:
        with endpoint.connection() as connection:
            return (await connection.pipeline([["READONLY"], ["GET", key]]))[-1]

    async def trial(self) -> bool:
        scene, key, other = self.scene, self.scene.new_key("copied"), self.scene.new_key("copied")
        copies = len(set(scene.deployment.hosts[:3]))
        writes: list[list[Command]] = [
            [("INCR", key)],
            [("MSET", key, 1, other, 1)],
            [("MULTI",), ("INCR", key), ("INCR", other), ("EXEC",)],
            [("EVAL", "return redis.call('INCR', KEYS[1])", 1, key)],
        ]
        write = scene.dice.choice(writes)
        # `PUBSUB` waits for the write, so that the next read is at a copy.
        gap: Command = scene.dice.choice((["PING"], ["PUBSUB", "HELP"]))
        with scene.any_endpoint().connection() as connection:
            # A node that has just started does not know the number of copies.
            if await connection.pipeline([("CLIENT", "QUORUM", "W", copies), ("READONLY",)]) != ["OK", "OK"]:
                return False
            running, disturbances = self.running(), scene.disturbances
            before, *_, written, _, after = await connection.pipeline([("GET", key), *write, gap, ("GET", key)])
            running |= self.running()
        if (isinstance(written, Error) and written.code == "EXECABORT") or not self.succeeded(before, written, after):
            return False
        assert len(running) >= copies or scene.disturbances != disturbances, f"only {running} have {write}"
        assert [before, after] == [None, "1"], f"the reads around {write} give {before} and {after}"
        replies = await asyncio.gather(*(self.read(endpoint, key) for endpoint in scene.endpoints()))
        assert all(reply == "1" or isinstance(reply, Error) for reply in replies), f"{key} is read as {replies}"
        return self.succeeded(*replies)
