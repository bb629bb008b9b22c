"""`cluster-admin import` from append-only files, and from sources that are deposed or full."""

import shutil
import time

import pytest

import harness
from harness import encode, eventually
from importing import LIBRARY, Writer, assert_identical, call, fill, following, run_import, source, source_cluster
from test_import import catch_up, libraries, place, target

__all__ = ["place", "target"]


def rewrite(origin):
    call(origin, "BGREWRITEAOF")
    idle = (b"aof_rewrite_in_progress:0", b"aof_rewrite_scheduled:0")
    eventually("the rewrite ends", lambda: all(field in call(origin, "INFO", "persistence") for field in idle))


@pytest.mark.parametrize(("program", "preamble"), [("redis 7", "yes"), ("redis 8", "no"), ("valkey", "yes")])
def test_an_appendonlydir_is_imported_whole_into_a_cluster(place, trio, program, preamble):
    settings = ["--appendonly", "yes", "--aof-use-rdb-preamble", preamble, "--aof-timestamp-enabled", "yes"]
    origin = source(place, program, *settings, "--appendfsync", "always").start()
    fill(origin, 500)
    call(origin, "FUNCTION", "LOAD", LIBRARY.format("early"))
    with Writer([origin], program) as writer:
        writer.go_on(20)
        rewrite(origin)
        writer.go_on(20)
    call(origin, "FUNCTION", "LOAD", LIBRARY.format("late"))
    call(origin, "FUNCTION", "DELETE", "early")
    call(origin, "RENAME", "key:1", "in another slot")
    call(origin, "SWAPDB", 0, 5)
    code, output, error = run_import(
        trio.nodes[0], "--aof", origin.directory / "appendonlydir", "--replace", "--verify"
    )
    assert code == 0, output + error
    code, output, error = run_import(trio.nodes[0], "--from", origin.address, "--verify-only")
    assert code == 0, output + error
    assert libraries(trio.nodes[1]) == [b"late"]


def test_a_base_file_is_never_taken_for_the_whole(place, target):
    origin = source(place, "redis 7", "--appendonly", "yes").start()
    call(origin, "SET", "key", "old")
    rewrite(origin)
    call(origin, "SET", "key", "new")
    origin.stop()
    [base] = origin.directory.glob("appendonlydir/*.rdb")
    assert run_import(target, "--rdb", base)[0] == 0 and call(target, "GET", "key") == b"new"

    alone = shutil.copy(base, place / "dump.rdb")
    for name, stdin in ((alone, None), ("-", base.read_bytes())):
        code, _, error = run_import(target, "--rdb", name, "--replace", stdin=stdin)
        assert code == 1 and "only one part of an append-only file" in error and call(target, "DEL", "key") == 1
        code, output, _ = run_import(target, "--rdb", name, stdin=stdin)
        assert code == 3 and "only one part of an append-only file" in output

    [increment] = base.parent.glob("*.incr.aof")
    increment.unlink()
    code, _, error = run_import(target, "--aof", base.parent, "--replace")
    assert code == 1 and increment.name in error and call(target, "GET", "key") == b"old"


def test_a_single_file_keeps_extended_keys_and_drops_an_unfinished_transaction(place, target):
    later = int(time.time() * 1000) + 3_600_000
    commands = [
        ("SELECT", 0),
        ("SET", "extended", 1, "PXAT", 1000),
        ("INCR", "extended"),
        ("PEXPIREAT", "extended", later),
        ("SET", "expired", 1, "PXAT", 1000),
        ("XADD", "stream", "1-1", "field", 1),
        ("PEXPIREAT", "stream", 1000),
        ("XADD", "stream", "2-1", "field", 2),
        ("PERSIST", "stream"),
        ("SETEX", "relative", 3600, 1),
        ("PFCOUNT", "counted"),
    ]
    whole, path = b"".join(map(encode, commands)), place / "appendonly.aof"
    path.write_bytes(whole + encode(["MULTI"]) + encode(["INCR", "extended"]) + b"*1\r\n$4\r\nEX")
    code, output, _ = run_import(target, "--aof", path)
    assert code == 0 and f"unfinished command or transaction at offset {len(whole)}" in output
    assert call(target, "MGET", "extended", "expired", "relative") == [b"2", None, b"1"]
    assert (call(target, "PEXPIRETIME", "extended"), call(target, "XLEN", "stream")) == (later, 2)

    path.write_bytes(whole + b"garbage" + whole)
    code, _, error = run_import(target, "--aof", path, "--replace")
    assert code == 1 and f"at offset {len(whole)}" in error and call(target, "DBSIZE") == 3
    path.write_bytes(whole + encode(["BF.ADD", "filter", 1]))
    code, output, _ = run_import(target, "--aof", path, "--replace")
    assert code == 3 and "BF.ADD" in output


