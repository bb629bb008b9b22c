"""What the fault test shows. Each scenario has a cluster of its own."""

import asyncio
import itertools
import random
import statistics
import time
from contextlib import ExitStack
from pathlib import Path

from cluster import LEASE_S, Cluster, Setup, eventually, running_cluster
from faults import FAULTS, kill, partition, schedule
from history import EVENTUAL_READS, STRONG_READS, Client, History
from load import under_load
from resp import Error
from slots import Probe, slot_of

# Far above the usual second, because the machine may be busy. The test prints the actual times.
FAILOVER_LIMIT_S = 20
# A node that keeps failing gets its primary slots back later each time. After this long the next fault goes ahead.
FAILBACK_WAIT_S = 20


async def random_faults(setup: Setup, directory: Path, seed: int, count: int) -> None:
    """Three nodes, one fault at a time. All slots take writes during each fault, and no acknowledged write is lost."""
    dice = random.Random(seed)
    history, probe = History(directory / "history.jsonl", setup.checker), Probe()
    times = []
    async with running_cluster(setup, directory, 3) as cluster:
        async with under_load(cluster, history, random.Random(seed)):
            await probe.write_everywhere(cluster.hosts)
            for number, (name, at_leader) in enumerate(itertools.islice(schedule(dice), count), 1):
                host, primaries = await choose_victim(cluster, at_leader, dice.randrange(2))
                role = "config leader" if at_leader else "follower"
                print(
                    f"{number:3} at {history.now_ns() / 1e9:6.1f} s: {name}, {host} ({role}, {primaries} primary slots)"
                )
                started = time.monotonic()
                with FAULTS[name](cluster, host):
                    await probe.write_everywhere(cluster.others(host), FAILOVER_LIMIT_S)
                    took = time.monotonic() - started
                    print(f"    all slots took a write after {took:.2f} s")
                    # The new primaries now take writes that the old one misses, for longer than its lease.
                    await asyncio.sleep(dice.uniform(2, 4) * LEASE_S)
                    await probe.write_everywhere(cluster.others(host), FAILOVER_LIMIT_S)
                if primaries:
                    times.append(took)
                await cluster.await_healthy()
        await probe.assert_nothing_lost(cluster.hosts)
    assert times, "no fault hit a primary"
    print(
        f"{len(times)} of {count} faults hit a primary: median {statistics.median(times):.2f} s, max {max(times):.2f} s"
    )


async def choose_victim(cluster: Cluster, at_leader: bool, follower: int) -> tuple[str, int]:
    """Returns a host and its number of primary slots. Waits a while for it to get some back after an earlier fault."""
    deadline = time.monotonic() + FAILBACK_WAIT_S
    while True:
        leader = await cluster.config_leader()
        host = leader if at_leader else cluster.others(leader)[follower]
        primaries = (await cluster.members())[host]["primaries"]
        if primaries or time.monotonic() > deadline:
            return host, primaries
        await asyncio.sleep(0.1)


async def stale_read(setup: Setup, directory: Path) -> None:
    """A cut-off replica gives an old value at R = 1, which the checker rejects. It refuses a strong read."""
    history, key = History(directory / "history.jsonl", setup.checker), "register"
    async with running_cluster(setup, directory, 3) as cluster:
        primary, replica, *_ = next(entry.hosts for entry in await cluster.ranges() if slot_of(key) in entry.slots)
        with (
            Client(history, primary) as writer,
            Client(history, replica, STRONG_READS) as strong,
            Client(history, replica, EVENTUAL_READS) as eventual,
        ):

            async def write_fails() -> Error | None:
                reply = await writer.write(key)
                return reply if isinstance(reply, Error) else None

            await eventually("the first write succeeds", write_fails)
            old = await writer.read(key)
            assert isinstance(old, int), f"the primary answered {old}"

            async def strong_read_fails() -> str | None:
                reply = await strong.read(key)
                return None if reply == old else repr(reply)

            await eventually("the replica answers a strong read", strong_read_fails)
            with partition(cluster, replica):
                await eventually("the second write succeeds", write_fails)
                reply = await strong.read(key)
                assert isinstance(reply, Error), f"the cut-off replica answered a strong read with {reply}"
                history.assert_linearizable()

                reply = await eventual.read(key)
                assert reply == old, f"the cut-off replica answered {reply} at R = 1, not its old value {old}"
                accepted, _ = history.check()
                assert not accepted, "the checker accepted a stale read"
                print("the checker rejects the same history with a stale read at R = 1")


async def voters_down(setup: Setup, directory: Path, seed: int) -> None:
    """With three of five voters dead, slots that still have their primary and W copies serve without an error."""
    history, probe = History(directory / "history.jsonl", setup.checker), Probe()
    async with running_cluster(setup, directory, 5) as cluster:

        async def non_voters() -> list[str]:
            return [host for host, member in (await cluster.members()).items() if not member["voter"]]

        await eventually("all five nodes vote", non_voters)
        async with under_load(cluster, history, random.Random(seed)):
            await probe.write_everywhere(cluster.hosts)
            # A write needs only two copies, and the third may be one of the survivors.
            await cluster.await_healthy()
            ranges = await cluster.ranges()

            def slots_kept(pair: tuple[str, str]) -> list[int]:
                kept = (entry for entry in ranges if entry.hosts[0] in pair and set(pair) <= set(entry.hosts))
                return [slot for entry in kept for slot in entry.slots]

            survivors = max(
                itertools.combinations(cluster.others(await cluster.config_leader()), 2),
                key=lambda pair: len(slots_kept(pair)),
            )
            slots = slots_kept(survivors)
            assert slots, "no two followers share a slot"
            with ExitStack() as faults:
                for host in cluster.others(*survivors):
                    faults.enter_context(kill(cluster, host))
                started, passes = time.monotonic(), 0
                # The last pass begins long after the last lease has run out.
                while True:
                    is_last = time.monotonic() - started > 8 * LEASE_S
                    await probe.assert_served(slots, survivors)
                    passes += 1
                    if is_last:
                        break
                    await asyncio.sleep(0.1)
                print(f"{len(slots)} slots were written and read {passes} times in {time.monotonic() - started:.1f} s")
            await cluster.await_healthy()
            await probe.write_everywhere(cluster.hosts)
        await probe.assert_nothing_lost(cluster.hosts)
