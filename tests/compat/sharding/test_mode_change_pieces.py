"""A large database changes its mode piece by piece, and serves in between."""

import json
import re
import shutil
import socket
import sys
import threading
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import redis
import rq
from redis.crc import key_slot

import harness
import healing
import moments
import rq_tasks
import test_archive
import test_standby
from carousel_coordination import Coordinator
from deployment import databases, primary_of
from harness import admin, eventually
from ledger import Ledger
from moments import Program, refusal, report
from ports import Client, ask, multi

pytestmark = pytest.mark.usefixtures("stop_servers")
# These make three pieces in a release build, and the fixture below makes more in a test build.
KEYS, VALUE = 4_000, "x" * 9_000
# The slots of these names are in the first piece, and in the last.
EARLY = next(name for name in map(str, range(10_000)) if key_slot(name.encode()) < 100)
LATE, LATER = [name for name in map(str, range(10_000)) if key_slot(name.encode()) > 16_300][:2]


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setenv("CAROUSEL_PLANTED_PIECES", "6")


def standalone(directory, count=3, keys=KEYS, **options):
    cluster = harness.Cluster(directory, proxy=True, **options).create(count, "--standalone")
    with Client(cluster.nodes[0].port) as client:
        for first in range(0, keys, 200):
            assert set(client.pipeline(*(["SET", f"key:{n}", VALUE] for n in range(first, first + 200)))) == {"OK"}
    return cluster


def scan(node):
    with redis.Redis(harness.HOST, node.proxy_port) as client:
        return Counter(client.scan_iter(match="key:*", count=500))


@contextmanager
def half_sharded(directory, node, ttl_ms=600_000):
    """Stops `database shard 0` after its first pieces, by a session that cannot move. Yields the command.

    The database must have several pieces, so it needs KEYS keys.
    """
    with Client(node.proxy_port) as client:
        session = client.call("CO.OPEN", LATE, ttl_ms)
        with Program(directory, node, "database", "shard", 0) as command:
            while client.call("CLIENT", "FORWARD", "SLOT") is not None:
                assert command.child.poll() is None, command.output()
            assert client.call("CO.LOCK", LATER, session, 1) > 0
            eventually("it says why", lambda: session in str(ask(node.port, "CAROUSEL", "DATABASE", "CHANGE")))
            command.session = session
            command.ping = lambda: client.call("CO.PING", LATE, session)
            command.release = lambda: client.call("CO.CLOSE", LATE, session)
            yield command


@contextmanager
def cancelled(directory, node):
    with Program(directory, node, "database", "cancel") as cancel:
        eventually("it is cancelled", lambda: report(node, "database", "list")["mode_change"]["is_cancelled"])
        yield cancel


def test_a_mixed_database_serves_and_its_change_shows_itself_and_is_cancelled(tmp_path):
    cluster = standalone(tmp_path, shards=3, admin=True)
    node, other, _ = cluster.nodes
    assert "pieces; a node needs up to" in admin(node, "database", "shard", 0, "--dry-run")
    with half_sharded(tmp_path, node) as command, Client(other.port) as client:
        change = cluster.status()["mode_change"]
        assert 0 < change["bytes_done"] < change["bytes_total"] and change["databases"] == [0]
        assert "the change waits: open sessions" in admin(other, "status")
        metrics = urllib.request.urlopen(f"http://{other.admin_address}/metrics", timeout=20).read().decode()
        assert "\ncarousel_mode_change_waiting 1\n" in metrics
        assert "another database is changing" in refusal(other, "database", "unshard", 0)

        assert set(scan(other).values()) == {1} and len(scan(other)) == KEYS
        assert client.call("DBSIZE") == len(client.call("KEYS", "*")) == KEYS + 1
        early, late, later = (f"{{{tag}}}n" for tag in (EARLY, LATE, LATER))
        assert client.pipeline(["MSET", early, 1, late, 2], ["MSET", late, 3, later, 4]) == ["OK", "OK"]
        assert client.pipeline(*multi(["INCR", early], ["INCR", later]))[-1] == [2, 5]
        # It writes at home first, and then meets an undeclared key that has left.
        script = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2]) return redis.call('INCR', ARGV[1])"
        assert client.call("EVAL", script, 2, late, later, early) == 3
        assert client.pipeline(["RENAME", late, "moved"], ["MOVE", "moved", 1], ["MGET", late, later])[1:] == [
            1,
            [None, "6"],
        ]
        with Client(node.port) as worker:
            worker.send(["BLPOP", f"{{{EARLY}}}jobs", f"{{{LATE}}}jobs", 0])
            assert client.call("RPUSH", f"{{{LATE}}}jobs", "job") == 1
            assert worker.reply()[1] == "job"

        in_transaction = multi(["INCR", later], ["EVAL", "return redis.call('GET', ARGV[1])", 1, late, early])
        assert client.pipeline(*in_transaction)[-1] == [7, "3"]

        with cancelled(tmp_path, other) as cancel:
            command.release()
            assert cancel.says("database 0 is unsharded").child.wait(timeout=60) == 0
        assert command.says("was cancelled").child.wait(timeout=60) == 1
        assert client.pipeline(["MGET", early, later], ["DBSIZE"]) == [["3", "7"], KEYS + 2]
    admin(node, "check", "--deep")


