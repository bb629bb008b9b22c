"""A database changes between sharded and unsharded with its keys in place."""

import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from redis.crc import key_slot

import harness
import importing
import moments
import test_archive
import test_standby
from deployment import databases
from harness import admin, eventually
from ledger import Ledger
from moments import Load, Program, proxy, refusal, report
from ports import Client, Error, ask, info, multi

pytestmark = pytest.mark.usefixtures("stop_servers")
THERE_AND_BACK = ("unshard", "shard")


def write(node, database, requests):
    with Client(node.proxy_port, database) as client:
        return client.pipeline(*requests)


def fill(node, database, count, value="value"):
    for first in range(0, count, 500):
        assert set(write(node, database, (["SET", f"key:{n}", value] for n in range(first, first + 500)))) == {"OK"}


def contents(node, database):
    with proxy(node, db=database) as client:
        client.response_callbacks.clear()
        return dict(importing.read_database(client))


def test_values_expiry_times_and_stream_groups_stay(proxy_trio):
    node, rng = proxy_trio.nodes[0], random.Random(harness.SEED)
    with harness.Raw(node.proxy_port) as raw:
        raw.call("SELECT", 2)
        for number in range(30):
            for request in importing.commands(rng, f"{{{number % 6}}}", "redis 8"):
                raw.call(*request)
        assert raw.call("RPUSH", "big", *(f"{number:100}" for number in range(30_000))) == b":30000\r\n"
    before = contents(node, 2)
    assert {kind for kind, *_ in before.values()} == {b"string", b"list", b"set", b"hash", b"zset", b"stream"}
    for action in THERE_AND_BACK:
        assert "reads and writes go on" in admin(node, "database", action, 2)
        assert contents(node, 2) == before
        listed = databases(node)[2]
        assert (listed["mode"], listed["keys"]) == (f"{action}ed", len(before))
    admin(node, "check", "--deep")


def test_documents_filters_and_indexes_stay(proxy_trio):
    node = proxy_trio.nodes[1]
    write(node, 3, [["FT.CREATE", "items", "ON", "JSON", "SCHEMA", "$.n", "AS", "n", "NUMERIC"], ["BF.ADD", "seen", 1]])
    write(node, 3, (["JSON.SET", f"item:{number}", "$", f'{{"n":{number}}}'] for number in range(100)))
    questions = [["FT.SEARCH", "items", "@n:[10 19]", "LIMIT", 0, 0], ["JSON.GET", "item:7"], ["BF.EXISTS", "seen", 1]]
    expected = [[10], '{"n":7}', 1]
    eventually("the index is complete", lambda: write(node, 3, questions) == expected)
    for action in THERE_AND_BACK:
        admin(node, "database", action, 3)
        assert write(node, 3, questions) == expected


def test_clients_get_no_error_and_every_read_is_right(proxy_trio):
    node, count = proxy_trio.nodes[0], 2_000
    fill(node, 4, count)
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        reader, watcher, worker = (stack.enter_context(Client(one.proxy_port, 4)) for one in proxy_trio.nodes)
        with Ledger([one.proxy_port for one in proxy_trio.nodes], (4, 5)) as ledger:
            for action in THERE_AND_BACK:
                watcher.call("WATCH", "high")
                worker.send(["BLPOP", "high", "low", 0])
                change = pool.submit(admin, node, "database", action, 4)
                while not change.done():
                    assert reader.call("MGET", "key:1", "key:2") == ["value", "value"]
                    assert len(reader.call("KEYS", "key:1???")) == 1_000
                change.result()
                assert reader.call("RPUSH", "high", action) == 1
                assert worker.reply() == ["high", action]
                assert watcher.pipeline(*multi(["PING"]))[-1] is None
            assert ledger.take_errors() == []
    ledger.check(node.proxy_port)


@pytest.mark.parametrize("seen", [5, 300], ids=["within slot 0", "later"])
def test_a_scan_across_a_change_misses_no_key(proxy_trio, seen):
    node = proxy_trio.nodes[2]
    fill(node, 6, 500)
    tag = next(number for number in range(100_000) if key_slot(b"%d" % number) == 0)
    write(node, 6, (["SET", f"{{{tag}}}{number}", 1] for number in range(50)))
    for action in THERE_AND_BACK:
        scan = proxy(node, db=6).scan_iter(count=20)
        early = {next(scan) for _ in range(seen)}
        admin(node, "database", action, 6)
        assert len(early | set(scan)) == 550


