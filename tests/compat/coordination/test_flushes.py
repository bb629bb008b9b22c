"""Sessions that outlive a flush, on real nodes. The rules within one slot have unit tests in the shard."""

import shutil
import time
from pathlib import Path

import pytest
from redis.crc import key_slot

import harness
import moments
from deployment import databases
from harness import admin, eventually
from moments import Program
from ports import Client, ask, multi, primary_port

pytestmark = pytest.mark.usefixtures("stop_servers")
TTL_MS = 600_000
SHORT_TTL_MS = 3000


class Lock:
    """A lock with a holder and a waiter."""

    def __init__(self, client, name, ttl_ms=TTL_MS):
        self.name = name
        self.holder, self.waiter = (client.call("CO.OPEN", name, ttl_ms) for _ in range(2))
        self.token = client.call("CO.LOCK", name, self.holder, 1)
        assert client.call("CO.LOCK", name, self.waiter, 1, "QUEUE") == 0

    def check_held(self, client):
        assert client.call("CO.EXEC", self.name, "IF", self.name, "HELD", self.token)[0] == 1
        assert client.call("CO.LOCK", self.name, self.waiter, 1) == 0

    def pass_on(self, client):
        self.check_held(client)
        assert client.call("CO.UNLOCK", self.name, self.holder, 1) == 1
        assert client.call("CO.LOCK", self.name, self.waiter, 1) > self.token


def check_flush(client, locks, *requests):
    assert client.call("MSET", *(word for lock in locks for word in (f"{{{lock.name}}}cached", 1))) == "OK"
    assert client.pipeline(*requests)[-1] in ("OK", ["OK"], ["OK", "OK"])
    assert sorted(client.call("KEYS", "*")) == [lock.name for lock in locks]
    for lock in locks:
        lock.check_held(client)


def test_locks_of_a_lone_node_outlive_flushes_and_restarts(tmp_path):
    node = moments.lone(tmp_path, shards=3)
    with Client(node.port) as client:
        locks = [Lock(client, name) for name in "abcdef"]
        check_flush(client, locks, ["FLUSHALL", "ASYNC"])
        check_flush(client, locks, *multi(["FLUSHDB"], ["FLUSHALL"]))
        check_flush(client, locks, ["EVAL", "return redis.call('FLUSHDB')", 0])
        check_flush(client, locks, ["SWAPDB", 0, 1])
    for _ in ("from the log", "from a checkpoint"):
        node.kill()
        with Client(node.start().port) as client:
            check_flush(client, locks, ["FLUSHDB"])
            assert client.call("SAVE") == "OK"
    with Client(node.port) as client:
        for lock in locks:
            lock.pass_on(client)


def test_a_stored_directory_keeps_its_locks_through_a_flush(tmp_path):
    """Its checkpoint has the lock `saved`. Its log has the lock `logged`, a flush, and the plain lock `plain`."""
    node = harness.carousel(tmp_path, shards=1, settings=["--appendfsync", "always"])
    shutil.unpack_archive(Path(__file__).parents[2] / "fixtures/no-flush/lone.tar.xz", node.directory, filter="data")
    with Client(node.start().port) as client:
        assert client.pipeline(["DBSIZE"], ["FLUSHALL"]) == [3, "OK"]
        assert sorted(client.call("KEYS", "*")) == ["logged", "plain", "saved"]


@pytest.mark.parametrize("mode", [[], ["--standalone"]], ids=["sharded", "standalone"])
def test_locks_of_a_cluster_outlive_flushes_and_moves(tmp_path, mode):
    cluster = harness.Cluster(tmp_path, proxy=True).create(3, *mode)
    node = cluster.nodes[0]
    with Client(node.proxy_port) as client:
        locks = [Lock(client, name) for name in "abcdef"]
        check_flush(client, locks, ["FLUSHALL"])
        if mode:
            check_flush(client, locks, *multi(["FLUSHDB"]))
            check_flush(client, locks, ["EVAL", "return redis.call('FLUSHDB')", 0])
        listed = databases(node)[0]
        slot = listed["slot"] if mode else key_slot(b"a")
        primary = listed["primary"] or f"{harness.HOST}:{primary_port(node, 'a')}"
        heir = next(one for one in cluster.nodes if one.address != primary)
        admin(node, "migrate", "--slots", slot, "--to", heir.address, "--wait")
        check_flush(client, locks, ["FLUSHDB"])
        admin(node, "check", "--deep")
        for lock in locks:
            lock.pass_on(client)
        assert client.pipeline(["FLUSHDB", "ENDSESSIONS"], ["DBSIZE"]) == ["OK", len(locks)]
        for lock in locks:
            assert client.call("CO.PING", lock.name, lock.waiter).text.startswith("NOSESSION")
            assert client.call("CO.LOCK", lock.name, client.call("CO.OPEN", lock.name, TTL_MS), 1) is None


def test_cluster_admin_lock_has_one_holder_after_a_flush(tmp_path):
    node = moments.lone(tmp_path)
    with Program(tmp_path, node, "lock", "deploy", "--ttl", "10m", "--kill-after", "100ms", "--", "sleep", 600):
        eventually("the lock is held", lambda: ask(node.port, "EXISTS", "deploy") == 1)
        assert ask(node.port, "FLUSHDB") == "OK"
        assert harness.try_admin(node, "lock", "deploy", "--no-wait", "--", "true").returncode == 75


def test_replace_revokes_all_sessions_and_loads_when_their_ttl_has_passed(tmp_path):
    node = moments.lone(tmp_path)
    backup = tmp_path / "backup"
    assert ask(node.port, "SET", "a", "stored") == "OK"
    admin(node, "backup", backup)
    admin(node, "export", "--rdb", tmp_path / "dump.rdb")
    with Client(node.port) as client:
        for command in ["restore", backup], ["import", "--rdb", tmp_path / "dump.rdb"]:
            assert client.call("DEL", "a") == 1
            began = time.monotonic()
            session = Lock(client, "a", SHORT_TTL_MS).holder
            admin(node, *command, "--replace")
            assert time.monotonic() >= began + SHORT_TTL_MS / 1000
            assert client.call("CO.PING", "a", session).text.startswith("NOSESSION")
            assert client.call("GET", "a") == "stored"

        assert client.call("DEL", "a") == 1
        without_locks = client.call("CO.OPEN", "a", TTL_MS)
        admin(node, "restore", backup, "--replace")
        assert client.call("CO.PING", "a", without_locks).text.startswith("NOSESSION")


def test_a_standby_follows_the_flush_and_its_promotion_revokes_the_sessions(tmp_path):
    source, standby = moments.lone(tmp_path), moments.lone(tmp_path)
    with Client(source.port) as client, Program(tmp_path, standby, "standby", "--from", source.address) as program:
        lock = Lock(client, "a")
        program.says("follows")
        check_flush(client, [lock], ["FLUSHALL"])
        client.call("SET", "later", 1)
        eventually("the standby has the flush", lambda: sorted(ask(standby.port, "KEYS", "*")) == ["a", "later"])
        admin(standby, "standby", "--promote", "--stop-source")
    with Client(standby.port) as client:
        assert client.call("CO.PING", "a", lock.holder).text.startswith("NOSESSION")
        rival = client.call("CO.OPEN", "a", TTL_MS)
        assert [client.call("CO.LOCK", name, rival, n) for n, name in enumerate(["a", "{a}lost"], 1)] == [None] * 2