def test_a_cancel_is_refused_without_room_and_can_be_taken_back(tmp_path):
    node = standalone(tmp_path, 1).nodes[0]
    with half_sharded(tmp_path, node) as command:
        assert ask(node.port, "CONFIG", "SET", "maxmemory", "1mb") == "OK"
        assert "Nothing was changed" in refusal(node, "database", "cancel")
        assert ask(node.port, "CONFIG", "SET", "maxmemory", 0) == "OK"
        with cancelled(tmp_path, node) as cancel, Program(tmp_path, node, "database", "shard", 0):
            eventually("it goes on", lambda: not report(node, "database", "list")["mode_change"]["is_cancelled"])
            command.release()
            assert cancel.says("was resumed").child.wait(timeout=60) == 1
        assert command.says("database 0 is sharded").child.wait(timeout=60) == 0
    assert len(scan(node)) == KEYS


def test_flushdb_empties_a_mixed_database(tmp_path):
    node = standalone(tmp_path, 2).nodes[0]
    with half_sharded(tmp_path, node) as command:
        assert ask(node.port, "FLUSHDB") == "OK"
        assert ask(node.port, "KEYS", "*") == [LATER], "only the lock"
        command.release()
        assert command.says("database 0 is sharded").child.wait(timeout=60) == 0
    assert ask(node.port, "DBSIZE") == 0


@pytest.mark.long
def test_a_command_fails_without_progress_and_the_change_goes_on_after_a_restart(tmp_path, monkeypatch):
    # A release build ignores this, and waits for 60 s.
    monkeypatch.setenv("CAROUSEL_PLANTED_STALL_SECONDS", "5")
    cluster = standalone(tmp_path)
    node = cluster.nodes[0]
    with half_sharded(tmp_path, node) as command:
        assert command.child.wait(timeout=120) == 1
        assert re.search(r"no progress for (5|60) s: open sessions", command.output())
    cluster.stop()
    harness.start_all(cluster.nodes)
    cluster.settled()
    assert len(scan(node)) == KEYS
    eventually("the session is closed", lambda: ask(node.port, "CO.CLOSE", LATE, command.session) in (0, 1))
    eventually("the change ends", lambda: "mode_change" not in report(node, "database", "list"))
    assert (databases(node)[0]["mode"], len(scan(node))) == ("sharded", KEYS)