def test_a_watch_sees_a_write_between_two_changes(proxy_trio):
    node = proxy_trio.nodes[0]
    with Client(node.proxy_port, 8) as watcher:
        watcher.call("WATCH", "key")
        admin(node, "database", "unshard", 8)
        write(node, 8, [["SET", "key", 1], ["DEL", "key"]])
        admin(node, "database", "shard", 8)
        assert watcher.pipeline(*multi(["PING"]))[-1] is None


def test_the_feed_of_another_database_goes_on(proxy_trio, tmp_path):
    node, cursor = proxy_trio.nodes[0], tmp_path / "cursor"
    write(node, 9, [["SET", "key", 1]])
    with Program(tmp_path, node, "changes", "--database", 10, "--cursor-file", cursor) as feed:
        eventually("the feed has begun", cursor.exists)
        admin(node, "database", "unshard", 9)
        write(node, 10, [["SET", "key", "afterwards"]])
        feed.says("afterwards").stop()


def test_a_backup_without_a_common_moment_fails_if_a_change_falls_between_its_reads(tmp_path):
    node = harness.Cluster(tmp_path, proxy=True).create(1).nodes[0]
    fill(node, 0, 4_000, "x" * 1_000)
    with Program(tmp_path, node, "backup", tmp_path / "backup", "--each-slot", "--max-bandwidth", "1mb") as backup:
        eventually("it reads", lambda: int(info(node, "stats")["total_net_output_bytes"]) > 400_000)
        backup.child.send_signal(signal.SIGSTOP)
        admin(node, "database", "unshard", 0)
        backup.child.send_signal(signal.SIGCONT)
        assert backup.says("its mode").child.wait(timeout=60) == 1


def test_a_change_that_just_fits_evicts_nothing(tmp_path):
    cluster = harness.Cluster(tmp_path, proxy=True, settings=["--maxmemory-policy", "allkeys-lru"])
    node = cluster.create(1, "--unsharded").nodes[0]
    fill(node, 0, 20_000)
    fill(node, 1, 10_000, "x" * 1_000)

    def fits(kibibytes):
        assert ask(node.port, "CONFIG", "SET", "maxmemory", f"{kibibytes}kb") == "OK"
        return not isinstance(ask(node.port, "CAROUSEL", "DATABASE", "SHARD", 0, "DRYRUN"), Error)

    too_little = next(kibibytes for kibibytes in range(60_000, 0, -500) if not fits(kibibytes))
    eventually("it fits again", lambda: fits(too_little + 1_000))
    admin(node, "database", "shard", 0)
    assert [one["keys"] for one in databases(node)[:2]] == [20_000, 10_000]


def test_a_lock_stays_with_its_session_and_tokens_and_versions_rise(proxy_trio):
    node, tokens, versions = proxy_trio.nodes[0], [], []
    with Client(node.proxy_port, 7) as client:
        session = client.call("CO.OPEN", "lock", 60_000)
        for number, action in enumerate((*THERE_AND_BACK, "unshard"), 1):
            tokens.append(client.call("CO.LOCK", "lock", session, number))
            versions += [client.call("CO.PUT", "setting", "VALUE", action)[1] for _ in range(20)]
            admin(node, "database", action, 7)
            assert client.call("CO.LOCK", "lock", session, number) == tokens[-1]
            assert client.call("CO.UNLOCK", "lock", session, number) == 1
            [[_, version, _, _, value]] = client.call("CO.GET", "setting")[1]
            assert version >= versions[-1] and value == action
        client.call("CO.LOCK", "elsewhere", session, 9)
        assert f"session {session} of database 7 has the key 'elsewhere'" in refusal(node, "database", "shard", 7)
        assert client.call("CO.CLOSE", "lock", session) == 1
    assert tokens == sorted(set(tokens)) and versions == sorted(set(versions))


