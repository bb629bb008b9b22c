"""Transfers between accounts on different nodes, with readers, while a primary fails or slots move."""

import asyncio
import itertools
import json
import random
import time
from collections import Counter
from pathlib import Path

import ledger
from cluster import PATIENCE_S, Cluster, Setup, ask, eventually, running_cluster
from coordination import NODES, disturbed, schedule
from moves import check_deep
from resp import PROXY_PORT, Connection
from slots import send_until_done, slot_of
from tellers import READS, TIMEOUT_S, TRANSFERS, Branch, Teller, has_failed

ACCOUNTS = 8
# The clients of each node.
TELLERS = (TRANSFERS, TRANSFERS, READS)
# Requests outlast a failover with the default, and give up in the middle of it with the other.
WRITE_TIMEOUTS_MS = (5_000, 400)
# The load takes all processors. With the default lease, nodes keep failing over, and then wait long for their slots.
OPTIONS = ("--proxy-port", str(PROXY_PORT), "--failover-timeout", "1500")
# A failover and a recovery take a few seconds. The machine may be busy.
RELEASE_LIMIT_S = 20


async def bank(setup: Setup, directory: Path, seed: int, count: int) -> None:
    ledger.check_the_checker()
    dice = random.Random(seed)
    tally: Counter[str] = Counter()
    async with running_cluster(setup, directory, NODES, OPTIONS) as cluster:
        for number, name in enumerate(itertools.islice(schedule(dice), count), 1):
            for host in cluster.hosts:
                assert await ask(host, "CONFIG", "SET", "write-timeout", dice.choice(WRITE_TIMEOUTS_MS)) == "OK"
            # New accounts for each fault keep the values short.
            accounts = await spread_accounts(cluster, f"account:{number}:")
            branch = Branch(accounts, cluster.hosts, random.Random(dice.random()))
            took = await run_fault(cluster, branch, name)
            await audit(cluster, branch)
            print(f"{number:3} {name}: all accounts took a transfer after {took:.1f} s")
            tally += branch.tally
        await check_deep(cluster)
    print(", ".join(f"{times} {what}" for what, times in sorted(tally.items())))


async def spread_accounts(cluster: Cluster, prefix: str) -> list[str]:
    """Names without hash tags, from each primary in turn."""
    names: dict[str, list[str]] = {}

    # A node that has failed several times gets its slots back after up to a minute.
    async def only_primary() -> list[str] | None:
        primaries = {slot: entry.hosts[0] for entry in await cluster.ranges() for slot in entry.slots}
        names.clear()
        for name in (f"{prefix}{number}" for number in range(200)):
            names.setdefault(primaries[slot_of(name)], []).append(name)
        return list(names) if len(names) == 1 else None

    await eventually("several nodes are primaries", only_primary, 2 * PATIENCE_S)
    return [name for row in itertools.zip_longest(*names.values()) for name in row if name][:ACCOUNTS]


async def run_fault(cluster: Cluster, branch: Branch, name: str) -> float:
    """Returns how long it took, from the start of the fault, until everything was served again."""
    async with asyncio.TaskGroup() as tasks:
        for host, kinds in itertools.product(cluster.hosts, TELLERS):
            tasks.create_task(Teller(branch, host).run(kinds))
        await await_service(branch)
        started = time.monotonic()
        async with disturbed(cluster, [slot_of(account) for account in branch.accounts[: ACCOUNTS // 2]], name):
            # The failed node is still away, so its transactions must release their keys without it.
            await await_service(branch)
            took = time.monotonic() - started
        await await_service(branch)
        branch.stopping = True
    return took


async def await_service(branch: Branch) -> None:
    """Waits until every account has taken a new transfer, and every kind of request has succeeded."""
    since = time.monotonic()

    async def unserved() -> list[str]:
        return [name for name, start in branch.served.items() if start < since]

    await eventually("all accounts and kinds of request are served", unserved, RELEASE_LIMIT_S)


async def audit(cluster: Cluster, branch: Branch) -> None:
    """After the load, a plain write gets through to every account, and the history is strictly serializable."""
    await send_until_done({key: ("APPEND", key, "") for key in branch.accounts}, cluster.hosts, RELEASE_LIMIT_S)
    final: dict[str, str] = {}

    # One MGET, because a transfer whose client has given up may still take effect.
    async def failure() -> object:
        with Connection(cluster.hosts[0], TIMEOUT_S, port=PROXY_PORT) as connection:
            if has_failed(reply := await connection.call("MGET", *branch.accounts)):
                return reply
        final.update(zip(branch.accounts, reply, strict=True))
        return None

    start = time.monotonic()
    await eventually("the accounts are read", failure)
    branch.reads.append(ledger.Read(final, start, time.monotonic()))
    history = {"transfers": list(map(vars, branch.transfers)), "reads": list(map(vars, branch.reads))}
    try:
        branch.tally["transfers unknown and applied"] += ledger.check(branch.transfers, branch.reads, final)
    except ledger.AnomalyError:
        (cluster.directory / "history.json").write_text(json.dumps(history))
        raise
    branch.tally["reads"] += len(branch.reads)
