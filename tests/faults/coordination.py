"""Locks, sessions, watches and exactly-once retries while their slot's primary fails or changes."""

import asyncio
import itertools
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from cluster import Cluster, Setup, eventually, running_cluster
from coordinators import BLOCK_MS, TTL_MS, Caller, Site
from faults import FAULTS
from moves import await_end, begin, check_deep
from resp import PORT, Error

# One more than the copies of a slot, so that a move has to transfer it.
NODES = 4
TAGS = ("a", "b", "c")
CONTENDERS = 3
GRANTS_PER_PHASE = 10
DEAD_TTL_MS = 1_000


def schedule(dice: random.Random) -> Iterator[str]:
    """Every four faults include a kill, a pause, a move and some kind of partition."""
    for partition in itertools.cycle(["partition", "drop incoming", "drop outgoing"]):
        yield from dice.sample(["kill -9", "SIGSTOP", "move", partition], 4)


async def coordination(setup: Setup, directory: Path, seed: int, count: int) -> None:
    dice = random.Random(seed)
    tally: Counter[str] = Counter()
    async with running_cluster(setup, directory, NODES) as cluster:
        sites = [Site(cluster.hosts, tag, random.Random(seed), tally) for tag in TAGS]
        async with asyncio.TaskGroup() as tasks:
            watchers = [tasks.create_task(site.watch()) for site in sites]
            contenders = [tasks.create_task(site.contend()) for site in sites for _ in range(CONTENDERS)]
            for number, name in enumerate(itertools.islice(schedule(dice), count), 1):
                site, started = dice.choice(sites), time.monotonic()
                await await_grants(sites)
                await run_fault(cluster, site, name, f"{site.prefix}{number}/")
                print(f"{number:3} {name} at the primary of slot {site.slot}: {time.monotonic() - started:.1f} s")
            await await_grants(sites)
            for site in sites:
                site.stopping = True
            await asyncio.gather(*contenders)

            async def behind() -> list[str]:
                return [site.watched for site in sites if site.last_seen < len(site.revisions)]

            await eventually("the watchers catch up", behind)
            for watcher in watchers:
                watcher.cancel()
        for site in sites:
            await site.verify()
        await check_deep(cluster)
    print(", ".join(f"{times} {what}" for what, times in sorted(tally.items())))
    assert tally["grants after a wait"] > tally["grants"] / 2, "the locks were hardly contended"


async def await_grants(sites: list[Site]) -> None:
    goals = {site: len(site.revisions) + GRANTS_PER_PHASE for site in sites}

    async def behind() -> list[str]:
        return [site.lock for site, goal in goals.items() if len(site.revisions) < goal]

    await eventually("the locks are granted", behind)


async def run_fault(cluster: Cluster, site: Site, name: str, prefix: str) -> None:
    """A holder dies just before the fault. A live session, its place in the queue and its replies outlast the fault."""
    lock, member, counter = prefix + "lock", prefix + "member", prefix + "counter"
    with Caller(site) as caller:
        live = await caller.must("CO.OPEN", lock, TTL_MS)
        async with asyncio.TaskGroup() as tasks:
            heartbeat = tasks.create_task(site.keep_alive(live))
            increment: list[str | int] = ["CO.EXEC", counter, "ONCE", live, 1, "DO", 2, "INCR", counter]
            first_reply = await caller.must(*increment)
            dead, old_token = await hold_and_die(caller, lock, member)
            await caller.must("CO.LOCK", lock, live, 2, "QUEUE")

            async with disturbed(cluster, [site.slot], name):
                deadline = time.monotonic() + TTL_MS / 1000 + 20
                while (token := await caller.must("CO.LOCK", lock, live, 2, "BLOCK", BLOCK_MS)) == 0:
                    assert time.monotonic() < deadline, "a dead client keeps its lock"
                assert token > old_token, f"token {token} follows {old_token}"
                assert (await caller.must("CO.GET", member))[1] == [], "a dead client keeps its ephemeral key"
                reply = await caller.call("CO.PING", lock, dead)
                assert isinstance(reply, Error) and reply.code == "NOSESSION", f"an ended session answers {reply}"
                await site.assert_fenced(caller, lock, old_token)
                assert await caller.must(*increment) == first_reply, "a repeated request gets another reply"
                assert await caller.must("GET", counter) == "1", "a repeated request was executed again"
                await await_grants([site])

            _, [[*_, holders]] = await caller.must("CO.GET", lock)
            assert holders == [[token, live, "exclusive", None]], f"a live session has lost its lock: {holders}"
            heartbeat.cancel()
        await caller.must("CO.CLOSE", lock, live)


async def hold_and_die(caller: Caller, lock: str, member: str) -> tuple[str, int]:
    """Returns a session that has the lock and an ephemeral key and sends no pings, and its token."""
    for _ in range(10):
        session = await caller.must("CO.OPEN", lock, DEAD_TTL_MS)
        put = await caller.call("CO.PUT", member, "VALUE", "here", "SESSION", session)
        token = await caller.call("CO.LOCK", lock, session, 1)
        # On a busy machine the session can end first.
        if isinstance(put, list) and isinstance(token, int):
            return session, token
    raise AssertionError(f"a new session gets no key or lock: {put}, {token}")


@asynccontextmanager
async def disturbed(cluster: Cluster, slots: Sequence[int], name: str) -> AsyncIterator[None]:
    """The first slot has lost its primary during the block. A move takes all. The cluster is healthy afterwards."""
    hosts = next(entry.hosts for entry in await cluster.ranges() if slots[0] in entry.slots)
    if name == "move":
        # A node without primary slots has failed lately, and a move to it can wait a minute for it to become active.
        members, candidates = await cluster.members(), cluster.others(*hosts) + hosts[1:]
        target = next((host for host in candidates if members[host]["primaries"]), candidates[0])
        await begin(cluster, ["migrate", "--slots", ",".join(map(str, slots)), "--to", f"{target}:{PORT}"])
        await await_end(cluster)
        assert any(slots[0] in entry.slots and target in entry.hosts for entry in await cluster.ranges())
        yield
    else:
        with FAULTS[name](cluster, hosts[0]):
            yield
    await cluster.await_healthy()
