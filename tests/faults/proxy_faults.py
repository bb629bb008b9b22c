"""Pipelines, queues and flushes on the proxy ports of all nodes, while nodes or links fail or slots move."""

import asyncio
import itertools
import json
import random
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from cluster import Cluster, Setup, ask, running_cluster
from coordination import NODES, disturbed
from faults import FAULTS
from moves import check_deep
from proxy_clients import Round
from proxy_load import UNSHARDED, ProxyLoad, check_the_checkers, unsharded_databases
from resp import PROXY_PORT
from slots import slot_of

# With the default lease, the load alone causes failovers on a busy machine.
OPTIONS = ("--shards", "2", "--appendonly", "yes", "--proxy-port", str(PROXY_PORT), "--failover-timeout", "1500")
# Requests outlast a fault with the default, and give up in the middle of it with the other.
WRITE_TIMEOUTS_MS = (5_000, 5_000, 400)
OUTAGE_S = (1.5, 2.5)
PARTITIONS = ("partition", "drop incoming", "drop outgoing")


def schedule(dice: random.Random) -> Iterator[str]:
    """Every five faults include each kind, with the kinds of partition in turn."""
    for partition in itertools.cycle(PARTITIONS):
        yield from dice.sample(["kill -9", "SIGSTOP", "move", "link outage", partition], 5)


async def proxy(setup: Setup, directory: Path, seed: int, count: int) -> None:
    check_the_checkers()
    dice, failed = random.Random(seed), []
    tally: Counter[str] = Counter()
    async with running_cluster(setup, directory, NODES, OPTIONS) as cluster:
        home, tags = await unshard(cluster), await tag_per_primary(cluster)
        for number, name in enumerate(itertools.islice(schedule(dice), count), 1):
            timeout_ms, started = dice.choice(WRITE_TIMEOUTS_MS), time.monotonic()
            for host in cluster.hosts:
                assert await ask(host, "CONFIG", "SET", "write-timeout", timeout_ms) == "OK"
            # The fault hits the primary of the first slot, which is mostly that of the unsharded database.
            slots = [slot_of(tag) for tag in dice.sample(tags, 2)]
            slots.insert(dice.choice((0, 0, 1)), home)
            print(f"{number:3} {name}, write-timeout {timeout_ms}")
            shared = Round(f"round{number}", tags, random.Random(dice.random()))
            load = ProxyLoad(shared, [(host, PROXY_PORT) for host in cluster.hosts])
            async with load.running():
                await run_fault(cluster, load, name, slots, random.Random(dice.random()))
            if anomalies := await load.audit(directory):
                failed.append(number)
            for line in anomalies or [f"passed after {time.monotonic() - started:.1f} s"]:
                print(f"    {line}")
            tally += shared.tally
        await check_deep(cluster)
    print(", ".join(f"{times} {what}" for what, times in sorted(tally.items())))
    assert not failed, f"anomalies in rounds {failed}"


async def unshard(cluster: Cluster) -> int:
    """Returns the slot of the unsharded logs and queues."""
    for words in (["unshard", *unsharded_databases(NODES)], ["list", "--json"]):
        code, out, error = await cluster.admin(cluster.hosts[0], "database", *words)
        assert code == 0, error
    return int(json.loads(out)["databases"][UNSHARDED]["slot"])


async def primaries(cluster: Cluster) -> dict[int, str]:
    return {slot: entry.hosts[0] for entry in await cluster.ranges() for slot in entry.slots}


async def tag_per_primary(cluster: Cluster) -> list[str]:
    hosts = await primaries(cluster)
    return list({hosts[slot_of(tag)]: tag for tag in (f"t{number}" for number in range(100))}.values())


async def run_fault(cluster: Cluster, load: ProxyLoad, name: str, slots: list[int], dice: random.Random) -> None:
    if name == "move":
        with load.flushing():
            async with disturbed(cluster, slots, name):
                return
    victim, leader = (await primaries(cluster))[slots[0]], await cluster.config_leader()
    started = time.monotonic()
    with load.flushing():
        if name == "link outage":
            # The links of the config leader stay up, so that no node counts as failed.
            near = victim if victim != leader else dice.choice(cluster.others(leader))
            far = dice.choice(cluster.others(leader, near))
            cluster.network.drop([near], [far])
            cluster.network.drop([far], [near])
            await asyncio.sleep(dice.uniform(*OUTAGE_S))
            cluster.network.heal()
        else:
            # The first flushes are in flight when the node fails.
            await asyncio.sleep(dice.uniform(0, 0.02))
            with FAULTS[name](cluster, victim):
                await load.await_writes([(host, PROXY_PORT) for host in cluster.others(victim)])
    if name in (*PARTITIONS, "link outage"):
        # TCP doubles its pauses, so a dropped request can arrive as long after the outage as the outage lasted.
        await asyncio.sleep(time.monotonic() - started)
    await cluster.await_healthy()
