"""One import takes the files of all shards of a source. If they do not fit together, it changes nothing."""

import json
import struct

import pytest

import rdb
from harness import encode
from importing import LIBRARY, assert_identical, call, run_import, source
from test_import import libraries, place, target

__all__ = ["place", "target"]

PAST_MS = 1_000_000_000_000
FUTURE_MS = 4_000_000_000_000


def string(key, value="v"):
    return bytes([rdb.STRING]) + rdb.plain(key.encode()) + rdb.plain(value.encode())


def expiry(time_ms):
    return b"\xfc" + struct.pack("<Q", time_ms)


def select(database):
    return b"\xfe" + rdb.length(database)


def library(code):
    return b"\xf5" + rdb.plain(code.encode())


def write_dump(path, *records):
    data = b"REDIS0011" + b"".join(records) + b"\xff"
    path.write_bytes(data + struct.pack("<Q", rdb.crc64(data)))
    return path


@pytest.fixture
def shards(place):
    """Three dumps of ten keys each."""
    return [
        write_dump(place / f"{shard}.rdb", *(string(f"{shard}:{number}") for number in range(10))) for shard in "abc"
    ]


def refusal(target, *arguments, stdin=None):
    """The error of an import that must change neither an empty target nor one that `--replace` would empty."""
    code, _, error = run_import(target, *arguments, stdin=stdin)
    assert code == 1 and "Nothing was changed" in error, error
    assert call(target, "DBSIZE") == 0 and libraries(target) == []

    call(target, "SET", "precious", 1)
    assert run_import(target, *arguments, "--replace", stdin=stdin)[0] == 1
    assert call(target, "KEYS", "*") == [b"precious"]
    return error


def test_the_dumps_of_real_servers_are_imported_together(place, target):
    servers = [source(place, program).start() for program in ("redis 7", "redis 8", "valkey")]
    for number, server in enumerate(servers):
        call(server, "FUNCTION", "LOAD", LIBRARY.format("everywhere"))
        call(server, "HSET", f"hash:{number}", "field", number)
        call(server, "SET", "in each database", number, "PXAT", FUTURE_MS, database=number)
        call(server, "SAVE")
    dumps = [server.directory / "dump.rdb" for server in servers]

    code, output, error = run_import(target, "--rdb", *dumps, "--verify", "--json")
    assert code == 0, output + error
    report = json.loads(output)
    assert report["keys_written"] == report["verification"]["compared"] == 6
    assert report["libraries"] == 1
    assert_identical(servers, [target])


def test_the_option_may_be_repeated_and_replace_deletes_only_once(target, shards):
    call(target, "SET", "old", 1)
    code, output, error = run_import(target, "--rdb", shards[0], "--replace", "--rdb", *shards[1:])
    assert code == 0, output + error
    assert call(target, "DBSIZE") == 30 and call(target, "EXISTS", "old") == 0


def test_verification_compares_the_target_with_all_dumps(target, shards):
    assert run_import(target, "--rdb", *shards)[0] == 0
    assert run_import(target, "--rdb", *shards, "--verify-only")[0] == 0
    call(target, "SET", "c:3", "changed")
    code, output, _ = run_import(target, "--rdb", *shards, "--verify-only")
    assert code == 3 and "c:3" in output and "verified 30 keys: 1 difference" in output


def test_one_of_the_dumps_may_come_from_standard_input(target, shards):
    code, output, error = run_import(target, "--rdb", shards[0], "-", "--verify", stdin=shards[1].read_bytes())
    assert code == 0 and "verified 20 keys" in output, output + error


def test_append_only_files_are_imported_together(place, target):
    paths = [place / "a.aof", place / "b.aof"]
    paths[0].write_bytes(encode(["SET", "a", 1]))
    paths[1].write_bytes(encode(["FLUSHALL"]) + encode(["SET", "b", 2]))
    assert run_import(target, "--aof", *paths, "--verify")[0] == 0
    assert call(target, "MGET", "a", "b") == [b"1", b"2"]


def test_a_key_that_two_dumps_hold_is_refused(place, target, shards):
    overlap = write_dump(place / "overlap.rdb", library(LIBRARY.format("one")), string("own"), string("b:7"))
    error = refusal(target, "--rdb", *shards, overlap)
    assert f'both {shards[1]} and {overlap} hold the key "b:7" in database 0' in error


def test_a_copy_of_a_dump_is_refused_with_the_number_of_its_keys(target, shards):
    assert "10 keys in all" in refusal(target, "--rdb", *shards, "-", stdin=shards[0].read_bytes())


def test_a_file_that_is_named_twice_is_refused(place, target, shards):
    link = place / "link.rdb"
    link.symlink_to(shards[0])
    assert "are the same file" in refusal(target, "--rdb", *shards, link)


@pytest.mark.parametrize("order", [1, -1])
def test_a_key_that_has_expired_in_one_dump_is_taken_from_the_other(place, target, order):
    old = write_dump(place / "old.rdb", expiry(PAST_MS), string("key", "old"))
    new = write_dump(place / "new.rdb", string("key", "new"))
    code, output, error = run_import(target, "--rdb", *[old, new][::order], "--verify")
    assert code == 0, output + error
    assert call(target, "GET", "key") == b"new"


@pytest.mark.parametrize(
    ("damage", "cause"),
    [
        pytest.param(lambda data: data[:-20], "truncated", id="truncated"),
        pytest.param(lambda data: data.replace(b"c:5", b"c:x"), "checksum", id="changed"),
        pytest.param(lambda data: data + b"more", "more data follows", id="extended"),
        pytest.param(lambda data: b"", "it is empty", id="empty"),
    ],
)
def test_a_damaged_last_dump_changes_nothing(target, shards, damage, cause):
    shards[2].write_bytes(damage(shards[2].read_bytes()))
    error = refusal(target, "--rdb", *shards)
    assert str(shards[2]) in error and cause in error


def test_a_missing_last_dump_changes_nothing(target, shards):
    shards[2].unlink()
    assert f"cannot read {shards[2]}" in refusal(target, "--rdb", *shards)


def test_a_database_that_the_target_lacks_changes_nothing(place, target, shards):
    refusal(target, "--rdb", *shards, write_dump(place / "high.rdb", select(5000), string("key")))


def test_a_library_that_differs_between_dumps_is_reported(place, target):
    code = LIBRARY.format("answer")
    first = write_dump(place / "first.rdb", library(code), string("a"))
    second = write_dump(place / "second.rdb", library(code.replace("return 'answer'", "return 2")), string("b"))
    exit_code, output, _ = run_import(target, "--rdb", first, second)
    assert exit_code == 3 and f'library "answer" of {second} was left out' in output
    assert call(target, "FCALL", "answer", 0) == b"answer" and call(target, "DBSIZE") == 2


def test_a_second_import_is_told_to_name_all_files_at_once(target, shards):
    assert run_import(target, "--rdb", shards[0])[0] == 0
    code, _, error = run_import(target, "--rdb", shards[1])
    assert code == 1 and "is not empty" in error and "--rdb A B C" in error
