"""A rolling upgrade with load on every proxy port, from the last release in CAROUSEL_BEFORE_DIR to this build.

It needs that second build, so pytest collects this file only when it is named: `.ci/long upgrade`.
"""

import asyncio
import json
import random
import sys
from pathlib import Path

import pytest

import harness
from ledger import Ledger
from releases import BEFORE, CURRENT, assert_all_decoded, await_newest_protocol, old_admin, old_cluster, start

# At the end of the path, because both directories have a module `load`.
sys.path.append(str(Path(__file__).parents[2] / "faults"))

from proxy_clients import Round
from proxy_load import UNSHARDED, ProxyLoad, unsharded_databases


@pytest.fixture
def cluster(tmp_path, stop_servers):
    cluster = old_cluster(tmp_path, proxy=True)
    old_admin(cluster.nodes[0], "database", "unshard", *unsharded_databases(len(cluster.nodes)))
    return cluster


def unsharded_primary(cluster):
    databases = json.loads(old_admin(cluster.nodes[0], "database", "list", "--json"))["databases"]
    return next(node for node in cluster.nodes if node.address == databases[UNSHARDED]["primary"])


async def upgrade(cluster):
    # The primary of the unsharded database is second, so that each build forwards its requests to the other.
    second = unsharded_primary(cluster)
    first, third = (node for node in cluster.nodes if node is not second)
    steps = [
        (first, first.stop, CURRENT),
        # There is a way back while an older member remains.
        (first, first.stop, BEFORE),
        (first, first.stop, CURRENT),
        # A failover among mixed nodes.
        (second, second.kill, CURRENT),
        (third, third.stop, CURRENT),
    ]
    tags = list({cluster.node_of(tag): tag for tag in (f"t{number}" for number in range(100))}.values())
    proxies = {node: (harness.HOST, node.proxy_port) for node in cluster.nodes}
    anomalies = []
    for number, (node, end, build) in enumerate(steps, 1):
        shared = Round(f"step{number}", tags, random.Random(number))
        others = [proxy for other, proxy in proxies.items() if other is not node]
        load = ProxyLoad(shared, list(proxies.values()))
        async with load.running():
            with load.flushing():
                await asyncio.to_thread(end)
                await load.await_writes(others)
                await asyncio.to_thread(start, node, build)
                await asyncio.to_thread(cluster.settled, balanced=True, seconds=120)
                if node is third:
                    await asyncio.to_thread(await_newest_protocol, cluster)
        anomalies += [f"step {number}: {anomaly}" for anomaly in await load.audit(cluster.directory)]
        print(f"step {number}:", ", ".join(f"{times} {what}" for what, times in sorted(shared.tally.items())))
    assert not anomalies, "\n".join([f"the histories are in {cluster.directory}", *anomalies])
    assert_all_decoded(cluster)
    harness.admin(first, "check", "--deep")


def test_a_cluster_is_upgraded_node_by_node_under_proxy_load(cluster):
    # A node dies with the thread that started it, so all checks run before the event loop ends.
    asyncio.run(upgrade(cluster))


def test_mixed_nodes_move_slots_change_modes_and_catch_up(cluster):
    database = 15
    first, second, third = cluster.nodes
    with Ledger([node.proxy_port for node in cluster.nodes], (database,)) as ledger:
        newest = cluster.add()
        cluster.admin("rebalance", "--wait")
        cluster.admin("database", "unshard", database, node=newest)
        ledger.await_writes()
        old_admin(first, "database", "shard", database)
        for node, build in [(newest, CURRENT), (first, BEFORE), (first, CURRENT), (second, CURRENT), (third, CURRENT)]:
            node.kill()
            ledger.await_writes()
            start(node, build)
            cluster.settled(balanced=True, seconds=120)
        await_newest_protocol(cluster)
    cluster.admin("mode", "standalone")
    ledger.check(first.port)
    assert_all_decoded(cluster)
    cluster.admin("check", "--deep")
