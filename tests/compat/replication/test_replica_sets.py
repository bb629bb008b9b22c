"""A cluster keeps few replica sets while it grows and shrinks, and a scattered one is regrouped."""

import json

import pytest

import harness
import load
from ports import ask, info

KEYS = 24_000
VALUE = "v" * 1000


def replica_sets(cluster):
    ranges = json.loads(ask(cluster.nodes[0].port, "CAROUSEL", "SLOTS"))["ranges"]
    return len({frozenset(run["replicas"]) for run in ranges})


def doctor(cluster):
    return json.loads(harness.try_admin(cluster.nodes[0], "doctor", "--json").stdout)


def spare_nodes(cluster, count):
    nodes = [cluster.new_node() for _ in range(count)]
    harness.start_all(nodes)
    return nodes


def scatter(cluster):
    """Gives each node some slots of every other, as the smallest plans do."""
    for turn, node in enumerate(cluster.nodes):
        ranges = ",".join(f"{first}-{first + 99}" for first in range(100 * turn, 16000, 800))
        cluster.admin("migrate", "--slots", ranges, "--to", node.address, "--wait")


@pytest.mark.long
def test_several_nodes_join_in_one_plan_and_single_changes_keep_one_set_per_node(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=3).create(3)
    *several, single = spare_nodes(cluster, 6)
    addresses = [node.address for node in several]
    assert ask(single.port, "SET", "key", "value") == "OK"
    for wrong, why in [(addresses[0], "named twice"), (f"{harness.HOST}:{harness.free_port()}", "cannot connect")]:
        assert why in harness.try_admin(cluster.nodes[0], "add-node", *addresses, wrong, "--rebalance").stderr
    planned = json.loads(cluster.admin("add-node", *addresses, "--rebalance", "--dry-run", "--json"))
    assert (len(planned["nodes"]), planned["grouping"]["replica_sets_after"], len(cluster.status()["nodes"])) == (
        8,
        8,
        3,
    )

    with load.Load(cluster.nodes) as writers:
        assert (
            "repeat the command"
            in harness.try_admin(cluster.nodes[0], "add-node", *addresses[:2], single.address).stderr
        )
        assert "is a member already" in cluster.admin("add-node", *addresses, "--rebalance", "--wait")
        cluster.nodes += several
        assert replica_sets(cluster) == 8

        assert ask(single.port, "FLUSHALL") == "OK"
        assert "times the least amount, and so leaves 9" in cluster.admin(
            "add-node", single.address, "--rebalance", "--dry-run"
        )
        planned = json.loads(cluster.admin("add-node", single.address, "--rebalance", "--wait", "--json"))
        assert planned["grouping"]["copies_min"] < planned["plan"]["copies"] <= 2 * planned["grouping"]["copies_min"]
        assert replica_sets(cluster) == 9
        cluster.admin("remove-node", single.address, "--wait")
        assert replica_sets(cluster) == 8
        writers.await_progress()
    assert writers.violations(cluster.nodes) == []
    assert "nothing to do" in cluster.admin("rebalance") and "nothing to do" in cluster.admin("rebalance", "--regroup")
    assert doctor(cluster)["replica_sets"]["stop_writes"] == {"size": 2, "critical": 16, "possible": 28}


@pytest.mark.long
def test_nearly_full_nodes_are_regrouped_in_steps_and_lose_no_key(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=3).create(8)
    scatter(cluster)
    with load.connect(cluster.nodes) as client:
        pipeline = client.pipeline()
        for number in range(KEYS):
            pipeline.set(f"key:{number}", VALUE)
        pipeline.execute()
    assert any("--regroup" in note for note in doctor(cluster)["notes"])
    # Replication takes an eighth of so small a limit, and moves leave a quarter of the rest free.
    used = max(int(info(node, "memory")["used_memory_dataset"]) for node in cluster.nodes)
    for node in cluster.nodes:
        assert ask(node.port, "CONFIG", "SET", "maxmemory", used * 4 // 3 * 8 // 7) == "OK"

    with load.Load(cluster.nodes) as writers:
        assert cluster.admin("rebalance", "--regroup", "--wait").count("rebalanced") > 1
        writers.await_progress()
    assert writers.violations(cluster.nodes) == [] and not [error for error in writers.errors() if "OOM" in error]
    assert replica_sets(cluster) == 8 and not doctor(cluster)["replica_sets"]["is_scattered"]
    assert sum(ask(node.port, "DBSIZE") for node in cluster.nodes) >= KEYS

    cluster.add(settings=["--maxmemory", used * 3 // 4, "--maxmemory-policy", "allkeys-lru"])
    assert "would need about" in harness.try_admin(cluster.nodes[0], "rebalance", "--regroup").stderr
