"""No node calls a cluster healthy while it refuses or holds back writes."""

import pytest

import harness
import healing
from deployment import primary_of
from harness import eventually
from healing import findings
from ports import Client, Error, ask

pytestmark = pytest.mark.usefixtures("stop_servers")


def standalone(directory, *settings):
    return harness.Cluster(directory, shards=3, settings=settings).create(3, "--standalone")


def test_a_cache_has_full_memory_only_if_it_has_nothing_to_evict(tmp_path):
    cluster = standalone(tmp_path, "--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru")
    with Client(primary_of(cluster).port) as client:
        for first in range(0, 1200, 200):
            assert client.pipeline(*[["SET", first + key, "x" * 20_000] for key in range(200)]) == ["OK"] * 200
            assert not any("memory-full" in findings(node) for node in cluster.nodes)
        assert client.call("DBSIZE") < 1200
        # The empty tables alone take more.
        cluster.admin("config", "set", "maxmemory", "1mb")
        eventually("writes are refused", lambda: isinstance(client.call("SET", "key", "value"), Error))
    eventually("all nodes say so", lambda: all("memory-full" in findings(node) for node in cluster.nodes))


def test_the_other_nodes_name_the_node_that_a_script_blocks(tmp_path):
    cluster = standalone(tmp_path, "--busy-reply-threshold", "100")
    primary = primary_of(cluster)
    other = next(node for node in cluster.nodes if node is not primary)
    with Client(primary.port) as client:
        client.send(["EVAL", "while true do end", 1, "key"])
        finding = eventually("the script is found", lambda: findings(other).get("script-busy"))
        assert finding["severity"] == "outage" and primary.address in finding["text"]
        assert ask(primary.port, "SCRIPT", "KILL") == "OK"
        assert isinstance(client.reply(), Error)
    eventually("the finding ends", lambda: "script-busy" not in findings(other))


def test_a_pause_is_shown_until_it_ends(tmp_path):
    first, second, _ = standalone(tmp_path).nodes
    assert ask(first.port, "CLIENT", "PAUSE", 60_000, "WRITE") == "OK"
    eventually("the pause is found", lambda: "paused" in findings(second))
    assert ask(first.port, "CLIENT", "UNPAUSE") == "OK"
    eventually("the finding ends", lambda: "paused" not in findings(second))


def test_a_node_that_has_not_joined_fails_status(tmp_path):
    node = harness.carousel(tmp_path, settings=["--join", f"{harness.HOST}:{harness.free_port()}"])
    node.start()
    eventually("it has one finding", lambda: list(findings(node)) == ["node-refuses-data"])
    assert harness.try_admin(node, "status").returncode == healing.FOUND_A_PROBLEM
