"""A repeated `XADD` is recognised, and released entries stay released, wherever a stream goes."""

import shutil
from pathlib import Path

import pytest
from redis.crc import key_slot

import bridging
import harness
import importing
import moments
import test_standby
from deployment import primary_of
from harness import admin, eventually
from importing import call
from ports import Client, Error, ask, info

pytestmark = pytest.mark.usefixtures("stop_servers")

RELEASED = [["1-0", "", -1, 1], ["2-0", "", -1, 0]]


def send(port, message):
    return ask(port, "XADD", "jobs", "IDMP", "shop", message, "*", "job", message)


def fill(port):
    """Returns the entries of two messages."""
    with Client(port) as client:
        client.pipeline(
            *(["XADD", "jobs", number, "job", number] for number in (1, 2)),
            ["XCFGSET", "jobs", "IDMP-DURATION", 3600],
            ["XGROUP", "CREATE", "jobs", "workers", 0],
            ["XREADGROUP", "GROUP", "workers", "first", "STREAMS", "jobs", ">"],
            ["XNACK", "jobs", "workers", "SILENT", "IDS", 1, "2-0"],
            ["XNACK", "jobs", "workers", "FAIL", "IDS", 1, "1-0"],
        )
    entries = [send(port, message) for message in "ab"]
    assert not any(isinstance(entry, Error) for entry in entries), entries
    return entries


def assert_kept(port, entries):
    def ready():
        return not isinstance(ask(port, "XLEN", "jobs"), Error)

    eventually("the stream is served", ready)
    assert ask(port, "XPENDING", "jobs", "workers", "-", "+", 9) == RELEASED
    assert [send(port, message) for message in "ab"] == entries


def test_through_a_failover_a_change_of_mode_a_move_and_a_restart(tmp_path):
    cluster = harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS).create(3, "--standalone")
    primary = primary_of(cluster)
    other = next(node for node in cluster.nodes if node is not primary)
    entries = fill(other.port)
    primary.kill()
    assert_kept(other.port, entries)
    primary.start()
    cluster.settled()
    cluster.admin("database", "shard", 0)
    added = cluster.add()
    cluster.admin("migrate", "--slots", key_slot(b"jobs"), "--to", added.address, "--wait")
    assert_kept(added.port, entries)
    cluster.admin("check", "--deep")
    assert not isinstance(ask(added.port, "SAVE"), Error)
    cluster.stop()
    for node in cluster.nodes:
        node.start()
    cluster.settled()
    assert_kept(other.port, entries)


@pytest.mark.parametrize("filler_bytes", [0, 12 << 20], ids=["whole", "in pieces"])
def test_through_a_backup(tmp_path, filler_bytes):
    source, target = moments.lone(tmp_path), moments.lone(tmp_path, settings=["--proto-max-bulk-len", "8mb"])
    entries = fill(source.port)
    with Client(source.port) as client:
        client.pipeline(*[["XADD", "jobs", "*", "filler", "x" * (1 << 16)]] * (filler_bytes >> 16))
    admin(source, "backup", tmp_path / "backup")
    admin(target, "restore", tmp_path / "backup")
    assert_kept(target.port, entries)


def test_a_standby_keeps_both_and_a_bridge_keeps_released_entries_claimable(tmp_path):
    source, standby = (harness.Cluster(tmp_path).create(1, "--standalone").nodes[0] for _ in range(2))
    replica = importing.source(tmp_path).start()
    with (
        moments.Program(tmp_path, standby, "standby", "--from", source.address) as follower,
        bridging.Bridge(tmp_path, source) as bridge,
    ):
        follower.says("follows")
        bridge.attach(replica)
        entries = fill(source.port)
        test_standby.await_moment(standby)
        moments.report(standby, "standby", "--promote")
        stand_in = [2, b"1-0", b"2-0", [[b"carousel-released", b"2"]]]
        eventually("the bridge has sent it", lambda: call(replica, "XPENDING", "jobs", "workers") == stand_in)
    assert_kept(standby.port, entries)


def test_payloads_go_to_redis_and_back_and_an_export_suits_an_older_one(tmp_path, redis_8):
    node = moments.lone(tmp_path)
    entries = fill(node.port)
    assert call(redis_8, "RESTORE", "jobs", 0, call(node, "DUMP", "jobs"), "REPLACE")
    assert_kept(redis_8.port, entries)
    assert call(node, "RESTORE", "jobs", 0, call(redis_8, "DUMP", "jobs"), "REPLACE")
    assert_kept(node.port, entries)

    older = importing.source(tmp_path)
    admin(node, "export", "--for", "redis-7.0", "--rdb", older.directory / "dump.rdb")
    assert call(older.start(), "XPENDING", "jobs", "workers")[3] == [[b"carousel-released", b"2"]]


def test_remembered_messages_count_as_memory_and_go_without_a_request(tmp_path):
    node = moments.lone(tmp_path)
    with Client(node.port) as client:
        client.pipeline(["XADD", "jobs", "*", "job", 0], ["XCFGSET", "jobs", "IDMP-DURATION", 2])
        sent = [["XADD", "jobs", "IDMP", f"{number:01000}", "m", "MAXLEN", 1, "*", "job", 1] for number in range(500)]
        assert client.pipeline(*sent, ["MEMORY", "USAGE", "jobs"])[-1] > 500 * 1000
    full = int(info(node, "memory")["used_memory_dataset"])
    eventually("they are freed", lambda: int(info(node, "memory")["used_memory_dataset"]) < full - 400_000)


def test_a_stored_directory_and_a_stored_backup_open(tmp_path):
    """Both have the stream of `fill`. Its ids are in the year 2286, so its messages are not due."""
    stored = tmp_path / "stored"
    shutil.unpack_archive(Path(__file__).parents[2] / "fixtures/producers/stored.tar.xz", stored, filter="data")
    node, target = harness.carousel(tmp_path, shards=1), moments.lone(tmp_path)
    shutil.copytree(stored / "node", node.directory, dirs_exist_ok=True)
    admin(target, "restore", stored / "backup")
    for one in (node.start(), target):
        assert_kept(one.port, ["9999999999999-1", "9999999999999-2"])


def test_a_release_wakes_a_worker_that_waits_to_claim(tmp_path):
    node = moments.lone(tmp_path)
    fill(node.port)
    ask(node.port, "XAUTOCLAIM", "jobs", "workers", "first", 0, 0)
    ask(node.port, "XREADGROUP", "GROUP", "workers", "first", "STREAMS", "jobs", ">")
    with Client(node.port) as worker:
        worker.send(["XREADGROUP", "GROUP", "workers", "second", "BLOCK", 0, "CLAIM", 60_000, "STREAMS", "jobs", ">"])
        eventually("it waits", lambda: info(node, "clients")["blocked_clients"] == "1")
        # The worker is served before the next command, and not by its periodic check.
        with Client(node.port) as client:
            release = ["XNACK", "jobs", "workers", "FAIL", "IDS", 1, 1]
            assert client.pipeline(release, ["XPENDING", "jobs", "workers", 1, 1, 1])[1][0][1] == "second"
        assert worker.reply()[0][1][0][0] == "1-0"
