"""A rolling upgrade of a standalone cluster under load, from the last release in CAROUSEL_BEFORE_DIR to this build.

It needs that second build, so pytest collects this file only when it is named: `.ci/long upgrade`.
"""

import pytest

import harness
from holders import started
from ledger import Ledger
from ports import ask
from releases import (
    BEFORE,
    CURRENT,
    assert_all_decoded,
    await_newest_protocol,
    old_admin,
    old_cluster,
    start,
    upgrade_node,
)
from test_package_waits import Crowd, await_tally, run_all, start_crowd, take_locks, write_settings

KEYS = harness.size(20_000, 300_000)


@pytest.fixture
def cluster(tmp_path, stop_servers):
    return old_cluster(tmp_path, "--standalone")


def test_a_standalone_cluster_is_upgraded_and_then_sharded_under_load(cluster):
    first, second, third = cluster.nodes
    old_admin(first, "config", "set", "compress-values", "yes", "local-reads", "yes")
    old_admin(first, "load", "--fill", "--keys", KEYS)
    steps = [
        (first, first.stop, CURRENT),
        # There is a way back while an older member remains.
        (first, first.stop, BEFORE),
        (first, first.stop, CURRENT),
        (second, second.kill, CURRENT),
        (third, third.stop, CURRENT),
    ]
    # Each node is the primary of one of these databases.
    with Ledger([node.port for node in cluster.nodes], (0, 1, 2)) as ledger:
        for node, end, build in steps:
            end()
            ledger.await_writes()
            start(node, build)
            cluster.settled(balanced=True, seconds=120)
        await_newest_protocol(cluster)
        for node in cluster.nodes:
            for setting in ("compress-values", "local-reads"):
                assert ask(node.port, "CONFIG", "GET", setting) == [setting, "yes"]
        ledger.take_errors()
        cluster.admin("database", "shard", 0, "--only", "load:")
        assert ledger.take_errors() == []
        # The older tool has the older Rust client.
        old_admin(first, "load", "--verify", "--keys", KEYS)
        cluster.admin("database", "shard", 0)
        assert ledger.take_errors() == []
    ledger.check(second.port)
    cluster.admin("load", "--verify", "--keys", KEYS)
    cluster.admin("check", "--deep")
    assert_all_decoded(cluster)


def test_the_python_package_keeps_its_watches_and_waiters_through_the_upgrade(cluster):
    first, second, third = cluster.nodes
    crowd = Crowd(watches=2, rivals=1, loners=1)
    release_while_mixed, release_afterwards = take_locks(first.port, crowd)
    timing = {"ttlMs": 600_000, "marginMs": 0}
    with started(cluster.directory, ["redis-py"], topology="address", ports=[first.port], **timing) as holders:

        def assert_served(value, grants):
            write_settings(first.port, crowd, value)
            await_tally(holders, crowd, value, grants)

        start_crowd(holders, first.port, crowd)
        upgrade_node(cluster, second)
        assert_served("older", 0)
        upgrade_node(cluster, first)
        run_all(first.port, [release_while_mixed])
        assert_served("mixed", 1)
        upgrade_node(cluster, third)
        await_newest_protocol(cluster)
        assert_served("upgraded", 1)
        run_all(first.port, [release_afterwards])
        assert_served("released", 2)
