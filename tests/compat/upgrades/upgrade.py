"""A rolling upgrade of a sharded cluster under load, from the last release in CAROUSEL_BEFORE_DIR to this build.

It needs that second build, so pytest collects this file only when it is named: `.ci/long upgrade`.
"""

import json

import pytest

import harness
import load
from conf_files import FileCluster
from ports import ask
from releases import (
    BEFORE,
    CURRENT,
    assert_all_decoded,
    await_newest_protocol,
    newest_protocol,
    old_admin,
    old_cluster,
    start,
    upgrade_node,
    upgrade_note,
)

LIBRARY = "#!lua name=kept\nredis.register_function('answer', function() return 42 end)"


@pytest.fixture
def cluster(tmp_path, stop_servers):
    return old_cluster(tmp_path)


def restart(cluster, node, build, writers):
    node.stop()
    start(node, build)
    cluster.settled(balanced=True, seconds=120)
    writers.await_progress()


def add_tls_port(node, directory):
    """Returns how CLUSTER SHARDS shows the port."""
    key, certificate = directory / "key.pem", directory / "certificate.pem"
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost"
    harness.run_tool(["openssl", *request.split(), "-keyout", key, "-out", certificate])
    port = str(harness.free_port())
    node.argv += ["--tls-port", port, "--tls-cert-file", str(certificate), "--tls-key-file", str(key)]
    node.argv += ["--tls-auth-clients", "no"]
    return f"tls-port\r\n:{port}\r\n".encode()


def test_a_cluster_is_upgraded_node_by_node_under_load(cluster, tmp_path):
    first, second, third = cluster.nodes
    assert ask(third.port, "ACL", "SETUSER", "early", "on", ">secret", "+get", "~*") == "OK"
    with load.Load(cluster.nodes, writers=3, keys=60) as writers:
        restart(cluster, first, CURRENT, writers)
        # There is a way back while an older member remains.
        restart(cluster, first, BEFORE, writers)
        restart(cluster, first, CURRENT, writers)
        note = upgrade_note(cluster, first)
        if newest_protocol(first) > newest_protocol(third):
            assert second.address in note and third.address in note and first.address not in note, note
        else:
            assert note == ""
        assert ask(first.port, "FUNCTION", "LOAD", LIBRARY) == "kept"
        assert ask(first.port, "ACL", "SETUSER", "mixed", "on", ">secret", "+get", "~*") == "OK"

        # Each build adds a node of the other build. Slots move in both directions.
        newer = start(cluster.new_node(), CURRENT)
        older = start(cluster.new_node(), BEFORE)
        old_admin(second, "add-node", newer.address)
        harness.admin(first, "add-node", older.address, "--rebalance", "--wait")
        cluster.nodes += [newer, older]
        old_admin(first, "check", "--deep")

        # A failover among mixed nodes, whose victim returns upgraded, and with settings that the cluster stores.
        second.kill()
        writers.await_progress()
        tls_port = add_tls_port(second, tmp_path)
        second.argv += ["--user", "declared", "on", ">secret", "+get", "~*"]
        start(second, CURRENT)
        cluster.settled(balanced=True, seconds=120)
        harness.eventually("an older node has it", lambda: tls_port in harness.call(older.port, "CLUSTER", "SHARDS"))

        restart(cluster, third, CURRENT, writers)
        restart(cluster, older, CURRENT, writers)
        await_newest_protocol(cluster)
        writers.await_progress()
    assert writers.violations(cluster.nodes) == []
    for node in cluster.nodes:
        assert ask(node.port, "FCALL", "answer", 0) == 42
        for user in ("early", "mixed", "declared"):
            harness.eventually(
                f"{node.name} knows {user}", lambda n=node, u=user: ask(n.port, "AUTH", u, "secret") == "OK"
            )
    assert_all_decoded(cluster)
    cluster.admin("check", "--deep")


def test_the_last_release_starts_on_an_upgraded_directory_unless_the_protocol_has_risen(cluster):
    first = cluster.nodes[0]
    old_protocol = newest_protocol(first)
    with load.connect(cluster.nodes) as client:
        client.set("kept", "yes")
    for node in cluster.nodes:
        upgrade_node(cluster, node)
    await_newest_protocol(cluster)
    has_risen = newest_protocol(first) > old_protocol

    first.stop()
    if has_risen:
        first.argv[0] = str(BEFORE / "carousel-server")
        status, said = first.refuses_to_start()
        assert status == 78, said
        start(first, CURRENT)
    else:
        start(first, BEFORE)
    cluster.settled(balanced=True, seconds=120)
    with load.connect(cluster.nodes) as client:
        assert client.get("kept") == "yes"
    cluster.admin("check", "--deep")


def listed_holders(node):
    page = json.loads(ask(node.port, "CAROUSEL", "LOCKS"))
    assert page["missing"] == []
    return {lock["key"]: lock["holders"][0]["host"] for lock in page["locks"]}


def test_every_node_lists_all_locks_in_either_protocol(cluster):
    names = {cluster.node_of(name): name for name in (f"lock{number}" for number in range(100))}
    for node, name in names.items():
        session = ask(node.port, "CO.OPEN", name, 600_000, "HOST", "web-1")
        assert ask(node.port, "CO.LOCK", name, session, 1) > 0
    holders = dict.fromkeys(names.values(), "web-1")

    def assert_all_list_them():
        for node in cluster.nodes:
            harness.eventually(f"{node.name} lists the locks", lambda node=node: listed_holders(node) == holders)

    for node in cluster.nodes:
        upgrade_node(cluster, node)
        assert_all_list_them()
    await_newest_protocol(cluster)
    assert_all_list_them()


@pytest.mark.parametrize(("members", "newcomer"), [(BEFORE, CURRENT), (CURRENT, BEFORE)], ids=["new", "old"])
def test_a_lone_node_of_either_build_joins_while_the_cluster_uses_the_old_protocol(members, newcomer, monkeypatch):
    monkeypatch.setenv("CAROUSEL_PASSWORD", "secret")
    text = "requirepass secret\n"
    with FileCluster() as cluster:
        cluster.password = "secret"
        # The first node stays at the last release, and so holds the protocol back.
        first = start(cluster.new_node(text), BEFORE)
        seed = start(cluster.new_node(text), members)
        cluster.nodes = [first, seed]
        old_admin(first, "create", first.address, seed.address)
        cluster.nodes.append(start(cluster.new_node(f"{text}join {seed.address}\n"), newcomer))
        harness.eventually("the node has joined", lambda: len(cluster.status()["nodes"]) == 3)
        cluster.admin("rebalance", "--wait")
        cluster.settled()
        cluster.admin("check", "--deep")


def test_a_lone_node_of_the_last_release_is_told_to_upgrade_once_the_protocol_has_risen(cluster):
    for node in cluster.nodes:
        upgrade_node(cluster, node)
    await_newest_protocol(cluster)
    older = start(cluster.new_node(), BEFORE)
    assert "Upgrade that node first" in harness.try_admin(cluster.nodes[0], "add-node", older.address).stderr
