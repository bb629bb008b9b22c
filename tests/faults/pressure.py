"""Nodes that are alive but short of something. No acknowledged write is lost, and the cluster recovers by itself."""

import asyncio
import itertools
import os
import random
import resource
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

from cluster import Cluster, Setup, ask, eventually, running_cluster
from history import History
from load import under_load
from resp import Connection, Error
from slots import Probe, send_once, send_until_done

PRESSURE_S = 10
EXPIRING = "for i = 1, 1000 do redis.call('SET', '{' .. KEYS[1] .. '}' .. i, i, 'PXAT', ARGV[1]) end return 1"


@asynccontextmanager
async def bulk_writes(cluster: Cluster) -> AsyncIterator[None]:
    """Writes up to 20 MB/s to 2,000 keys, so that logs need new segments and checkpoints."""
    value, is_done = "x" * 20_000, False

    async def write() -> None:
        for batch in itertools.cycle(range(20)):
            if is_done:
                return
            keys = [f"bulk:{batch}:{number}" for number in range(100)]
            await asyncio.gather(
                send_once({key: ("SET", key, value) for key in keys}, cluster.hosts), asyncio.sleep(0.1)
            )

    task = asyncio.create_task(write())
    try:
        yield
    finally:
        is_done = True
        await task


async def catch_up(cluster: Cluster, host: str) -> None:
    """The node misses more than the tails hold, and must catch up while the writes go on."""
    async with bulk_writes(cluster):
        cluster.nodes[host].kill()
        await asyncio.sleep(PRESSURE_S)
        cluster.nodes[host].start()
        await cluster.await_healthy()


async def throttle(cluster: Cluster, host: str) -> None:
    """20 ms of every 100 ms, as a container's CPU limit gives them."""
    process = cluster.nodes[host].process
    assert process

    def run() -> None:
        for _ in range(PRESSURE_S * 10):
            process.send_signal(signal.SIGSTOP)
            time.sleep(0.08)
            process.send_signal(signal.SIGCONT)
            time.sleep(0.02)

    async with bulk_writes(cluster):
        await asyncio.to_thread(run)


async def slow_disk(cluster: Cluster, host: str) -> None:
    flag = cluster.nodes[host].slow_disk_flag
    async with bulk_writes(cluster):
        flag.touch()
        await asyncio.sleep(PRESSURE_S)
        flag.unlink()


async def mass_expiry(cluster: Cluster, _: str) -> None:
    """A million keys expire in the same millisecond."""
    at_ms = int((time.time() + 2 * PRESSURE_S) * 1000)
    for batch in range(20):
        tags = [f"expiring:{batch}:{number}" for number in range(50)]
        await send_until_done({tag: ("EVAL", EXPIRING, 1, tag, at_ms) for tag in tags}, cluster.hosts)
    assert time.time() < at_ms / 1000, "the keys were not written before their time"
    await asyncio.sleep(at_ms / 1000 - time.time())

    async def left() -> list[str]:
        infos = [str(await ask(host, "INFO", "keyspace")) for host in cluster.hosts]
        return [info for info in infos if "expires=0," not in info]

    await eventually("the keys are removed", left)


async def no_descriptors(cluster: Cluster, host: str) -> None:
    """Idle clients take every file descriptor, and each one that becomes free."""
    process = cluster.nodes[host].process
    assert process
    limits = resource.prlimit(process.pid, resource.RLIMIT_NOFILE)
    low = len(os.listdir(f"/proc/{process.pid}/fd")) + 10
    async with bulk_writes(cluster):
        with ExitStack() as stack:
            resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (low, limits[1]))
            clients = [stack.enter_context(Connection(host, timeout_s=1)) for _ in range(100)]
            replies = await asyncio.gather(*(client.call("PING") for client in clients))
            assert any(isinstance(reply, Error) for reply in replies), "the node did not run out of descriptors"
            await asyncio.gather(*(client.connect() for client in clients))
            await asyncio.sleep(PRESSURE_S)
            resource.prlimit(process.pid, resource.RLIMIT_NOFILE, limits)


PRESSURES: list[Callable[[Cluster, str], Awaitable[None]]] = [
    catch_up,
    throttle,
    slow_disk,
    mass_expiry,
    no_descriptors,
]


async def pressure(setup: Setup, directory: Path, seed: int, count: int) -> None:
    """Three nodes, and one kind of pressure after the other."""
    dice = random.Random(seed)
    history, probe = History(directory / "history.jsonl", setup.checker), Probe()
    library = directory / "slow_disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("slow_disk.c")], check=True)
    async with running_cluster(setup, directory, 3, preload=library) as cluster:
        async with under_load(cluster, history, random.Random(seed)):
            for kind in itertools.islice(itertools.cycle(PRESSURES), count):
                await probe.write_everywhere(cluster.hosts)
                host, before = dice.choice(cluster.hosts), history.outcomes.copy()
                print(f"at {history.now_ns() / 1e9:6.1f} s: {kind.__name__}, {host}")
                await kind(cluster, host)
                ended = time.monotonic()
                await cluster.await_healthy()
                writes = {
                    outcome: n for (label, outcome), n in (history.outcomes - before).items() if label == "writes"
                }
                print(f"    healthy after {time.monotonic() - ended:.1f} s; writes: {writes}")
        await probe.assert_nothing_lost(cluster.hosts)
        code, output, _ = await cluster.admin(cluster.hosts[0], "status")
        assert code == 0, output