@pytest.mark.long
def test_a_change_does_not_end_while_a_replica_may_have_strays(tmp_path, monkeypatch):
    monkeypatch.setenv("CAROUSEL_PLANTED_PIECES", "1")
    cluster = standalone(tmp_path, keys=0, lease_ms=1_500)
    node = next(one for one in cluster.nodes if one.address == databases(cluster.nodes[0])[0]["primary"])
    replica = next(one for one in cluster.nodes if one is not node)
    with Client(node.port) as client:
        for first in range(0, 200_000, 1_000):
            assert client.call("MSET", *(word for n in range(first, first + 1_000) for word in (n, n))) == "OK"
        with Program(tmp_path, node, "database", "shard", 0) as command:
            while client.call("CLIENT", "FORWARD", "SLOT") is not None:
                assert command.child.poll() is None, command.output()
            replica.kill()
            eventually(
                "the change waits", lambda: replica.address in str(client.call("CAROUSEL", "DATABASE", "CHANGE"))
            )
            replica.start()
            assert command.says("database 0 is sharded").child.wait(timeout=60) == 0
        assert client.call("DBSIZE") == 200_000


def test_a_cursor_of_a_lone_node_misses_no_key_of_a_mixed_database(tmp_path):
    node = harness.carousel(tmp_path, shards=3, proxy=True).start()
    names = {f"key:{n}" for n in range(KEYS)}
    with Client(node.port) as client:
        assert set(client.pipeline(*(["SET", name, VALUE] for name in names))) == {"OK"}
        cursor, found = client.call("SCAN", 0, "COUNT", 100)
        admin(node, "create", "--standalone", node.address)
        with half_sharded(tmp_path, node):
            while cursor != "0":
                cursor, more = client.call("SCAN", cursor, "COUNT", 100)
                found += more
    assert set(found) >= names


@pytest.mark.long
def test_no_node_joins_a_new_standalone_cluster_whose_change_has_not_ended(tmp_path, monkeypatch):
    # A release build ignores this, and waits for 60 s.
    monkeypatch.setenv("CAROUSEL_PLANTED_STALL_SECONDS", "3")
    lone, *others = (harness.carousel(tmp_path, shards=3).start() for _ in range(3))
    addresses = [node.address for node in others]
    with Client(lone.port) as client, Client(lone.port) as flusher:
        for first in range(0, KEYS, 200):
            assert set(client.pipeline(*(["SET", f"key:{n}", VALUE] for n in range(first, first + 200)))) == {"OK"}
        assert flusher.call("SELECT", 1) == "OK"
        # Each flush makes the copy begin again. With a batch ahead, the node never waits for this process.
        flushes = [["FLUSHDB"]] * 100
        flusher.send(*flushes)
        # The flushes may also leave no gap in which to create the cluster. The command then changes nothing.
        for _ in range(10):
            with Program(tmp_path, lone, "create", "--standalone", lone.address, *addresses) as command:
                while command.child.poll() is None:
                    assert set(flusher.pipeline(*flushes)) == {"OK"}
            if "without a pause: try again" not in command.output():
                break
        assert command.child.returncode == 1 and "is its only member" in command.output()
        assert client.call("MSET", EARLY, 1, "other", 2) == "OK"
        admin(lone, "mode", "standalone")
        admin(lone, "add-node", "--rebalance", "--wait", *addresses)
        assert client.call("MGET", EARLY, "other") == ["1", "2"]
    assert ask(others[1].port, "DBSIZE") == KEYS + 2


def test_a_script_of_another_database_waits_for_the_pauses(tmp_path):
    node = standalone(tmp_path, 2, keys=600).nodes[0]
    script = ["EVAL", "redis.call('SELECT', 0) return redis.call('INCR', KEYS[1])", 1, "count"]
    with Client(node.port) as client, ThreadPoolExecutor() as pool:
        assert client.call("SELECT", 1) == "OK"
        change, counts = pool.submit(admin, node, "database", "shard", 0), []
        while not change.done():
            counts.append(client.call(*script))
        change.result()
    assert counts == list(range(1, len(counts) + 1))


