"""A rolling upgrade with load on every proxy port, from the build in CAROUSEL_BEFORE_DIR to this one.

That build must speak peer protocol 5 or later. pytest collects this file only when it is named: `.ci/long upgrade`.
"""

import asyncio
import json
import random
import sys
from pathlib import Path

import pytest

import harness
from ledger import Ledger
from moments import refusal
from ports import Client, ask
from upgrade import BEFORE, CURRENT, newest_protocol, start, upgrade_note

# At the end of the path, because both directories have a module `load`.
sys.path.append(str(Path(__file__).parents[1] / "faults"))

from proxy_clients import Round
from proxy_load import UNSHARDED, ProxyLoad, unsharded_databases

NODES = 3


def old_admin(node, *words):
    return harness.run_tool([BEFORE / "cluster-admin", "--node", node.address, *words])


@pytest.fixture
def old_cluster(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path)
    for port in harness.free_ports(NODES):
        cluster.nodes.append(
            start(harness.carousel(tmp_path, port, lease_ms=harness.SHORT_LEASE_MS, proxy=True), BEFORE)
        )
    old_admin(cluster.nodes[0], "create", *(node.address for node in cluster.nodes))
    cluster.settled()
    old_admin(cluster.nodes[0], "database", "unshard", *unsharded_databases(NODES))
    return cluster


def unsharded_primary(cluster):
    databases = json.loads(old_admin(cluster.nodes[0], "database", "list", "--json"))["databases"]
    return next(node for node in cluster.nodes if node.address == databases[UNSHARDED]["primary"])


def await_newest_protocol(cluster):
    for node in cluster.nodes:
        harness.eventually(f"{node.name} uses its newest protocol", lambda node=node: not upgrade_note(cluster, node))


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
    old_protocol, anomalies = newest_protocol(third), []
    for number, (node, end, build) in enumerate(steps, 1):
        shared = Round(f"step{number}", tags, random.Random(number))
        others = [proxy for other, proxy in proxies.items() if other is not node]
        # While the old build starts, it takes unsharded databases for sharded ones. It gets clients in the next step.
        used = others if build.samefile(BEFORE) else list(proxies.values())
        load = ProxyLoad(shared, used, trusts_refused_flushes=False)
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
        if node is not third and newest_protocol(node) > old_protocol:
            assert f"still uses peer protocol {old_protocol}" in upgrade_note(cluster, node)
    assert not anomalies, "\n".join([f"the histories are in {cluster.directory}", *anomalies])
    for node in cluster.nodes:
        assert "does not decode" not in node.log_path.read_text()
    harness.admin(first, "check", "--deep")


def test_a_cluster_is_upgraded_node_by_node_under_proxy_load(old_cluster):
    # A node dies with the thread that started it, so all checks run before the event loop ends.
    asyncio.run(upgrade(old_cluster))


def test_mixed_nodes_move_slots_and_catch_up_and_modes_change_after_the_last_upgrade(old_cluster):
    cluster, database = old_cluster, 15
    first, second, third = cluster.nodes
    with Ledger([node.proxy_port for node in cluster.nodes], (database,)) as ledger:
        newest = cluster.add(lease_ms=harness.SHORT_LEASE_MS, proxy=True)
        cluster.admin("rebalance", "--wait")
        if newest_protocol(first) < 7:
            for change in (["mode", "standalone"], ["database", "unshard", database]):
                assert "upgrade" in refusal(newest, *change).lower()
        for node, build in [(newest, CURRENT), (first, BEFORE), (first, CURRENT), (second, CURRENT), (third, CURRENT)]:
            node.kill()
            ledger.await_writes()
            start(node, build)
            cluster.settled(balanced=True)
        await_newest_protocol(cluster)
    cluster.admin("mode", "standalone")
    ledger.check(first.port)
    cluster.admin("check", "--deep")


def test_database_rules_wait_for_the_last_upgrade(old_cluster):
    first, *others = old_cluster.nodes
    if newest_protocol(first) >= 7:
        pytest.skip("the older build has these rules")

    def restart(node):
        node.stop()
        start(node, CURRENT)
        old_cluster.settled()

    restart(first)
    for rule in ("db=9", "resetdbs", "(db=9)"):
        assert "need peer protocol 7" in ask(first.port, "ACL", "SETUSER", "shop", rule).text
    assert ask(first.port, "ACL", "SETUSER", "shop", "on", "nopass", "+@all", "alldbs") == "OK"
    assert ask(first.port, "ACL", "LIST") == ask(others[0].port, "ACL", "LIST")
    others[0].argv += ["--user", "declared", "on", "nopass", "+@all", "db=9"]
    restart(others[0])
    harness.eventually("the node says why it waits", lambda: "need peer protocol 7" in others[0].log_path.read_text())
    assert "declared" not in ask(others[1].port, "ACL", "USERS")
    restart(others[1])
    await_newest_protocol(old_cluster)
    harness.eventually("the line is stored", lambda: "declared" in ask(first.port, "ACL", "USERS"))
    assert ask(first.port, "ACL", "SETUSER", "shop", "db=9") == "OK"
    for node in old_cluster.nodes:
        for name in ("shop", "declared"):
            with Client(node.port) as client:
                assert client.pipeline(["AUTH", name, "any"], ["SELECT", 9]) == ["OK", "OK"]
                assert client.call("SELECT", 0).text.startswith("NOPERM")
