"""The key counts and the lag that `INFO` and `/metrics` show follow the data."""

import re

import harness
from harness import eventually
from monitoring import fetch
from ports import Client, ask, info

DATABASES = (0, 1, 15)


def assert_counts_match_keys(nodes):
    for node in nodes:
        listed = {}
        for database in DATABASES:
            with Client(node.port, database) as client:
                if keys := client.call("KEYS", "*"):
                    expiring = sum(ttl > 0 for ttl in client.pipeline(*(["TTL", key] for key in keys)))
                    listed[f"db{database}"] = [f"keys={len(keys)}", f"expires={expiring}"]
        assert {name: row.split(",")[:2] for name, row in info(node, "keyspace").items()} == listed


def test_key_counts_follow_commands_moves_and_restarts():
    with harness.Cluster(proxy=True).create(3) as cluster:
        for database in DATABASES:
            with Client(cluster.nodes[0].proxy_port, database) as client:
                client.pipeline(*(["SET", key, 1, "EX", 5000] for key in range(200)))
                client.pipeline(*(["PERSIST", key] for key in range(100)), ["DEL", *range(90, 110)])
                client.pipeline(["RENAME", 150, "new"], ["COPY", 151, "copy", "DB", 1])
        assert_counts_match_keys(cluster.nodes)
        cluster.add()
        cluster.admin("rebalance")
        cluster.settled(balanced=True)
        assert_counts_match_keys(cluster.nodes)
        assert ask(cluster.nodes[0].proxy_port, "FLUSHDB") == "OK"
        cluster.nodes[1].stop()
        cluster.nodes[1].start()
        cluster.settled(balanced=True)
        assert_counts_match_keys(cluster.nodes)


def test_an_idle_primary_keeps_publishing_the_lag_of_a_frozen_replica():
    with harness.Cluster(admin=True, lease_ms=60_000).create(3) as cluster:
        primary = cluster.node_of("a")
        frozen = next(node for node in reversed(cluster.nodes) if node is not primary)
        frozen.suspend()
        assert ask(primary.port, "SET", "a", 1) == "OK"
        pattern = rf"carousel_replica_lag_seconds\{{.*{frozen.address}.*\}} (\S+)"
        lags = [0]

        # After five idle periods, a shard without lag publishes only every fifth. So one shorter step is enough.
        def grows_by_a_short_step():
            lags.append(float(re.search(pattern, fetch(f"http://{primary.admin_address}/metrics"))[1]))
            return lags[-2] > 7 and 0 < lags[-1] - lags[-2] < 4

        eventually("the lag is published again", grows_by_a_short_step)
