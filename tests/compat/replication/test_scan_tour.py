"""A cluster client that scans the primaries in turn finds every key, although slots change their primary."""

import pytest

import harness
from ports import Client

KEYS = [f"key:{number}" for number in range(600)]


def filled(shards):
    cluster = harness.Cluster(proxy=True, shards=shards).create(3)
    with Client(cluster.nodes[0].proxy_port) as client:
        assert set(client.pipeline(*(["SET", key, 1] for key in KEYS))) == {"OK"}
    return cluster


def scan(node, cursor="0"):
    keys = []
    with Client(node.port) as client:
        while True:
            cursor, found = client.call("SCAN", cursor, "COUNT", 50)
            keys += found
            if cursor == "0":
                return keys


@pytest.mark.parametrize("shards", [1, 3])
def test_a_node_lists_the_slots_that_it_has_given_up_during_the_scan(shards):
    with filled(shards) as cluster:
        first, second, third = cluster.nodes
        found = scan(first)
        with Client(second.port) as client:
            cursor, begun = client.call("SCAN", 0, "COUNT", 50)
        cluster.admin("failover", second.address)
        cluster.admin("migrate", "--slots", "0-16383", "--to", first.address, "--wait")
        assert set(found + begun + scan(second, cursor) + scan(third)) == set(KEYS)


def test_a_node_that_has_restarted_during_the_scan_lists_its_former_slots():
    with filled(3) as cluster:
        first, second, third = cluster.nodes
        found = scan(first)
        cluster.admin("failover", second.address)
        second.stop()
        second.start()
        assert set(found + scan(second) + scan(third)) == set(KEYS)


def test_a_scan_that_begins_after_a_move_finds_each_key_once():
    with filled(3) as cluster:
        cluster.admin("migrate", "--slots", "0-9000", "--to", cluster.nodes[0].address, "--wait")
        cluster.settled()
        assert sorted(key for node in cluster.nodes for key in scan(node)) == sorted(KEYS)