def test_a_file_without_a_complete_command_is_refused(place, target):
    call(target, "SET", "own", 1)
    path, command = place / "appendonly.aof", encode(["SET", "key", "value"])
    for content, cause in [
        (command.replace(b"\r", b"") * 100, "LF instead of CRLF"),
        (command.replace(b"\r", b"") * 20_000, "LF instead of CRLF"),
        (command[:-3], "no complete command"),
        (b"#TS:1\r\n# a comment\r\n", "no complete command"),
        (encode(["MULTI"]) + command, "no complete command"),
    ]:
        path.write_bytes(content)
        code, _, error = run_import(target, "--aof", path, "--replace")
        assert code == 1 and cause in error and call(target, "KEYS", "*") == [b"own"]


def test_a_file_with_only_timestamps_is_an_empty_database(place, target):
    path = place / "appendonly.aof"
    path.write_bytes(b"#TS:1798761600\r\n")
    assert run_import(target, "--aof", path)[0] == 0


def test_an_increment_may_be_cut_off_in_its_first_command_but_not_damaged(place, target):
    origin = source(place, "redis 8", "--appendonly", "yes").start()
    call(origin, "SET", "base", 1)
    rewrite(origin)
    origin.kill()
    increment = max((origin.directory / "appendonlydir").glob("*.incr.aof"))
    command = encode(["SET", "key", "*1\n$1\nlines"])
    increment.write_bytes(command.replace(b"\r", b""))
    code, _, error = run_import(target, "--aof", increment.parent)
    assert code == 1 and "LF instead of CRLF" in error
    for length in (0, 1, 3, 6, len(command) - 3):
        increment.write_bytes(command[:length])
        assert run_import(target, "--aof", increment.parent, "--replace")[0] == 0
        assert call(target, "KEYS", "*") == [b"base"]


def test_a_deposed_primary_that_does_not_know_it_is_left_for_the_new_one(place, target):
    nodes = source_cluster(place, "valkey", replicas=1)
    old, new = nodes[0], nodes[3]
    with following(target, old) as running:
        running.expect("in sync")
        call(old, "DEBUG", "DROP-CLUSTER-PACKET-FILTER", -2)
        call(new, "CLUSTER", "FAILOVER", "TAKEOVER")
        call(new, "SET", "hello", "after the failover")
        running.expect("has taken over")
        running.expect("reconnected")
        running.await_safe()
        running.finish()
    assert call(target, "GET", "hello") == b"after the failover"


def test_a_standalone_source_whose_replica_is_promoted_fails_the_import(place, target):
    origin = source(place).start()
    replica = source(place, "redis 8", "--replicaof", harness.HOST, origin.port).start()
    eventually("the replica is in sync", lambda: b"link_status:up" in call(replica, "INFO", "replication"))
    with following(target, origin) as running:
        running.expect("in sync")
        call(replica, "REPLICAOF", "NO", "ONE")
        running.expect(f"{replica.address}, a replica of the source")
        assert running.wait() == 1


def test_a_replica_that_leaves_and_falls_silent_makes_the_import_incomplete(place, target):
    origin = source(place).start()
    replica = source(place, "redis 8", "--replicaof", harness.HOST, origin.port).start()
    eventually("the replica is in sync", lambda: b"link_status:up" in call(replica, "INFO", "replication"))
    with following(target, origin) as running:
        running.await_safe()
        replica.kill()
        running.expect("do not switch now")
        assert replica.address in running.finish(3)["problems"][0]


def test_an_old_file_that_redis_7_has_made_its_base_is_read_with_its_increment(place, target):
    origin = source(place, "redis 7", "--appendonly", "yes")
    (origin.directory / "appendonly.aof").write_bytes(encode(["SET", "old", 1]))
    call(origin.start(), "SET", "new", 2)
    origin.stop()
    assert run_import(target, "--aof", origin.directory / "appendonlydir/appendonly.aof")[0] == 0
    assert call(target, "MGET", "old", "new") == [b"1", b"2"]


def test_a_full_source_is_followed_into_a_cluster(place, trio):
    origin = source(place, "redis 7").start()
    fill(origin, 100)
    with following(trio.nodes[0], origin, "--replace") as running:
        running.expect("in sync")
        catch_up(origin)
        call(origin, "CONFIG", "SET", "maxmemory", 1)
        call(origin, "RENAME", "key:1", "in another slot")
        eventually(
            "the key is copied again", lambda: call(trio.node_of("in another slot"), "EXISTS", "in another slot")
        )
        assert running.finish()["keys_recopied"] == 2
    assert_identical([origin], trio.nodes)
