"""`cluster-admin import` from running Redis and Valkey servers, and its handling of bad input."""

import itertools
import json
import random
import re
import shlex
import signal
import socket
import threading
from contextlib import suppress
from pathlib import Path

import pytest

import harness
from harness import eventually
from importing import (
    LIBRARY,
    PROGRAMS,
    Running,
    Writer,
    assert_identical,
    call,
    client,
    fill,
    following,
    run_import,
    source,
    source_cluster,
)
from test_tls import Certificates

PAGE = (Path(__file__).parents[3] / "docs/start/moving-from-redis.md").read_text()
REFERENCE = (Path(__file__).parents[3] / "docs/reference/migration.md").read_text()
long = pytest.mark.long


@pytest.fixture
def place():
    with harness.Workspace() as path:
        yield path


@pytest.fixture
def target(place):
    return harness.carousel(place, shards=2).start()


@pytest.fixture
def origin(place):
    return source(place).start()


def libraries(server):
    return sorted(library[1] for library in call(server, "FUNCTION", "LIST"))


def current_epoch(node):
    return re.search(rb"cluster_current_epoch:(\d+)", call(node, "CLUSTER", "INFO"))[1]


def catch_up(origin):
    """WAIT returns when the import has acknowledged the stream up to this connection's write."""
    with client(origin) as connection:
        connection.execute_command("INCR", "marker")
        assert connection.execute_command("WAIT", 1, 50_000) == 1


def test_the_steps_of_the_page_move_a_server_under_writes_into_a_cluster(origin, trio):
    blocks = [block.strip().splitlines() for block in re.findall(r"```console\n(.*?)```", PAGE, re.DOTALL)]
    names = {"carousel-1:6379": trio.nodes[0].address, "redis-1:6379": origin.address}
    names |= {"cluster-admin": str(harness.BIN_DIR / "cluster-admin"), "dump.rdb": str(origin.directory / "dump.rdb")}
    follow, pause, verify, from_file = [
        shlex.split(re.sub("|".join(names), lambda found: names[found[0]], block[0].removeprefix("$ ")))
        for block in [*blocks[:3], blocks[-1]]
    ]
    fill(origin, 2000)
    call(origin, "FUNCTION", "LOAD", LIBRARY.format("early"))
    with Running(follow) as running:
        with Writer([origin], "redis 8") as writer:
            running.expect(blocks[0][-1].strip())
            call(origin, "FUNCTION", "LOAD", LIBRARY.format("late"))
            call(origin, "FUNCTION", "DELETE", "early")
            writer.go_on(40)
        assert harness.run_tool(pause) == "OK\n"
        assert running.await_safe() == re.search(r"safe to switch: .*", PAGE)[0]
        assert_identical([origin], trio.nodes)
        running.child.send_signal(signal.SIGINT)
        assert running.wait() == 0
    assert libraries(trio.nodes[1]) == [b"late"]
    assert "no differences" in harness.run_tool(verify)
    call(origin, "SAVE")
    assert "no differences" in harness.run_tool(from_file)


@pytest.mark.parametrize(
    ("program", "diskless"),
    [
        ("redis 7", "no"),
        ("valkey", "yes"),
        pytest.param("redis 7", "yes", marks=long),
        pytest.param("redis 8", "no", marks=long),
        pytest.param("valkey", "no", marks=long),
    ],
)
def test_a_standalone_server_under_writes_ends_identical_despite_broken_connections(place, target, program, diskless):
    origin = source(place, program, "--repl-diskless-sync", diskless, "--repl-backlog-size", "64mb").start()
    fill(origin, 2000)
    with Writer([origin], program) as writer, following(target, origin, "--verify") as running:
        running.expect("in sync")
        for command in [("SWAPDB", 0, 3), ("FLUSHDB",)]:
            call(origin, *command, database=3)
            writer.go_on(5)
        assert call(origin, "CLIENT", "KILL", "TYPE", "replica") == 1
        running.expect("partial resync")
        for _ in range(10):
            call(target, "CLIENT", "KILL", "TYPE", "normal")
            writer.go_on(2)
        writer.stop()
        # Ctrl-C aborts the import until its next status update has seen the reconnection.
        running.await_safe()
        report = running.finish()
    assert_identical([origin], [target])
    assert (report["partial_resyncs"], report["full_resyncs"], report["verification"]["different"]) == (1, 0, 0)
    assert report["commands_applied"] > report["keys_recopied"] > 0


