"""A big stream travels in pieces, and arrives exactly."""

import random

import pytest

import harness
import moments
from bridging import Bridge
from importing import call, pairs, run_import, source
from ports import command_stats

pytestmark = pytest.mark.usefixtures("remove_nodes")

LOW_LIMIT = ["--proto-max-bulk-len", "1mb"]
ADD = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], i .. '-1', 'n', i, 'body', ARGV[2]) end"


def read(server, group, consumer, count):
    call(server, "XREADGROUP", "GROUP", group, consumer, "COUNT", count, "STREAMS", "s", ">")


def fill(server, entries, body):
    """Some pending entries are trimmed or deleted, and the counters do not follow from the entries."""
    call(server, "EVAL", ADD, 1, "s", entries, body)
    for group, start in [("billing", 0), ("", f"{entries - 3}-1"), ("unused", "$")]:
        call(server, "XGROUP", "CREATE", "s", group, start)
    call(server, "XGROUP", "CREATECONSUMER", "s", "billing", "new")
    read(server, "billing", "worker", 10)
    read(server, "", "", 3)
    call(server, "XCLAIM", "s", "billing", "other", 0, "2-1", "8-1", "TIME", 12345, "RETRYCOUNT", 7)
    call(server, "XTRIM", "s", "MINID", 4)
    call(server, "XDEL", "s", "6-1", f"{entries}-1")
    call(server, "XSETID", "s", f"{entries + 5}-0", "ENTRIESADDED", entries + 9)
    call(server, "EXPIRE", "s", 3600)


def state(server, without_times=()):
    stream = pairs(call(server, "XINFO", "STREAM", "s", "FULL", "COUNT", 0))
    found = [stream[name] for name in (b"entries", b"last-generated-id", b"max-deleted-entry-id", b"entries-added")]
    for group in map(pairs, stream[b"groups"]):
        found += [group[name] for name in (b"name", b"last-delivered-id", b"entries-read", b"pending")]
        for consumer in map(pairs, group[b"consumers"]):
            found += [consumer[b"name"], consumer[b"pending"]]
            if without_times != "all" and consumer[b"name"] not in without_times:
                found += [consumer[b"seen-time"], consumer[b"active-time"]]
    return [*found, call(server, "PEXPIRETIME", "s")]


def assert_same(origin, target, **options):
    for ours, theirs in zip(state(origin, **options), state(target, **options), strict=True):
        is_same = ours == theirs
        assert is_same, f"{str(ours)[:500]} became {str(theirs)[:500]}"
    assert command_stats(target)["xadd"]["calls"] > 0


@pytest.mark.parametrize("mode", [[], ["--standalone"]], ids=["sharded", "standalone"])
def test_a_restored_stream_is_exact(tmp_path, mode):
    origin = moments.lone(tmp_path)
    fill(origin, 900, b"x" * 10_000)
    harness.admin(origin, "backup", tmp_path / "backup")
    cluster = harness.Cluster(tmp_path, shards=3).create(3, *mode)
    cluster.admin("restore", tmp_path / "backup")
    holders = [node for node in cluster.nodes if "xadd" in command_stats(node)]
    assert holders, "the stream was sent as one request"
    assert_same(origin, holders[0])


def test_the_size_of_a_compressed_value_is_that_of_its_items(tmp_path):
    origin, target = source(tmp_path).start(), moments.lone(tmp_path)
    fill(origin, 900, b"x" * 10_000)
    call(origin, "RPUSH", "list", *[b"x" * 10_000] * 900)
    assert len(call(origin, "DUMP", "s")) < 1 << 20
    assert run_import(target, "--from", origin.address, "--verify")[0] == 0
    assert_same(origin, target)
    assert "rpush" in command_stats(target)


@pytest.mark.parametrize("kept", [0, 9000])
def test_a_pending_list_above_the_request_limit_is_exact(tmp_path, kept):
    origin, target = source(tmp_path).start(), moments.lone(tmp_path, settings=LOW_LIMIT)
    fill(origin, 26_000, b"")
    read(origin, "billing", "hoarder", 26_000)
    call(origin, "XDEL", "s", "20000-1", "25999-1")
    call(origin, "XTRIM", "s", "MAXLEN", kept)
    # XDEL of a placeholder for the later entry would change this.
    call(origin, "XSETID", "s", "30000-0", "MAXDELETEDID", "21000-0")
    assert run_import(target, "--from", origin.address)[0] == 0
    assert_same(origin, target, without_times=[b"hoarder"])


def test_groups_and_consumers_above_the_request_limit_arrive(tmp_path):
    origin, target = source(tmp_path).start(), moments.lone(tmp_path, settings=LOW_LIMIT)
    fill(origin, 50, b"")
    rng = random.Random(harness.SEED)
    for _ in range(30):
        name = rng.randbytes(40_000)
        call(origin, "XGROUP", "CREATE", "s", name, 0, "ENTRIESREAD", 3)
        read(origin, name, name, 1)
    call(origin, "XDEL", "s", "4-1")
    assert run_import(target, "--from", origin.address)[0] == 0
    assert_same(origin, target, without_times="all")


@pytest.mark.parametrize("program", ["redis 7", "redis 8", "valkey"])
def test_the_target_of_a_bridge_takes_the_pieces(tmp_path, program):
    origin, target = moments.lone(tmp_path), source(tmp_path, program, *LOW_LIMIT).start()
    call(target, "CONFIG", "SET", "sanitize-dump-payload", "yes")
    fill(origin, 200, b"x" * 10_000)
    with Bridge(tmp_path, origin, "--to", target.address):
        assert_same(origin, target, without_times="all" if program == "redis 7" else ())
