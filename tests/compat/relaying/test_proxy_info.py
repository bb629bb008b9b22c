"""`INFO keyspace` covers the cluster for clients that see it as one server."""

import re

import harness
from harness import eventually
from ports import Client, ask, multi

#: By database, its keys and those of them that expire.
COUNTS = {database: (50 + database, 1) for database in range(4)}


def counts_in(info):
    lines = re.findall(r"db(\d+):keys=(\d+),expires=(\d+)", info)
    return {int(database): (int(keys), int(expiring)) for database, keys, expiring in lines}


def fill(cluster):
    cluster.admin("database", "unshard", 1, 2, 3)
    for database, (keys, _) in COUNTS.items():
        with Client(cluster.nodes[0].proxy_port, database) as client:
            assert client.pipeline(*(["SET", key, 1] for key in range(keys)), ["EXPIRE", 0, 5000])[-1] == 1


def await_counts(port, *sections):
    eventually("all databases are counted", lambda: counts_in(ask(port, "INFO", *sections)) == COUNTS)


def test_each_key_counts_once_also_after_a_failover():
    with harness.Cluster(proxy=True, replica=True, lease_ms=harness.SHORT_LEASE_MS).create(3) as cluster:
        fill(cluster)
        with Client(cluster.nodes[0].proxy_port) as client:
            eventually("a transaction sees all", lambda: counts_in(client.pipeline(*multi(["INFO"]))[-1][0]) == COUNTS)
        for node in cluster.nodes:
            await_counts(node.proxy_port, "keyspace")
            await_counts(node.replica_port)
        *survivors, dead = cluster.nodes
        dead.kill()
        eventually(
            "the client ports of the survivors share the keys",
            lambda: sum(counts_in(ask(node.port, "INFO"))[0][0] for node in survivors) == COUNTS[0][0],
        )
        await_counts(survivors[0].proxy_port)


def test_nodes_that_are_down_keep_their_last_counts():
    with harness.Cluster(proxy=True).create(3) as cluster:
        fill(cluster)
        asked, frozen, dead = cluster.nodes
        await_counts(asked.proxy_port)
        frozen.suspend()
        dead.kill()
        for _ in range(20):
            assert counts_in(ask(asked.proxy_port, "INFO", "keyspace")) == COUNTS
