"""A rolling upgrade under load, from the earlier build in CAROUSEL_BEFORE_DIR to this one.

It needs that second build, so pytest collects this file only when it is named: `.ci/long upgrade`.
"""

import json
import os
import shutil
from pathlib import Path

import pytest

import harness
import load

BEFORE = Path(os.environ["CAROUSEL_BEFORE_DIR"])
CURRENT = harness.BIN_DIR
NEEDS_UPGRADE = b"need peer protocol 3, but this cluster still uses 2"
LIBRARY = "#!lua name=kept\nredis.register_function('answer', function() return 42 end)"


def start(node, build):
    node.argv[0] = str(build / "carousel-server")
    return node.start()


def call(node, *words):
    return harness.call(node.port, *words)


def restart(cluster, node, build, writers):
    node.stop()
    start(node, build)
    cluster.settled(balanced=True, seconds=120)
    writers.await_progress()


def try_new_commands(node):
    """The replies to what protocol 3 added, on a key of which the node is the primary."""
    with harness.Raw(node.port) as raw:
        key = next(key for key in range(1000) if not raw.call("EXISTS", key).startswith(b"-"))
        put = ("CO.PUT", key, "VALUE", "1")
        replies = [raw.call("ACL", "SETUSER", "reader", "on", ">secret", "+get", "~*"), raw.call(*put)]
        raw.call("MULTI")
        return [*replies, raw.call(*put) + raw.call("EXEC")]


def add_tls_port(node, directory):
    key, certificate = directory / "key.pem", directory / "certificate.pem"
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost"
    harness.run_tool(["openssl", *request.split(), "-keyout", key, "-out", certificate])
    port = str(harness.free_port())
    node.argv += ["--tls-port", port, "--tls-cert-file", str(certificate), "--tls-key-file", str(key)]
    node.argv += ["--tls-auth-clients", "no"]
    return f"tls-port\r\n:{port}\r\n".encode()


def upgrade_note(cluster, node):
    return "".join(note for note in cluster.status(node)["notes"] if "peer protocol" in note)


def newest_protocol(node):
    return json.loads(call(node, "CAROUSEL", "PROBE").split(b"\r\n", 1)[1])["peer_protocol_max"]


@pytest.fixture
def old_cluster(tmp_path):
    cluster = harness.Cluster(tmp_path)
    try:
        cluster.nodes = [
            start(harness.carousel(tmp_path, port, lease_ms=harness.SHORT_LEASE_MS), BEFORE)
            for port in harness.free_ports(3)
        ]
        harness.run_tool([BEFORE / "cluster-admin", "create", *(node.address for node in cluster.nodes)])
        cluster.settled()
        yield cluster
    finally:
        for process in list(harness.RUNNING):
            process.kill()


def test_a_cluster_is_upgraded_node_by_node_under_load(old_cluster, tmp_path):
    cluster = old_cluster
    first, second, third = cluster.nodes
    with load.Load([first, second, third], writers=2, keys=60) as writers:
        restart(cluster, first, CURRENT, writers)
        # There is a way back while an older member remains.
        restart(cluster, first, BEFORE, writers)
        restart(cluster, first, CURRENT, writers)
        assert all(NEEDS_UPGRADE in reply for reply in try_new_commands(first))
        note = upgrade_note(cluster, first)
        assert second.address in note and third.address in note and first.address not in note, note
        assert call(first, "FUNCTION", "LOAD", LIBRARY) == b"$4\r\nkept\r\n"

        # Each build adds a node of the other build. Slots move in both directions.
        newer, older = start(harness.carousel(tmp_path), CURRENT), start(harness.carousel(tmp_path), BEFORE)
        harness.admin(second, "add-node", newer.address)
        harness.admin(first, "add-node", older.address, "--rebalance", "--wait")
        cluster.nodes += [newer, older]
        harness.run_tool([BEFORE / "cluster-admin", "--node", first.address, "check", "--deep"])

        # A failover among mixed nodes, whose victim returns upgraded.
        second.kill()
        writers.await_progress()
        # Settings whose config entries must wait for the last member.
        tls_port = add_tls_port(second, tmp_path)
        shard_port = harness.free_ports(harness.SHARDS)[0]
        third.argv += ["--announce-shards", "yes", "--shard-port", str(shard_port)]
        second.argv += ["--user", "declared", "on", ">secret", "+get", "~*"]
        start(second, CURRENT)
        cluster.settled(balanced=True, seconds=120)
        restart(cluster, third, CURRENT, writers)

        # A member that is down may come back with the older build.
        older.stop()
        backup = shutil.copytree(older.directory, tmp_path / "backup")
        writers.await_progress()
        assert all(NEEDS_UPGRADE in reply for reply in try_new_commands(first))
        assert tls_port not in call(first, "CLUSTER", "SHARDS")
        assert b":%d@" % shard_port not in call(first, "CLUSTER", "NODES")
        start(older, CURRENT)
        cluster.settled(balanced=True, seconds=120)
        newest = newest_protocol(first)
        for node in cluster.nodes:
            harness.eventually(f"{node.name} uses protocol {newest}", lambda node=node: not upgrade_note(cluster, node))
        assert not any(b"-ERR" in reply for reply in try_new_commands(first))
        harness.eventually("the TLS port is published", lambda: tls_port in call(first, "CLUSTER", "SHARDS"))
        harness.eventually("the shard is listed", lambda: b":%d@" % shard_port in call(first, "CLUSTER", "NODES"))
        writers.await_progress()
    assert writers.violations(cluster.nodes) == []
    for node in cluster.nodes:
        assert call(node, "FCALL", "answer", 0) == b":42\r\n"
        for user in ("reader", "declared"):
            harness.eventually(
                f"{node.name} knows {user}", lambda n=node, u=user: call(n, "AUTH", u, "secret") == b"+OK\r\n"
            )
        assert "does not decode" not in node.log_path.read_text()
    harness.admin(first, "check", "--deep")

    # From now on the older build can neither join nor restart, even from a backup.
    stranger = start(harness.carousel(tmp_path), BEFORE)
    with pytest.raises(AssertionError, match=f"speaks peer protocol 2, but the cluster needs {newest}"):
        harness.admin(first, "add-node", stranger.address)
    older.stop()
    older.argv[0] = str(BEFORE / "carousel-server")
    status, said = older.refuses_to_start()
    assert status == 78, said
    shutil.rmtree(older.directory)
    backup.rename(older.directory)
    start(older, BEFORE)
    harness.eventually("it logs the reason", lambda: f"speaks peer protocol version {newest}" in older.log_tail())
    older.kill()
    start(older, CURRENT)
    cluster.settled(balanced=True, seconds=120)
    harness.admin(first, "check", "--deep")
