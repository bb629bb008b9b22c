"""What the clients and the events of one seed share."""

import asyncio
import random
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from deployment import Deployment
from proxy_clients import REPLY_LIMIT_S, Endpoint, Round
from resp import Command, Connection
from scheduler import MS, US, elapsed_s

# Between bursts, clients pause so many times as long.
LULL_FACTOR = 40
LULL_PAUSE_S_MAX = 2
# The chance of a first visit per million, and the shortest and longest stall.
MANY_SHORT_STALLS = (80_000, 10 * US, 3 * MS)
MIXED_STALLS = (30_000, 10 * US, 40 * MS)
FEW_LONG_STALLS = (4000, 10 * MS, 160 * MS)


class StrictConnection(Connection):
    """Fails if a request hangs. Its missing reply would otherwise pass for the effect of a fault."""

    async def pipeline(self, commands: Sequence[Command]) -> list[Any]:
        deadline = elapsed_s() + REPLY_LIMIT_S
        replies = await super().pipeline(commands)
        assert elapsed_s() < deadline, f"{self.host} has not answered {commands[:5]} within {REPLY_LIMIT_S} s"
        return replies


class StrictEndpoint(Endpoint):
    def connection(self) -> Connection:
        return StrictConnection(self.host, REPLY_LIMIT_S, [("SELECT", self.database)], self.port)


class Scene(Round):
    """Requests cost most of a run's real time. So clients send in bursts, mainly around events, and slowly between."""

    def __init__(self, deployment: Deployment, dice: random.Random) -> None:
        super().__init__("seed", [f"t{number}" for number in dice.sample(range(1000), 4)], dice)
        self.deployment = deployment
        self.bursts = (1, 1, 2, 4, 8, 24)
        # Whether a round of events is running, and how many have ended.
        self.is_disturbed = False
        self.disturbances = 0
        # A lone node whose log has failed may have lost writes, and so revokes its sessions.
        self.keeps_sessions = True
        self.allows_flushes = True
        self.burst_ends_s = 0.0
        self.burst_begins = asyncio.Event()
        self.stalls = dice.choice((MANY_SHORT_STALLS, MIXED_STALLS, MIXED_STALLS, FEW_LONG_STALLS))

    def endpoints(self, database: int | None = None) -> list[Endpoint]:
        """Three, on different nodes if there are any."""
        number = self.deployment.database if database is None else database
        return [StrictEndpoint(host, self.deployment.port, number) for host in (3 * self.deployment.hosts)[:3]]

    def any_endpoint(self) -> Endpoint:
        return self.dice.choice(self.endpoints())

    def new_key(self, purpose: str) -> str:
        return f"{{{self.dice.choice(self.tags)}}}{purpose}:{next(self.numbers)}"

    async def pause(self, seconds: float) -> None:
        if elapsed_s() >= self.burst_ends_s:
            with suppress(TimeoutError):
                async with asyncio.timeout(min(LULL_FACTOR * seconds, LULL_PAUSE_S_MAX)):
                    await self.burst_begins.wait()
            seconds *= self.dice.random()
        await asyncio.sleep(seconds)

    def burst(self, seconds: float = 0.08) -> None:
        self.burst_ends_s = max(self.burst_ends_s, elapsed_s() + seconds)
        self.burst_begins.set()
        self.burst_begins.clear()

    def renew_stalls(self) -> None:
        for host in (node.host for node in self.deployment.nodes):
            host.stalls_per_million, host.stall_ns_min, host.stall_ns_max = self.stalls
            host.starved_threads = self.dice.getrandbits(64) if self.dice.random() < 0.6 else 0
            host.forget_visits()

    def end_stalls(self) -> None:
        for node in self.deployment.nodes:
            node.host.stalls_per_million = node.host.starved_threads = 0
