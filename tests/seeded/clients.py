"""The clients and checkers of `tests/faults`, paced for a seeded run."""

import asyncio
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial

import ledger
from coordinators import Site
from history import STRONG_READS, Client, History
from load import Load
from proxy_clients import REPLY_LIMIT_S
from proxy_flushes import Flusher
from proxy_logs import DEEP, WIDE, Appender, Subscriber
from proxy_queues import POPS, Queue
from resp import Connection, Error
from scene import Scene, StrictConnection
from scheduler import CHECKER, OUTPUT
from tellers import READS, TRANSFERS, Branch, Teller

Task = Coroutine[None, None, None]


class Workload(ABC):
    # A run with fewer successes would prove too little, so it goes on until it has them.
    successes_min = 20

    def __init__(self, scene: Scene) -> None:
        self.scene = scene

    @abstractmethod
    def clients(self) -> Iterator[Task]:
        """They end when the scene is stopping."""

    @abstractmethod
    def successes(self) -> int: ...

    @abstractmethod
    async def verify(self) -> None:
        """Reads the final state. Fails, or adds anomalies to the scene."""

    async def repeat(self, step: Callable[[], Awaitable[object]], pause_s: float) -> None:
        while not self.scene.stopping:
            await step()
            await self.scene.pause(self.scene.dice.uniform(0, 2 * pause_s))

    async def until_stop(self, task: Task) -> None:
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(task)
            while not self.scene.stopping:
                await asyncio.sleep(0.2)
            running.cancel()


class Registers(Workload):
    """Cluster clients write and read single keys, also at replicas. The history must be linearizable."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.history = History(OUTPUT / "history.jsonl", CHECKER)
        self.load = Load(self.history, scene.dice)

    def clients(self) -> Iterator[Task]:
        for endpoint in self.scene.endpoints():
            for step in (self.load.write, self.load.write_once, self.load.read):
                yield self.repeat(partial(step, Client(self.history, endpoint.host)), 0.008)
            if self.scene.deployment.is_cluster:
                yield self.repeat(partial(self.load.read, Client(self.history, endpoint.host, STRONG_READS)), 0.015)

    def successes(self) -> int:
        return min(self.history.outcomes[label, "ok"] for label in ("writes", "write-once keys", "reads"))

    async def verify(self) -> None:
        """The checker runs after the simulation."""
        load, endpoint = self.load, self.scene.endpoints(0)[0]
        for key in sorted(load.registers):
            await Client(self.history, endpoint.host).read(key)
        values = await endpoint.read(*(("GET", key) for key in load.acknowledged))
        for (key, value), found in zip(load.acknowledged.items(), values, strict=True):
            assert found == str(value), f"write lost: {key}, {load.origins[key]}, is {found}"


class Bank(Workload):
    """Transactions and scripts across slots must be strictly serializable."""

    successes_min = 10

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.branch = Branch([f"{{{tag}}}account" for tag in scene.tags], scene.deployment.hosts, scene.dice)

    def clients(self) -> Iterator[Task]:
        # A lone node revokes its sessions after a disk error, so such seeds have none.
        transfers = [kind for kind in TRANSFERS if kind != "CO.EXEC" or self.scene.keeps_sessions]
        kinds = [*self.scene.dice.sample(transfers, 3), *self.scene.dice.sample(READS, 2)]
        for endpoint in 2 * self.scene.endpoints():
            yield self.repeat(partial(self.step, Teller(self.branch, endpoint.host), kinds), 0.008)

    async def step(self, teller: Teller, kinds: list[str]) -> None:
        kind = self.scene.dice.choice(kinds)
        await (teller.read(kind) if kind in READS else teller.transfer(kind))

    def successes(self) -> int:
        return self.branch.tally["transfers acknowledged"]

    async def verify(self) -> None:
        branch = self.branch
        [values] = await self.scene.endpoints(0)[0].read(["MGET", *branch.accounts])
        final = {account: value or "" for account, value in zip(branch.accounts, values, strict=True)}
        ledger.check(branch.transfers, branch.reads, final)


class Pipelines(Workload):
    """Pipelined appends, transactions, scripts and messages take effect once and in order."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        rates = {DEEP: 200, WIDE: 70}
        self.appenders = [Appender(scene, at, kinds, rate) for at in scene.endpoints() for kinds, rate in rates.items()]
        for number, appender in enumerate(self.appenders):
            appender.name = f"log{number}"

    def clients(self) -> Iterator[Task]:
        yield from (appender.run() for appender in self.appenders)
        yield self.until_stop(Subscriber(self.scene, self.scene.any_endpoint(), []).run())

    def successes(self) -> int:
        return self.scene.tally["pipelined requests acknowledged"]

    async def verify(self) -> None:
        for appender in self.appenders:
            await appender.audit()