@pytest.mark.long
def test_a_backup_an_archive_and_a_standby_take_a_mixed_database(tmp_path):
    source = standalone(tmp_path, 1).nodes[0]
    standby = harness.Cluster(tmp_path, proxy=True).create(1, "--standalone").nodes[0]
    archive, target = tmp_path / "archive", moments.lone(tmp_path)
    with (
        Program(tmp_path, source, "archive", archive) as archiver,
        Program(tmp_path, standby, "standby", "--from", source.address) as follower,
    ):
        follower.says("follows")
        # The promoted standby can end the change only when the revoked session has expired.
        with half_sharded(tmp_path, source, ttl_ms=20_000) as command:
            command.ping()
            assert ask(source.port, "MSET", EARLY, "moved", LATE, "at home") == "OK"
            admin(source, "backup", tmp_path / "backup")
            command.ping()
            test_archive.await_moment(archive)
            archiver.stop()
            command.ping()
            test_standby.await_moment(standby)
            assert ask(standby.port, "MGET", EARLY, LATE) == ["moved", "at home"]
            assert "copied again" not in follower.output()
            report(standby, "standby", "--promote")
    eventually("the standby ends the change", lambda: "mode_change" not in report(standby, "database", "list"))
    assert databases(standby)[0]["mode"] == "sharded"
    assert [len(scan(standby)), ask(standby.port, "DBSIZE")] == [KEYS, KEYS + 2]
    for stored in (archive, tmp_path / "backup"):
        admin(target, "restore", stored, "--replace")
        assert [ask(target.port, "GET", EARLY), ask(target.port, "DBSIZE")] == ["moved", KEYS + 2]


def test_a_standby_shows_every_key_while_its_source_changes_its_mode(tmp_path):
    source, standby = standalone(tmp_path, 1, keys=1_000).nodes[0], standalone(tmp_path, 1, keys=0).nodes[0]

    def change_both_ways():
        for action in ("shard", "unshard"):
            admin(source, "database", action, 0)
            test_standby.await_moment(standby)

    with Program(tmp_path, standby, "standby", "--from", source.address) as follower:
        follower.says("follows")
        test_standby.await_moment(standby)
        with Client(standby.port) as client, ThreadPoolExecutor() as pool:
            changes, counts = pool.submit(change_both_ways), set()
            while not changes.done():
                *found, size = client.pipeline(*(["EXISTS", f"key:{n}"] for n in range(0, 1_000, 20)), ["DBSIZE"])
                counts.add((found.count(1), size))
            changes.result()
    assert counts == {(50, 1_000)}
    assert "standby" in ask(source.port, "CAROUSEL", "DATABASE", "PAUSE").text


def test_a_client_that_reads_no_replies_does_not_prolong_the_pauses(tmp_path):
    cluster = standalone(tmp_path, 2, keys=0, settings=["--loglevel", "debug"])
    # Its requests are relayed.
    node = next(one for one in cluster.nodes if one is not primary_of(cluster))
    assert ask(node.port, "SET", "big", "x" * 1_000_000) == "OK"
    with Client(node.port) as stuck:
        stuck.send(*[["GET", "big"]] * 100)
        eventually("it is idle", lambda: re.search("idle=[3-9] .*cmd=get", ask(node.port, "CLIENT", "LIST")))
        admin(node, "database", "shard", 0)
    logs = "".join(map(healing.log, cluster.nodes))
    assert "a piece has been switched" in logs and "outlasted a pause of 1000 ms" not in logs


def test_a_stored_directory_and_a_stored_archive_of_a_mixed_database_open(tmp_path):
    """Both are from within `half_sharded`, with 400 keys and a second lock, `EARLY`, whose session has moved."""
    stored = tmp_path / "stored"
    shutil.unpack_archive(Path(__file__).parents[2] / "fixtures/mixed-database/stored.tar.xz", stored, filter="data")
    sessions = json.loads((stored / "sessions.json").read_text())
    node, target = harness.carousel(tmp_path, shards=2, proxy=True), moments.lone(tmp_path)
    shutil.copytree(stored / "node", node.directory, dirs_exist_ok=True)
    harness.settled([node.start()])
    assert ask(node.port, "CO.CLOSE", LATE, sessions["late"]) == 1
    eventually("the change ends", lambda: "mode_change" not in report(node, "database", "list"))
    assert databases(node)[0]["mode"] == "sharded"
    assert ask(node.port, "CO.CLOSE", EARLY, sessions["early"]) == 1
    admin(target, "restore", stored / "archive", "--replace")
    for one in (node, target):
        assert len(scan(one)) == 400
        assert ask(one.proxy_port, "MGET", f"{{{EARLY}}}n", f"{{{LATE}}}n") == ["moved", "at home"]