@pytest.mark.parametrize(
    "program", ["redis 8", pytest.param("redis 7", marks=long), pytest.param("valkey", marks=long)]
)
def test_a_cluster_under_writes_ends_identical(place, trio, program):
    nodes = source_cluster(place, program)
    with Writer(nodes, program) as writer, following(trio.nodes[0], nodes[1], "--replace", "--verify") as running:
        running.expect("in sync")
        writer.go_on(20)
        call(nodes[0], "FLUSHALL")
        writer.go_on(10)
        writer.stop()
        report = running.finish()
    assert_identical(nodes, trio.nodes)
    assert report["full_resyncs"] == 0


@long
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_cluster_that_fails_over_and_migrates_slots_ends_identical(place, target, program):
    nodes = source_cluster(place, program, replicas=1)
    ids = [call(node, "CLUSTER", "MYID").decode() for node in nodes]
    with Writer(nodes, program) as writer, following(target, nodes[0], "--verify") as running:
        running.expect("in sync")
        call(nodes[3], "CLUSTER", "FAILOVER")
        running.expect("resync")
        writer.go_on(20)
        for node in nodes:
            eventually(
                "all know of the failover", lambda n=node: f"slave {ids[3]}".encode() in call(n, "CLUSTER", "NODES")
            )
        # Valkey refuses SETSLOT unless the node's replica confirms it.
        eventually("the old primary follows", lambda: b"state=online" in call(nodes[3], "INFO", "replication"))
        # The slots of the tag {1} and of the tag {0}.
        for slot, giver, taker in [(9842, 1, 2), (13907, 2, 3)]:
            call(nodes[taker], "CLUSTER", "SETSLOT", slot, "IMPORTING", ids[giver])
            call(nodes[giver], "CLUSTER", "SETSLOT", slot, "MIGRATING", ids[taker])
            while keys := call(nodes[giver], "CLUSTER", "GETKEYSINSLOT", slot, 20):
                call(nodes[giver], "MIGRATE", harness.HOST, nodes[taker].port, "", 0, 20_000, "KEYS", *keys)
            for index in (taker, giver):
                call(nodes[index], "CLUSTER", "SETSLOT", slot, "NODE", ids[taker])
            # The next taker must know this taker's new epoch, or its own claim may lose.
            eventually("all know the new epoch", lambda: len({current_epoch(node) for node in nodes}) == 1)
        running.expect("slots are migrating")
        writer.go_on(20)
        writer.stop()
        running.await_safe()
        assert running.finish()["full_resyncs"] >= 3
    assert_identical(nodes[1:4], [target])


