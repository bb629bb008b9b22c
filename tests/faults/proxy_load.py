"""All workloads of the proxy port together. They need only addresses, so the rolling upgrade uses them too."""

import asyncio
import itertools
import json
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import proxy_flushes
import proxy_logs
import proxy_queues
from proxy_clients import Endpoint, Round
from proxy_flushes import Flusher
from proxy_logs import REQUESTS_PER_SECOND, Appender, Subscriber
from proxy_queues import POPS, Queue, produce

# The databases of the logs and queues. Each node's flushers use a further pair.
SHARDED, UNSHARDED = 0, 1
# A failover takes a few seconds. The machine may be busy.
PROGRESS_LIMIT_S = 40


def unsharded_databases(nodes: int) -> list[str]:
    """The caller must unshard these before the first load."""
    return [str(2 * pair + UNSHARDED) for pair in range(nodes + 1)]


def check_the_checkers() -> None:
    proxy_logs.check_the_checker()
    proxy_queues.check_the_checker()
    proxy_flushes.check_the_checker()


class ProxyLoad:
    """The clients of one round."""

    def __init__(self, shared: Round, proxies: Sequence[tuple[str, int]]) -> None:
        self.shared, self.tasks = shared, asyncio.TaskGroup()
        by_database = [[Endpoint(*proxy, database) for proxy in proxies] for database in (SHARDED, UNSHARDED)]
        self.endpoints = list(itertools.chain(*by_database))
        self.appenders = [
            Appender(shared, endpoint, kinds, per_second)
            for endpoint in self.endpoints
            for kinds, per_second in REQUESTS_PER_SECOND.items()
        ]
        self.subscribers = [Subscriber(shared, endpoint, self.endpoints) for endpoint in by_database[SHARDED]]
        self.queues = [Queue(shared, endpoints, pop) for endpoints in by_database for pop in POPS]
        self.flushers = [
            Flusher(shared, Endpoint(*proxy, 2 * pair + mode))
            for pair, proxy in enumerate(proxies, 1)
            for mode in (SHARDED, UNSHARDED)
        ]

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Every client must make progress before the block and after it."""
        async with self.tasks as tasks:
            subscriptions = [tasks.create_task(subscriber.run()) for subscriber in self.subscribers]
            for client in self.appenders + self.queues:
                tasks.create_task(client.run())
            for endpoint in self.endpoints:
                queues = [queue for queue in self.queues if endpoint in queue.endpoints]
                tasks.create_task(produce(self.shared, endpoint, queues))
            await asyncio.gather(self.await_progress(), *(flusher.cycle_until_success() for flusher in self.flushers))
            yield
            await self.await_progress()
            self.shared.stopping = True
            for subscription in subscriptions:
                subscription.cancel()

    @contextmanager
    def flushing(self) -> Iterator[None]:
        """Flushes start only during this block, which a round has once."""
        end = asyncio.Event()
        for flusher in self.flushers:
            self.tasks.create_task(flusher.cycle_until(end))
        yield
        end.set()

    async def await_progress(self, only: Collection[tuple[Endpoint, str]] | None = None) -> None:
        """Waits until a new request has succeeded for each client and activity."""
        since, served = time.monotonic(), self.shared.served
        while idle := [f"{what} at {endpoint}" for endpoint, what in only or served if served[endpoint, what] < since]:
            assert time.monotonic() - since < PROGRESS_LIMIT_S, (
                f"no progress in {len(idle)} activities, such as {idle[:8]}; anomalies: {self.shared.anomalies[:3]}"
            )
            await asyncio.sleep(0.05)

    async def await_writes(self, proxies: Collection[tuple[str, int]]) -> None:
        """Waits until the logs of every slot have taken a new write through each of these proxy ports."""
        endpoints = [endpoint for endpoint in self.endpoints if (endpoint.host, endpoint.port) in proxies]
        await self.await_progress(list(itertools.product(endpoints, (f"APPEND on {tag}" for tag in self.shared.tags))))

    async def audit(self, directory: Path) -> list[str]:
        """Checks the round after its end. Returns a line for each kind of anomaly, and saves the evidence."""
        evidence = await asyncio.gather(*(client.audit() for client in self.appenders + self.queues + self.flushers))
        by_kind = defaultdict(list)
        for anomaly in self.shared.anomalies:
            by_kind[anomaly.partition(":")[0]].append(anomaly)
        if by_kind:
            report = {"anomalies": by_kind, "histories": list(filter(None, evidence))}
            (directory / f"{self.shared.name}.json").write_text(json.dumps(report, default=vars))
        return [f"{anomalies[0]} ({len(anomalies)} of this kind)" for anomalies in by_kind.values()]