def test_a_job_queue_and_an_election_run_through_both_changes(tmp_path):
    cluster = standalone(tmp_path, keys=1_000)
    node, other, third = cluster.nodes
    connection = redis.Redis(harness.HOST, other.port)
    queue, jobs = rq.Queue(connection=connection), []
    worker = [
        sys.executable,
        "-B",
        "-m",
        "rq.cli",
        "worker",
        "-w",
        "rq.SimpleWorker",
        "--path",
        Path(rq_tasks.__file__).parent,
        "--url",
        f"redis://{third.address}",
    ]
    with ExitStack() as stack:
        stack.enter_context(harness.Process("rq", 0, tmp_path / "rq", worker)).spawn()
        coordinator = stack.enter_context(Coordinator(redis.Redis(harness.HOST, third.port), ttl=30))
        leader = stack.enter_context(coordinator.lock("leader"))
        ledger = stack.enter_context(Ledger([one.port for one in cluster.nodes], (0,)))
        pool = stack.enter_context(ThreadPoolExecutor())
        for action in ("shard", "unshard"):
            change = pool.submit(admin, node, "database", action, 0)
            while not change.done():
                jobs.append(queue.enqueue(rq_tasks.flaky, 0))
                assert jobs[-1].latest_result(timeout=60).return_value == 1
            change.result()
            leader.execute(["INCR", "{leader}terms"])
        assert ledger.take_errors() == []
    assert connection.get("{leader}terms") == b"2"
    assert set(connection.mget(f"attempts:{job.id}" for job in jobs)) == {b"1"}
    ledger.check(node.port)


def test_a_change_ends_under_the_full_rate_of_writes(tmp_path):
    node = standalone(tmp_path, 2, keys=400).nodes[0]
    batch = harness.encode(["SET", EARLY, VALUE]) * 100 + harness.encode(["RPUSH", "log", 1]) * 100
    ended, batches = threading.Event(), []

    def write():
        with socket.create_connection((harness.HOST, node.port), 60) as link, link.makefile("rb") as replies:
            while not ended.is_set() and len(batches) < 20_000:
                link.sendall(batch)
                assert {replies.readline()[:1] for _ in range(200)} == {b"+", b":"}
                batches.append(1)

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write) for _ in range(2)]
        try:
            for action in ("shard", "unshard"):
                admin(node, "database", action, 0)
            assert not any(writer.done() for writer in writers), [writer.exception() for writer in writers]
        finally:
            ended.set()
    assert [writer.result() for writer in writers] == [None, None]
    assert ask(node.port, "LLEN", "log") == 100 * len(batches)


@pytest.mark.plain
def test_a_database_at_three_quarters_of_maxmemory_is_sharded_after_doctor_advises_it(tmp_path):
    node = standalone(tmp_path, 1, settings=["--maxmemory", "60mb"]).nodes[0]
    notes = json.loads(moments.run(node, "doctor", "--json")[1])["notes"]
    assert any("'cluster-admin database shard 0 --dry-run'" in note for note in notes)
    with Ledger([node.port], (0,)) as ledger:
        admin(node, "database", "shard", 0)
        assert ledger.take_errors() == []
    assert len(scan(node)) == KEYS


@pytest.mark.plain
def test_a_full_cache_evicts_for_a_piece_only_if_the_operator_agrees(tmp_path):
    node = standalone(tmp_path, 2, settings=["--maxmemory", "40mb", "--maxmemory-policy", "allkeys-lru"]).nodes[0]
    keys = ask(node.port, "DBSIZE")
    assert keys < KEYS and "--evict" in refusal(node, "database", "shard", 0)
    admin(node, "database", "shard", 0, "--evict")
    assert 0.6 * keys < ask(node.port, "DBSIZE") <= keys
