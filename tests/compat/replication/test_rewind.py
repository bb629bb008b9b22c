"""A deposed primary gets what it has missed and what it must undo, and not its whole database."""

from contextlib import ExitStack

import pytest

import harness
import peer_relay
from deployment import primary_of
from harness import eventually
from ports import Client, ask, info

pytestmark = pytest.mark.usefixtures("stop_servers")

KEYS = 2_000
SURPLUS = [["SET", "key:0", "lost"], ["RENAME", "key:1", "renamed"], ["RPUSH", "jobs", "lost"]]
MISSED = [["APPEND", "key:0", "!"], ["RENAME", "key:1", "key:2"], ["RPUSH", "jobs", "kept"], ["DEL", "key:3"]]


def total(nodes, field):
    return sum(int(info(node, "everything")[field]) for node in nodes)


def diverge(stack, directory, surplus, *options):
    """A standalone cluster whose primary has crashed with records that no other node has, and has returned."""
    cluster = harness.Cluster(directory, shards=3, lease_ms=harness.SHORT_LEASE_MS)
    cluster.form(peer_relay.add_relays(stack, [cluster.new_node() for _ in range(3)]), "--standalone", *options)
    deposed = primary_of(cluster)
    others = [node for node in cluster.nodes if node is not deposed]
    with Client(deposed.port) as client:
        client.pipeline(*(["SET", f"key:{number}", "v" * 1_000] for number in range(KEYS)), ["WAIT", 2, 0])
        with peer_relay.cut(deposed, *others):
            client.send(*surplus, ["SET", "last", "surplus record"])
            logs = list(deposed.directory.rglob("*.log"))
            eventually("they are logged", lambda: any(b"surplus record" in log.read_bytes() for log in logs))
            deposed.kill()
            eventually("another node takes over", lambda: ask(others[0].port, "SET", "new", 1) == "OK")
    with Client(others[0].port) as client:
        assert client.pipeline(*MISSED) == [1_001, "OK", 1, 1]
    deposed.start()
    assert_repaired(cluster)
    return cluster, deposed, others


def assert_repaired(cluster):
    cluster.settled()
    cluster.admin("check", "--deep")
    with Client(cluster.nodes[0].port) as client:
        assert client.pipeline(["DBSIZE"], ["STRLEN", "key:0"], ["LRANGE", "jobs", 0, -1]) == [KEYS, 1_001, ["kept"]]


def test_only_the_keys_of_the_surplus_are_sent_and_the_repair_outlasts_a_crash(tmp_path):
    with ExitStack() as stack:
        cluster, deposed, others = diverge(stack, tmp_path, SURPLUS)
        assert total(others, "rewinds") >= 1 and total(others, "carousel_transfer_keys") < 20
        deposed.kill()
        deposed.start()
        assert_repaired(cluster)
        assert total(others, "carousel_transfer_keys") < 20


@pytest.mark.long
def test_a_flush_is_undone_by_a_transfer(tmp_path):
    with ExitStack() as stack:
        _, _, others = diverge(stack, tmp_path, [["EVAL", "redis.call('FLUSHDB')", 0]])
        assert total(others, "rewinds") == 0 and total(others, "carousel_transfer_keys") >= KEYS


def test_after_a_lossy_failover_only_the_lost_writes_are_set_aside(tmp_path):
    with ExitStack() as stack:
        _, deposed, _ = diverge(stack, tmp_path, SURPLUS, "--write-quorum", 1)
        saved = b"".join(file.read_bytes() for file in (deposed.directory / "set-aside").iterdir())
        keys = [request.split(b"\r\n")[1] for request in saved.split(b"RESTORE\r\n")[1:]]
        assert keys == [b"jobs", b"key:0", b"last", b"renamed"]
