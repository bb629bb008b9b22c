"""The Rust client in sharded and unsharded databases, by way of `cluster-admin load`, `lock` and `watch`."""

import pytest

import harness
from deployment import databases, primary_of
from harness import admin, eventually
from moments import Program, refusal
from ports import Client, Error, command_stats

pytestmark = pytest.mark.usefixtures("stop_servers")
KEYS = 200
LOAD = ["load", "--keys", KEYS, "--fill", "--verify"]


@pytest.fixture(scope="module")
def standalone():
    with harness.Cluster().create(3, "--standalone", "--server-scope", "node") as cluster:
        yield cluster


def calls(node, command):
    """A relayed command is counted by the node that its client has asked."""
    return command_stats(node).get(command, {}).get("calls", 0)


def nodes_asked(cluster, command, *arguments):
    before = {node: calls(node, command) for node in cluster.nodes}
    cluster.admin(*arguments)
    return {node for node in cluster.nodes if calls(node, command) > before[node]}


@pytest.mark.parametrize("database", [0, 1, 2])
def test_a_load_asks_only_the_primary_of_its_database(standalone, database):
    for command in ("set", "get"):
        assert nodes_asked(standalone, command, *LOAD, "--database", database) == {primary_of(standalone, database)}
    assert databases(standalone.nodes[0])[database]["keys"] == KEYS


def test_reads_follow_their_policy(standalone):
    replicas = set(standalone.nodes) - {primary_of(standalone, 3)}
    load = [*LOAD, "-n", 3, "--rate", 500, "--duration", "200ms", "--read-from", "replica"]
    eventually("both replicas are asked", lambda: nodes_asked(standalone, "get", *load) >= replicas)


def test_writes_take_their_own_quorum(standalone):
    assert nodes_asked(standalone, "set", *LOAD, "-n", 4, "--write-quorum", 3) == {primary_of(standalone, 4)}


def test_a_running_client_finds_a_new_primary_without_a_redirection(standalone, tmp_path):
    old = primary_of(standalone, 5)
    new = next(node for node in standalone.nodes if node is not old)
    with Program(tmp_path, old, "load", "-n", 5, "--rate", 100, "--duration", "5m", "--get-ratio", 0):
        eventually("the load runs", lambda: databases(old)[5]["keys"])
        before = calls(new, "set")
        admin(old, "migrate", "--slots", databases(old)[5]["slot"], "--to", new.address, "--wait")
        eventually("the new primary is asked", lambda: calls(new, "set") > before)


def test_a_database_that_does_not_exist_is_refused(standalone):
    for command in (["load", "-n", 99], ["lock", "a", "-n", 99, "--", "true"], ["watch", "a", "-n", 99]):
        assert "DB index is out of range" in refusal(standalone.nodes[0], *command)


@pytest.mark.parametrize("database", [0, 1])
def test_a_sharded_cluster_serves_both_modes_without_a_proxy_port(trio, tmp_path, database):
    node = trio.nodes[0]
    assert nodes_asked(trio, "set", *LOAD, "-n", database) == set(trio.nodes)
    admin(node, "database", "unshard", database)
    trio.settled()
    trio.admin(*LOAD, "-n", database)
    lock = ["lock", "deploy", "-n", database, "--ttl", "10m", "--kill-after", "100ms"]
    with Client(node.port) as client, Program(tmp_path, node, *lock, "--label", "first", "--", "sleep", 600):
        assert client.pipeline(["CLIENT", "FORWARD", "ALL"], ["SELECT", database]) == ["OK", "OK"]
        assert client.call("CLIENT", "FORWARD", "SLOT") == databases(node)[database]["slot"]
        eventually("the lock is held", lambda: client.call("EXISTS", "deploy") == 1)
        assert "first" in admin(node, "watch", "deploy", "-n", database, "--count", 0)
        assert harness.try_admin(node, *lock, "--wait", "200ms", "--", "true").returncode == 75
        admin(node, "lock", "deploy", "-n", 9, "--no-wait", "--", "true")
        assert isinstance(client.pipeline(["RESET"], ["SELECT", database])[1], Error)
