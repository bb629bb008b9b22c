"""Kills nodes at random moments of slot moves. Every move must end without an operator's help."""

import asyncio
import itertools
import json
import random
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import LEASE_S, Cluster, Setup, ask, eventually, is_healthy, running_cluster
from history import History
from load import under_load
from resp import PORT, Error, host_of
from slots import SLOTS, Probe, send_until_done

# The clients' home nodes, which never leave. Up to two more come and go.
HOMES = 3
MEMBERS_MAX = 5
KINDS = ("add-node", "remove-node", "set-weight", "migrate")
ROLES = ("source", "target", "replica", "config leader")
# Every so many kills, the move is also cancelled.
CANCEL_EVERY = 3
# With this much data and this limit, a move takes a few seconds.
BALLAST_KEYS = 8000
BALLAST_BYTES = 1000
BANDWIDTH = "1mb"
MOVE_LIMIT_S = 180
# Moves in a row that may end before their kill.
MISSES_MAX = 10


@dataclass(frozen=True)
class Kill:
    role: str
    # The fraction of the move's slots that is done at the kill.
    moment: float
    down_s: float
    # "before" or "after" the kill, or None.
    cancel: str | None


def shuffled(dice: random.Random, items: Sequence[str]) -> Iterator[str]:
    """Endless. Every `len(items)` results include each item."""
    while True:
        yield from dice.sample(items, len(items))


async def kills_during_moves(setup: Setup, directory: Path, seed: int, count: int) -> None:
    dice = random.Random(seed)
    kinds, roles = shuffled(dice, KINDS), shuffled(dice, ROLES)
    history, probe = History(directory / "history.jsonl", setup.checker), Probe()
    ballast = {f"ballast:{number}": str(number).zfill(BALLAST_BYTES) for number in range(BALLAST_KEYS)}
    tally: Counter[str] = Counter()
    async with running_cluster(setup, directory, HOMES) as cluster:
        await send_until_done({key: ("SET", key, value) for key, value in ballast.items()}, cluster.hosts)
        async with under_load(cluster, history, random.Random(seed)):
            for number in range(1, count + 1):
                # Half of the restarts come before a failover, and half after it.
                down_s = dice.choice([0, dice.uniform(2, 5) * LEASE_S])
                cancel = dice.choice(["before", "after"]) if number % CANCEL_EVERY == 0 else None
                kill = Kill(next(roles), dice.uniform(0, 0.95), down_s, cancel)
                for misses in itertools.count():
                    assert misses < MISSES_MAX, "the moves end before a node can be killed"
                    kind = next(kind for kind in kinds if is_possible(kind, cluster))
                    print(f"{number:3} at {history.now_ns() / 1e9:6.1f} s: ", end="")
                    if await run_move(cluster, probe, dice, kind, kill):
                        tally.update([kind, kill.role, *(["cancelled"] if cancel else [])])
                        break
        await probe.assert_nothing_lost(cluster.hosts)
        found = await send_until_done({key: ("GET", key) for key in ballast}, cluster.hosts)
        assert found == ballast, f"wrong values: {[key for key in ballast if found[key] != ballast[key]][:10]}"
        deep = (await check_deep(cluster))["deep"]
        assert deep["slots_identical"] == len(SLOTS), f"not all slots were compared: {deep}"
    print(f"{count} kills during moves: " + ", ".join(f"{times} {what}" for what, times in sorted(tally.items())))


def is_possible(kind: str, cluster: Cluster) -> bool:
    # Three members hold every slot, so no data would move between them.
    return len(cluster.hosts) < MEMBERS_MAX if kind == "add-node" else len(cluster.hosts) > HOMES


async def run_move(cluster: Cluster, probe: Probe, dice: random.Random, kind: str, kill: Kill) -> bool:
    """Runs one move to its end. Returns whether a node was killed while it ran."""
    await probe.write_everywhere(cluster.hosts)
    words = await prepare(cluster, dice, kind)
    print(" ".join(words))
    plan = await begin(cluster, words)
    victim = await choose_victim(cluster, dice, plan, kill.role)
    progress = await await_moment(cluster, plan, kill.moment)
    if progress:
        if kill.cancel == "before":
            await cancel(cluster, cluster.hosts[0])
        cluster.nodes[victim].kill()
        print(f"    killed {victim} ({kill.role}) at {progress['slots_done']} of {progress['slots_total']} slots")
        if kill.cancel == "after":
            await cancel(cluster, cluster.others(victim)[0])
        await asyncio.sleep(kill.down_s)
        cluster.nodes[victim].start()
    started = time.monotonic()
    status = await await_end(cluster)
    stopped = status["stopped"] if plan["id"] else None
    assert not stopped or (progress and kill.cancel), f"the move has stopped: {stopped}"
    if kind == "remove-node" and not stopped:
        assert all(node["address"] != words[1] for node in status["nodes"]), f"{words[1]} is still a member"
        cluster.discard(host_of(words[1]))
    await cluster.await_healthy()
    print(f"    {'cancelled' if stopped else 'done'} and healthy after {time.monotonic() - started:.1f} s")
    await check_deep(cluster)
    return bool(progress)


