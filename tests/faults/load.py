"""A bounded load: a few paced clients at every node, each with one request in flight."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from datetime import UTC, datetime

from cluster import Cluster, eventually
from history import STRONG_READS, Client, History
from resp import Error
from slots import send_until_done, slot_of

REGISTERS = 12
# A register is then replaced by a new key, so that no key's history grows too long for the checker.
REQUESTS_PER_KEY = 400
PAUSE_S = 0.015
LABELS = ("writes", "write-once keys", "reads", "replica reads")


class Load:
    def __init__(self, history: History, dice: random.Random) -> None:
        self.history, self.dice = history, dice
        self.requests = [0] * REGISTERS
        self.registers: set[str] = set()
        # Keys that are written only once, so that no later write can hide a loss.
        self.acknowledged: dict[str, int] = {}
        self.origins: dict[str, str] = {}
        self.stopping = False

    def pick_register(self) -> str:
        number = self.dice.randrange(REGISTERS)
        self.requests[number] += 1
        key = f"register:{number}:{self.requests[number] // REQUESTS_PER_KEY}"
        self.registers.add(key)
        return key

    async def write(self, client: Client) -> None:
        await client.write(self.pick_register())

    async def read(self, client: Client) -> None:
        await client.read(self.pick_register())

    async def write_once(self, client: Client) -> None:
        value = next(self.history.values)
        reply, host, _ = await client.request("write-once keys", "SET", f"once:{value}", value)
        if reply == "OK":
            self.acknowledged[f"once:{value}"] = value
            self.origins[f"once:{value}"] = f"acknowledged by {host} at {datetime.now(UTC):%T.%f}"

    async def repeat(self, client: Client, step: Callable[[Client], Awaitable[None]]) -> None:
        with client:
            while not self.stopping:
                await step(client)
                await asyncio.sleep(self.dice.uniform(0, 2 * PAUSE_S))

    async def await_progress(self) -> None:
        """Waits for successes of every kind. A history of refusals would pass the checker and prove nothing."""
        outcomes = self.history.outcomes
        goals = {label: outcomes[label, "ok"] + 50 for label in LABELS}

        async def behind() -> list[str]:
            return [label for label, goal in goals.items() if outcomes[label, "ok"] < goal]

        await eventually("requests of every kind succeed", behind)

    async def verify(self, hosts: list[str]) -> None:
        """Reads every key once more, and checks the history."""
        with Client(self.history, hosts[0]) as client:
            unread = set(self.registers)

            async def read_registers() -> int:
                unread.difference_update([key for key in unread if not isinstance(await client.read(key), Error)])
                return len(unread)

            await eventually("all registers are read", read_registers)

        for label in LABELS:
            counts = {outcome: count for (kind, outcome), count in self.history.outcomes.most_common() if kind == label}
            print(f"{label}: " + ", ".join(f"{count} {outcome}" for outcome, count in counts.items()))

        found = await send_until_done({key: ("GET", key) for key in self.acknowledged}, hosts)
        lost = [key for key, value in self.acknowledged.items() if found[key] != str(value)]
        examples = [f"{key} of slot {slot_of(key)}, {self.origins[key]}, is {found[key]}" for key in lost[:10]]
        assert not lost, f"{len(lost)} acknowledged writes are lost, such as {examples}"
        self.history.assert_linearizable()


@asynccontextmanager
async def under_load(cluster: Cluster, history: History, dice: random.Random) -> AsyncIterator[None]:
    """Runs the load during the block, which must leave the cluster healthy. Then checks what the clients saw."""
    load = Load(history, dice)
    async with asyncio.TaskGroup() as tasks:
        for host in cluster.hosts:
            for step in (load.write, load.write_once, load.read):
                tasks.create_task(load.repeat(Client(history, host), step))
            tasks.create_task(load.repeat(Client(history, host, STRONG_READS), load.read))
        await load.await_progress()
        yield
        await load.await_progress()
        load.stopping = True
    await load.verify(cluster.hosts)