@long
@pytest.mark.parametrize("program", ["redis 8", "valkey"])
def test_an_atomic_slot_migration_in_the_source_loses_nothing(place, target, program):
    nodes = source_cluster(place, program)
    with Writer(nodes, program) as writer, following(target, nodes[0], "--verify") as running:
        running.expect("in sync")
        if program == "valkey":
            taker = call(nodes[2], "CLUSTER", "MYID")
            call(nodes[1], "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 9000, 9999, "NODE", taker)
        else:
            call(nodes[2], "CLUSTER", "MIGRATION", "IMPORT", 9000, 9999)
        running.expect("slots are migrating")
        writer.go_on(20)
        writer.stop()
        running.await_safe()
        running.finish()
    assert_identical(nodes, [target])


@long
def test_a_target_that_rebalances_and_loses_a_node_ends_identical(origin, cluster):
    fill(origin, 20_000)
    with Writer([origin], "redis 8") as writer, following(cluster.nodes[0], origin) as running:
        running.expect("in sync")
        cluster.add()
        harness.admin(cluster.nodes[0], "rebalance", "--wait")
        cluster.nodes[1].kill()
        writer.go_on(100)
        writer.stop()
        running.await_safe()
        running.finish()
    assert_identical([origin], [node for node in cluster.nodes if node.child])


def test_keys_that_expire_on_the_target_before_their_extension_arrives_are_kept(origin, target):
    with following(target, origin) as running:
        running.expect("in sync")
        with client(origin) as connection:
            run = connection.execute_command
            run("MSET", "persisted", 1, "counter", 5, "renamed", 1)
            run("HSET", "hash", "kept", 1, "other", 1)
            run("HSET", "counts", "counted", 5, "other", 1)
            run("SADD", "set", "a")
            catch_up(origin)
            # Time stands still in a script, so the source extends the keys however slow the machine is.
            script = """
                for _, key in ipairs({'persisted', 'counter', 'renamed', 'set'}) do redis.call('pexpire', key, 200) end
                redis.call('hpexpire', 'hash', 200, 'fields', 1, 'kept')
                redis.call('hpexpire', 'counts', 200, 'fields', 1, 'counted')
                redis.call('hincrby', 'counts', 'counted', 1)
                redis.call('hexpire', 'counts', 1000, 'fields', 1, 'counted')
                redis.call('set', 'clock', 1, 'px', 200)
                redis.call('persist', 'persisted')
                redis.call('incr', 'counter') redis.call('expire', 'counter', 1000)
                redis.call('rename', 'renamed', 'new') redis.call('append', 'new', 2) redis.call('persist', 'new')
                redis.call('sunionstore', 'union', 'set')
                redis.call('hpersist', 'hash', 'fields', 1, 'kept')
            """
            with running.frozen():
                run("EVAL", script, 0)
                eventually("the times are over", lambda: not run("EXISTS", "clock"))
        running.finish()
    assert_identical([origin], [target])
    assert call(target, "MGET", "persisted", "counter", "new") == [b"1", b"6", b"12"]


def test_a_gap_beyond_the_backlog_takes_a_new_snapshot_but_an_emptied_source_does_not(place, target):
    origin = source(place, "redis 8", "--repl-backlog-size", "16kb", "--repl-diskless-sync", "no").start()
    fill(origin, 100)
    call(origin, "FUNCTION", "LOAD", LIBRARY.format("gone"))
    with following(target, origin) as running:
        running.expect("in sync")
        with running.frozen():
            call(origin, "CLIENT", "KILL", "TYPE", "replica")
            call(origin, "DEL", "key:7")
            call(origin, "FUNCTION", "FLUSH")
            for _ in range(20):
                call(origin, "SET", "filler", "x" * 50_000)
        running.expect("full resync")
        catch_up(origin)
        assert_identical([origin], [target])
        eventually("the library is deleted", lambda: not libraries(target))
        origin.kill()
        (origin.directory / "dump.rdb").unlink()
        origin.start()
        assert running.wait() == 1
        running.expect("came back without keys")
    assert call(target, "DBSIZE") == 101


@long
def test_a_new_snapshot_never_deletes_what_clients_wrote_after_the_switch(origin, target):
    fill(origin, 10)
    with following(target, origin) as running:
        running.expect("safe to switch")
        call(target, "SET", "new", 1)
        call(origin, "DEBUG", "CHANGE-REPL-ID")
        call(origin, "CLIENT", "KILL", "TYPE", "replica")
        assert running.wait() == 1
        running.expect("would delete what clients have written")
    assert call(target, "DBSIZE") == 11


@long
def test_a_flush_after_the_switch_is_not_followed_even_after_more_writes(origin, target):
    fill(origin, 10)
    with following(target, origin) as running:
        running.expect("safe to switch")
        call(target, "SET", "new", 1)

        def polls():
            return int(re.search(rb"cmdstat_info:calls=(\d+)", call(origin, "INFO", "commandstats"))[1])

        # Each look adds one call. The others are the import's, which has then looked at the target as well.
        looks, first = itertools.count(1), polls()
        eventually("the import has polled", lambda: polls() - next(looks) >= first + 5)
        call(origin, "SET", "late", 1)
        call(origin, "FLUSHALL")
        assert running.wait() == 1
        running.expect("would delete what clients have written")
    assert call(target, "DBSIZE") == 12


def test_a_source_that_restarts_from_an_older_dump_does_not_roll_the_target_back(origin, target):
    fill(origin, 10)
    with following(target, origin) as running:
        running.expect("in sync")
        call(origin, "SAVE")
        call(origin, "SET", "unsaved", 1)
        catch_up(origin)
        origin.kill()
        origin.start()
        assert running.wait() == 1
        running.expect("has restarted")
    assert call(target, "EXISTS", "unsaved") == 1


def test_a_termination_under_writes_is_not_called_complete(origin, target):
    with following(target, origin) as running, Writer([origin], "redis 8"):
        running.expect("in sync")
        running.child.send_signal(signal.SIGTERM)
        assert running.wait() == 3


def test_a_replica_is_not_followed(place, origin, target):
    replica = source(place, "redis 8", "--replicaof", harness.HOST, origin.port).start()
    code, _, error = run_import(target, "--from", replica.address, "--follow")
    assert (code, f"needs its primary, {origin.address}" in error) == (1, True)


def test_unreadable_libraries_are_a_gap_and_no_error_shows_the_password(place, target):
    origin = source(place, "redis 8", "--rename-command", "AUTH", "").start()
    code, _, error = run_import(target, "--from", origin.address, "--from-password", "hunter2")
    assert (code, "AUTH" in error, "hunter2" in error) == (1, True, False)
    call(origin, "FUNCTION", "LOAD", LIBRARY.format("hidden"))
    call(origin, "ACL", "SETUSER", "default", "-function|dump")
    code, output, _ = run_import(target, "--from", origin.address, "--scan")
    assert (code, "libraries could not be read" in output) == (3, True)


@long
def test_swapping_databases_is_followed_into_a_cluster_and_idleness_ends_the_import(origin, trio):
    fill(origin, 100)
    with following(trio.nodes[0], origin, "--replace", "--until-idle", 3) as running:
        with Writer([origin], "redis 8"):
            running.expect("in sync")
            call(origin, "SWAPDB", 0, 3)
            running.expect("full resync")
        assert running.wait() == 0
    assert_identical([origin], trio.nodes)


def test_a_command_that_carousel_lacks_is_copied_by_its_result_or_named(origin, target):
    with following(target, origin) as running:
        running.expect("in sync")
        call(origin, "XADD", "stream", "1-1", "a", "b")
        call(origin, "XADD", "stream", "MAXLEN", "~", 5, "LIMIT", 10, "2-1", "a", "b")
        call(origin, "INCREX", "counter")
        call(origin, "ARSET", "sparse", 0, "x")
        report = running.finish(code=3)
    assert (call(target, "GET", "counter"), call(target, "XLEN", "stream")) == (b"1", 2)
    [refused] = report["refused"]
    assert refused["key"] == "sparse"
    assert "array" in refused["reason"]


@long
def test_a_lone_target_that_restarts_is_not_called_complete(place, origin):
    target = harness.carousel(place, appendonly=False).start()
    fill(origin, 10)
    with following(target, origin) as running:
        running.expect("in sync")
        target.kill()
        target.start()
        assert "the target restarted" in running.finish(code=3)["problems"][0]


def test_a_source_that_goes_away_ends_the_import_with_what_was_written(origin, target):
    fill(origin, 100)
    with following(target, origin, "--retry-for", 0) as running:
        running.expect("in sync")
        origin.kill()
        assert running.wait() == 1
    assert f"the source {origin.address} failed" in running.lines[-1]
    assert "100 keys were already written" in running.lines[-1]


def test_a_snapshot_that_breaks_off_is_an_error_with_its_offset(origin, target):
    fill(origin, 5000)
    with socket.create_server((harness.HOST, 0)) as listener:

        def relay(one, other, budget):
            with one, suppress(OSError):
                while budget > 0 and (data := one.recv(min(budget, 4096))):
                    other.sendall(data)
                    budget -= len(data)
                other.shutdown(socket.SHUT_WR)

        def serve():
            while True:
                try:
                    accepted, _ = listener.accept()
                except OSError:
                    return
                upstream = socket.create_connection((harness.HOST, origin.port))
                threading.Thread(target=relay, args=(accepted.dup(), upstream, 10**9), daemon=True).start()
                threading.Thread(target=relay, args=(upstream.dup(), accepted, 50_000), daemon=True).start()

        server = threading.Thread(target=serve, daemon=True)
        server.start()
        code, _, error = run_import(target, "--from", f"{harness.HOST}:{listener.getsockname()[1]}", "--retry-for", 0)
        # Closing the listener would not wake the thread in accept.
        listener.shutdown(socket.SHUT_RDWR)
        server.join(60)
    assert code == 1
    assert re.search(r"the snapshot of .*: at offset 4\d{4}.*closed the connection", error)
    assert f"{call(target, 'DBSIZE'):,} keys were already written" in error


@pytest.mark.parametrize(
    "settings",
    [
        ["--rename-command", "PSYNC", ""],
        pytest.param(["--user", "default", "on", "nopass", "~*", "+@all", "-psync"], marks=long),
    ],
)
def test_without_psync_it_scans_and_says_what_that_loses(place, target, settings):
    origin = source(place, "redis 7", *settings).start()
    fill(origin, 1500)
    call(origin, "SET", "timed", 1, "EX", 1000, database=2)
    call(origin, "FUNCTION", "LOAD", LIBRARY.format("copied"))
    code, output, _ = run_import(target, "--from", origin.address)
    assert code == 0
    assert "falling back to SCAN and DUMP" in output
    assert "during and after the copy may be missing" in output
    assert_identical([origin], [target])
    assert libraries(target) == [b"copied"]
    code, _, error = run_import(target, "--from", origin.address, "--follow", "--replace")
    assert (code, "--follow needs PSYNC" in error, "deleted" in error) == (1, True, False)
    call(target, "FLUSHALL")
    call(target, "FUNCTION", "FLUSH")
    code, output, _ = run_import(target, "--from", origin.address, "--follow")
    assert code == 3
    assert "--follow needs PSYNC" in output
    assert "safe to switch" not in output


def test_the_documented_user_imports_over_tls(place, target):
    certificates = Certificates(place)
    [port] = harness.free_ports(1)
    origin = source(place, "redis 7", "--tls-port", port, *certificates.settings).start()
    call(origin, *re.search(r"^ACL SETUSER importer .*", REFERENCE, re.MULTILINE)[0].split())
    fill(origin, 100)
    tls = ["--from-cacert", certificates.ca, "--from-cert", certificates.cert, "--from-key", certificates.key]
    arguments = ["--from", f"{harness.HOST}:{port}", *tls, "--from-user", "importer", "--from-password"]
    code, _, error = run_import(target, *arguments, "wrong")
    assert (code, "WRONGPASS" in error, "--from-password" in error) == (1, True, True)
    admin = [harness.BIN_DIR / "cluster-admin", "--node", target.address]
    with Running([*admin, "import", *arguments, "secret", "--follow", "--verify", "--json"]) as running:
        running.expect("in sync")
        call(origin, "SORT", "nothing", "STORE", "key:1", database=0)
        call(origin, "RESTORE", "copy", 0, call(origin, "DUMP", "key:2"), database=1)
        report = running.finish()
    assert report["method"] == "replication"
    assert not any("FUNCTION DUMP" in note for note in report["notes"])
    assert report["keys_recopied"] > 0
    assert_identical([origin], [target])


def test_verify_names_each_kind_of_difference(origin, target):
    fill(origin, 5)
    call(origin, "RPUSH", "list", "a", "b")
    call(origin, "HSET", "hash", "field", 1)
    call(origin, "SAVE")
    assert run_import(target, "--from", origin.address, "--verify")[0] == 0
    for command in ["DEL key:0 key:3 list", "SET key:1 other", "EXPIRE key:2 1000", "SADD key:3 a", "RPUSH list b a"]:
        call(target, *command.split())
    call(target, "HEXPIRE", "hash", 1000, "FIELDS", 1, "field")
    call(target, "SET", "extra", 1, database=4)
    call(target, "FUNCTION", "LOAD", LIBRARY.format("library"))
    for arguments in [("--from", origin.address), ("--rdb", origin.directory / "dump.rdb")]:
        code, output, _ = run_import(target, *arguments, "--verify-only", "--json")
        found = {one["key"]: one["reason"] for one in json.loads(output)["verification"]["differences"]}
        assert code == 3
        assert found.pop("key:2").startswith("its expiry is none in the source")
        assert found == {
            "key:0": "the target lacks it",
            "key:1": "the string has another value",
            "key:3": "the source has a string, and the target a set",
            "list": "the list has another value",
            "hash": "the hash has another value",
            "extra": "only the target has it",
            "library": "this function library differs, or one side lacks it",
        }


def test_values_above_the_targets_request_limit_arrive_in_pieces(origin, target):
    call(target, "CONFIG", "SET", "proto-max-bulk-len", "1mb")
    rng = random.Random(harness.SEED)
    items = [rng.randbytes(4000) for _ in range(300)]
    call(origin, "RPUSH", "list", *items)
    call(origin, "SADD", "set", *items)
    call(origin, "ZADD", "zset", "-inf", "least", *[part for item in items for part in (rng.random(), item)])
    call(origin, "HSET", "hash", *items)
    call(origin, "HEXPIRE", "hash", 1000, "FIELDS", 1, items[0])
    call(origin, "EXPIRE", "list", 1000)
    for item in items:
        call(origin, "XADD", "stream", "*", "field", item)
    call(origin, "XGROUP", "CREATE", "stream", "group", 0)
    call(origin, "XREADGROUP", "GROUP", "group", "consumer", "COUNT", 3, "STREAMS", "stream", ">")
    call(origin, "SET", "string", b"".join(items))
    code, output, _ = run_import(target, "--from", origin.address)
    assert code == 3
    assert 'not imported: key "string" in database 0' in output
    call(origin, "DEL", "string")
    assert_identical([origin], [target])


def test_bad_input_leaves_the_targets_data_alone(place, origin, target):
    fill(origin, 1000)
    call(origin, "SAVE")
    good = (origin.directory / "dump.rdb").read_bytes()
    call(target, "SET", "own", 1)
    file = place / "bad.rdb"

    def fails(*arguments, node=target):
        code, _, error = run_import(node, *arguments)
        assert code == 1
        assert call(target, "KEYS", "*") == [b"own"]
        return error

    assert "is not empty: it has 1 key" in fails("--from", origin.address)
    assert "both the source and the target" in fails("--from", target.address, "--replace")
    assert "is not a Carousel node" in fails("--from", target.address, "--replace", node=origin)
    assert "connection refused" in fails("--from", f"{harness.HOST}:{harness.free_port()}", "--replace")
    assert f"cannot read {file}" in fails("--rdb", file, "--replace")
    for data, cause in [
        (good[:5000], "at offset 5000.*truncated"),
        (good.replace(b"value 500", b"VALUE 500"), "checksum is wrong"),
        (good + harness.encode(["SET", "a", "b"]), f"at offset {len(good)}: more data follows"),
        (b"hello, world", "not an RDB file"),
    ]:
        file.write_bytes(data)
        assert re.search(f"{file}: .*{cause}.*; no key was written", fails("--rdb", file, "--replace"))
    wide = source(place, "redis 7", "--databases", 32).start()
    call(wide, "SET", "far", 1, database=20)
    call(wide, "SAVE")
    for arguments in [("--rdb", wide.directory / "dump.rdb"), ("--from", wide.address)]:
        assert "Set `databases` to at least 21" in fails(*arguments, "--replace")

    call(target, "FLUSHALL")
    code, _, error = run_import(target, "--rdb", "-", "--replace", stdin=good[:5000])
    assert code == 1
    assert f"truncated; {call(target, 'DBSIZE')} keys were already written to the target" in error


def test_the_depth_of_a_source_that_compresses_its_lists_is_named(origin, target):
    call(origin, "CONFIG", "SET", "list-compress-depth", 2)
    call(origin, "RPUSH", "jobs", *["job " * 100] * 500)
    code, output, error = run_import(target, "--from", origin.address)
    assert code == 0, error
    assert "`cluster-admin config set list-compress-depth 2`" in output + error


@long
def test_a_full_target_fails_the_import_and_evictions_are_reported(origin, target):
    call(origin, "DEBUG", "POPULATE", 20_000, "key", 2000)
    used = int(re.search(rb"used_memory:(\d+)", call(target, "INFO", "memory"))[1])
    call(target, "CONFIG", "SET", "maxmemory", used + 2_000_000)
    code, _, error = run_import(target, "--from", origin.address)
    assert (code, "OOM" in error) == (1, True)
    assert f"{call(target, 'DBSIZE'):,} keys were already written" in error
    call(target, "CONFIG", "SET", "maxmemory-policy", "allkeys-random")
    code, output, error = run_import(target, "--from", origin.address, "--replace")
    assert (code, "the target evicted" in output) == (3, True), error