async def prepare(cluster: Cluster, dice: random.Random, kind: str) -> list[str]:
    """The words of a command of this kind. Starts the new node, if it needs one."""
    if kind == "add-node":
        host = cluster.start_another()
        await cluster.await_answers()
        return [kind, f"{host}:{PORT}", "--rebalance"]
    host = dice.choice(cluster.hosts[HOMES:] if kind == "remove-node" else cluster.hosts)
    address = f"{host}:{PORT}"
    if kind == "set-weight":
        return [kind, address, "3" if (await cluster.members())[host]["weight"] == 1 else "default"]
    if kind == "migrate":
        first = dice.randrange(len(SLOTS) // 2)
        return [kind, "--slots", f"{first}-{first + len(SLOTS) // 2}", "--to", address]
    return [kind, address]


async def begin(cluster: Cluster, words: list[str]) -> Any:
    """Returns the plan."""
    plans = []

    async def refusal() -> str | None:
        code, out, error = await cluster.admin(cluster.hosts[0], *words, "--max-bandwidth", BANDWIDTH, "--json")
        if code == 0:
            reply = json.loads(out)
            plans.append(reply.get("plan", reply))
            return None
        # A busy machine can cause a failover at any time, and the last victim may still be getting its slots back.
        assert any(reason in error for reason in (" down: ", "being recovered", "plan again")), error
        return error

    await eventually("the move begins", refusal)
    return plans[0]


async def choose_victim(cluster: Cluster, dice: random.Random, plan: Any, role: str) -> str:
    nodes = {host_of(node["address"]): node for node in plan["nodes"]}
    targets = [host for host, node in nodes.items() if node["slots_after"] > node["slots_before"]]
    sources = [host for host, node in nodes.items() if node["primaries_after"] < node["primaries_before"]]
    holders = [host for host, node in nodes.items() if node["slots_before"]]
    # In most plans, a node is the source of some slots and a replica of others.
    replicas = [host for host in holders if host not in sources + targets] or holders
    candidates = {"source": sources, "target": targets, "replica": replicas}
    pick = dice.random()
    if role == "config leader":
        return await cluster.config_leader()
    hosts = sorted(candidates[role] or cluster.hosts)
    return hosts[int(pick * len(hosts))]


async def await_moment(cluster: Cluster, plan: Any, moment: float) -> Any:
    """Returns the progress once that fraction of the slots is done, or None if the move has ended."""
    deadline = time.monotonic() + MOVE_LIMIT_S
    while progress := (await cluster.report("STATUS"))["rebalance"]:
        if progress["slots_done"] >= int(moment * plan["slots"]):
            return progress
        assert time.monotonic() < deadline, f"the move does not advance: {progress}"
        await asyncio.sleep(0.01)
    return None


async def cancel(cluster: Cluster, host: str) -> None:
    async def failure() -> str | None:
        code, _, error = await cluster.admin(host, "rebalance", "--cancel")
        return error if code else None

    await eventually("the move is cancelled", failure)


async def await_end(cluster: Cluster) -> Any:
    """Waits until no home node knows of a move or a leaving node. Returns the newest status."""
    statuses: list[Any] = []

    async def moving() -> str | None:
        statuses.clear()
        for host in cluster.hosts[:HOMES]:
            cluster.nodes[host].assert_alive()
            reply = await ask(host, "CAROUSEL", "STATUS")
            status = None if isinstance(reply, Error) else json.loads(reply)
            if not status or not is_healthy(status) or status["rebalance"] or status["leaving"]:
                return f"{host}: {reply}"
            statuses.append(status)
        return None

    await eventually("the move ends", moving, MOVE_LIMIT_S)
    return max(statuses, key=lambda status: status["config_version"])


async def check_deep(cluster: Cluster) -> Any:
    code, out, error = await cluster.admin(cluster.hosts[0], "check", "--deep", "--json")
    assert code == 0, f"check --deep: {out}{error}"
    return json.loads(out)