class Queues(Workload):
    """Blocked workers get each job once, and find its data."""

    successes_min = 10

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.queues = [Queue(scene, scene.endpoints(), pop) for pop in scene.dice.sample(POPS, 2)]

    def clients(self) -> Iterator[Task]:
        yield from (queue.run() for queue in self.queues)
        yield from (self.repeat(self.produce, 0.005) for _ in range(2))

    async def produce(self) -> None:
        endpoint = self.scene.any_endpoint()
        jobs = (self.scene.dice.choice(self.queues).new_job(endpoint) for _ in range(20))
        await self.scene.stream(endpoint, jobs, 150)

    def successes(self) -> int:
        return sum(len(queue.history.delivered) for queue in self.queues)

    async def verify(self) -> None:
        for queue in self.queues:
            await queue.audit()


class Flushes(Workload):
    """A flush removes all earlier keys of its database, and no later one."""

    DATABASE = 2
    successes_min = 2

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.flusher = Flusher(scene, scene.dice.choice(scene.endpoints(self.DATABASE)))

    def clients(self) -> Iterator[Task]:
        yield self.repeat(self.cycle, 0.1)

    async def cycle(self) -> None:
        if self.scene.allows_flushes:
            await self.flusher.cycle()

    def successes(self) -> int:
        return self.scene.tally["flushes acknowledged"]

    async def verify(self) -> None:
        await self.flusher.audit()


class Locks(Workload):
    """A lock has one holder at a time, in the order of its queue. Fenced writes happen once, and are watched."""

    successes_min = 3

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.site = Site(scene.deployment.hosts, scene.tags[0], scene.dice, Counter())
        self.site.pause = self.hold

    async def hold(self, seconds: float) -> None:
        await self.scene.pause(seconds)
        self.site.stopping = self.scene.stopping

    def clients(self) -> Iterator[Task]:
        yield from (self.site.contend() for _ in range(3))
        yield self.until_stop(self.site.watch())

    def successes(self) -> int:
        return len(self.site.seen)

    async def verify(self) -> None:
        await self.site.verify()


class Reconnects(Workload):
    """Pools of idle connections. When one breaks, it returns as early as it can, with writes that must last."""

    POOL = 3
    successes_min = 1

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self.acknowledged: list[str] = []

    def clients(self) -> Iterator[Task]:
        for host in self.POOL * self.scene.deployment.hosts:
            yield self.until_stop(self.repeat(partial(self.write, StrictConnection(host, REPLY_LIMIT_S)), 0.001))

    async def write(self, connection: Connection) -> None:
        keys = [f"early:{next(self.scene.numbers)}" for _ in range(4)]
        replies = await connection.pipeline([("SET", key, 1) for key in keys])
        self.acknowledged += [key for key, reply in zip(keys, replies, strict=True) if reply == "OK"]
        if connection.stream and not (isinstance(replies[-1], Error) and replies[-1].code == "LOADING"):
            with suppress(OSError):
                await asyncio.wait_for(connection.stream[0].read(), self.scene.dice.uniform(0, 3))
            connection.close()

    def successes(self) -> int:
        return len(self.acknowledged)

    async def verify(self) -> None:
        values = await self.scene.endpoints(0)[0].read(*(("GET", key) for key in self.acknowledged))
        lost = [key for key, value in zip(self.acknowledged, values, strict=True) if value is None]
        assert not lost, f"writes lost: {lost}"