@pytest.mark.plain
def test_a_change_needs_memory_for_its_largest_hash_tag_and_all_nodes(tmp_path):
    cluster = harness.Cluster(tmp_path, proxy=True, settings=["--maxmemory", "48mb"]).create(3)
    node = cluster.nodes[0]
    assert set(write(node, 0, (["SET", f"{{large}}{n}", "x" * 10_000] for n in range(2_500)))) == {"OK"}
    said = refusal(node, "database", "unshard", 0)
    assert "do not fit" in said and "hash tag 'large' of database 0" in said
    assert "there is no database 16" in refusal(node, "database", "unshard", 16)
    assert "no database is changing" in refusal(node, "database", "cancel")
    assert write(node, 1, [["SET", "key", 1]]) == ["OK"]
    cluster.nodes[2].stop()
    assert cluster.nodes[2].address in refusal(node, "database", "unshard", 1)
    assert write(node, 1, [["INCR", "key"], ["SELECT", 0], ["DBSIZE"]]) == [2, "OK", 2_500]


@pytest.mark.long
def test_an_archive_and_a_standby_stay_exact_and_a_feed_says_why_it_stops(tmp_path):
    source, standby = (harness.Cluster(tmp_path, proxy=True).create(count).nodes[0] for count in (2, 1))
    archive, cursor, target = tmp_path / "archive", tmp_path / "cursor", moments.lone(tmp_path)
    with (
        Load([source]) as load,
        Program(tmp_path, source, "archive", archive) as archiver,
        Program(tmp_path, standby, "standby", "--from", source.address) as follower,
        Program(tmp_path, source, "changes", "--cursor-file", cursor) as feed,
    ):
        follower.says("follows")
        eventually("the feed has begun", cursor.exists)
        times = [test_archive.await_moment(archive)]
        for action in (*THERE_AND_BACK, "unshard"):
            admin(source, "database", action, 0)
            load.await_writes()
            times.append(test_archive.await_moment(archive))
        assert feed.says("cannot follow").child.wait(timeout=60) != 0
        assert '"del"' not in feed.output()
        test_standby.await_moment(standby)
        report(standby, "standby", "--promote")
        archiver.stop()
    load.check(standby, times[-1])
    for moment in times:
        admin(target, "restore", archive, "--replace", "--to", f"{moment:.3f}")
        load.check(target, moment - 2, moment)


@pytest.mark.parametrize("series", range(harness.size(1, 10)))
@pytest.mark.long
def test_nodes_and_the_tool_are_killed_during_changes(tmp_path, series):
    """Each series has a new cluster, because each failure doubles the time until a node gets its slots back."""
    rng, count = random.Random(harness.SEED + series), harness.size(5_000, 50_000)
    cluster = harness.Cluster(tmp_path, proxy=True, lease_ms=harness.SHORT_LEASE_MS).create(3)
    first = cluster.nodes[0]
    fill(first, 0, count)
    began = time.monotonic()
    admin(first, "database", "unshard", 0)
    seconds = time.monotonic() - began

    def begun(node):
        return node.log_path.read_text().count("changing the mode")

    with Ledger([node.proxy_port for node in cluster.nodes]) as ledger:
        for turn in range(4):
            coordinator, other = rng.sample(cluster.nodes, 2)
            action = "shard" if databases(first)[0]["mode"] == "unsharded" else "unshard"
            before = begun(coordinator)
            with Program(tmp_path, coordinator, "database", action, 0):
                eventually("the change begins", lambda node=coordinator, before=before: begun(node) > before)
                time.sleep(rng.random() * seconds)
                victims = [[], [coordinator], [other], cluster.nodes][turn]
                for victim in victims:
                    victim.kill()
            if len(victims) < 2:
                ledger.await_writes()
            harness.start_all(cluster.nodes)
            ledger.await_writes()
            cluster.settled(balanced=True)
            eventually("the change ends by itself", lambda: "mode_change" not in cluster.status())
            assert databases(first)[0]["mode"] == f"{action}ed"
            keys = ask(first.proxy_port, "KEYS", "key:*")
            assert not isinstance(keys, Error) and len(keys) == len(set(keys)) == count
    ledger.check(first.proxy_port)
    stored = sum(int(info(node, "keyspace").get("db0", "keys=0").split(",")[0][5:]) for node in cluster.nodes)
    assert stored == len(ask(first.proxy_port, "KEYS", "*"))
    admin(first, "check", "--deep")
