"""What transactions do where memory is short, and how what they do counts as a use of keys."""

import harness
import pytest

OOM = b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"
ABORTED = b"-EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.\r\n"
QUEUED, OK = b"+QUEUED\r\n", b"+OK\r\n"
#: Of several shards, where the node has as many.
KEYS = [f"k{n}" for n in range(12)]


@pytest.fixture
def both(node, redis_server):
    """A connection to either, ours first; both servers empty, and afterwards with their usual settings."""
    with harness.Raw(node.port) as ours, harness.Raw(redis_server.port) as theirs:
        for raw in (ours, theirs):
            assert raw.call("FLUSHALL") == OK
        yield ours, theirs
        for raw in (ours, theirs):
            empty(raw)
            raw.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "lfu-log-factor", 10, "lfu-decay-time", 1)


def is_queued(raw, reply):
    """Whether that is what every shard answers to a write behind MULTI."""
    assert raw.call("MULTI") == OK
    replies = {raw.call("SET", key, "v") for key in KEYS}
    assert raw.call("DISCARD") == OK
    return replies == {reply}


def fill(raw):
    """Until nothing more is taken."""
    assert raw.call("CONFIG", "SET", "maxmemory", 1) == OK
    harness.eventually("all shards know that memory is short", lambda: is_queued(raw, OOM))


def empty(raw):
    """Until there is room again."""
    assert raw.call("CONFIG", "SET", "maxmemory", 0) == OK
    harness.eventually("all shards know that memory is not short any more", lambda: is_queued(raw, QUEUED))


def test_what_needs_memory_is_not_queued_without_any(both):
    for raw in both:
        assert raw.call("MSET", *(word for key in KEYS for word in (key, "v"))) == OK
        fill(raw)
        for key in KEYS:
            # Also what needs none when it is executed: the queue itself takes some.
            for command in (["APPEND", key, "v"], ["GET", key], ["DEL", key]):
                assert raw.call("MULTI") == OK
                assert raw.call(*command) == OOM
                assert raw.call("EXEC") == b"-EXECABORT Transaction discarded because of previous errors.\r\n"
                assert raw.call("EXEC") == b"-ERR EXEC without MULTI\r\n"
            assert raw.call("GET", key) == b"$1\r\nv\r\n"
        assert [raw.call(name) for name in ("MULTI", "DISCARD", "UNWATCH")] == [OK, OK, OK]
        assert raw.call("DEL", *KEYS) == b":%d\r\n" % len(KEYS)


def test_memory_that_runs_out_before_exec_is_nothing_to_who_needs_none(both):
    for raw in both:
        with harness.Raw(raw.socket.getpeername()[1]) as other:
            assert raw.call("SET", "k1", "v") == OK
            assert [other.call(*args) for args in (["MULTI"], ["GET", "k1"], ["DEL", "k1", "k2"])] == [OK, QUEUED, QUEUED]
            fill(raw)
            assert other.call("EXEC") == b"*2\r\n$1\r\nv\r\n:1\r\n"


@pytest.mark.parametrize("keys", [KEYS[:1], KEYS], ids=["one key", "several shards"])
def test_memory_that_runs_out_before_exec_voids_all(both, keys):
    for raw in both:
        with harness.Raw(raw.socket.getpeername()[1]) as other:
            assert other.call("WATCH", "watched") == OK
            assert other.call("MULTI") == OK
            assert {other.call("SET", key, "v") for key in keys} == {QUEUED}
            fill(raw)
            assert other.call("EXEC") == ABORTED
            assert other.call("EXEC") == b"-ERR EXEC without MULTI\r\n"
            assert raw.call("EXISTS", *KEYS) == b":0\r\n"
            empty(raw)
            assert [other.call("MULTI"), other.call("SET", keys[0], "w"), other.call("EXEC")] == [OK, QUEUED, b"*1\r\n+OK\r\n"]


@pytest.mark.parametrize("policy", ["allkeys-random", "volatile-lru"])
def test_a_transaction_has_room_made_for_it(both, policy):
    """As long as something may be evicted, commands are queued and executed."""
    for raw in both:
        assert raw.call("CONFIG", "SET", "maxmemory-policy", policy) == OK
        for n in range(2_000):
            raw.call("SET", f"old:{n}", b"v" * 1_000, "EX", 1_000)
        used = int(next(line for line in raw.call("INFO", "memory").decode().splitlines() if line.startswith("used_memory:"))[12:])
        assert raw.call("CONFIG", "SET", "maxmemory", used - 200_000) == OK
        assert raw.call("MULTI") == OK
        assert {raw.call("SET", key, "v") for key in KEYS} == {QUEUED}
        assert raw.call("EXEC").count(OK) == len(KEYS)


def test_who_does_not_touch_keys_does_not_in_transactions_either(node, both):
    """CLIENT NO-TOUCH, since Redis 7.2."""
    raw = both[0]
    assert raw.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0, "lfu-decay-time", 0) == OK

    def uses():
        return [int(raw.call("OBJECT", "FREQ", key)[1:]) for key in KEYS]

    def transact():
        raw.call("MULTI")
        for key in KEYS:
            raw.call("GET", key)
        raw.call("MGET", *KEYS)
        raw.call("EXEC")

    harness.eventually("uses are counted", lambda: all(raw.call("SET", key, "v") == OK for key in KEYS) and min(uses()) > 0)
    before = uses()
    transact()
    noted = uses()
    assert all(after == use + 2 for after, use in zip(noted, before)), "each use counts"
    assert raw.call("CLIENT", "NO-TOUCH", "ON") == OK
    transact()
    raw.call("MGET", *KEYS)
    raw.call("MULTI")
    raw.call("GET", KEYS[0])
    raw.call("EXEC")
    assert uses() == noted
    raw.call("MULTI")
    raw.call("CLIENT", "NO-TOUCH", "OFF")
    raw.call("GET", KEYS[0])
    raw.call("EXEC")
    assert uses() == [noted[0] + 1, *noted[1:]]


def test_writes_over_several_shards_are_neither_hits_nor_misses(both):
    for raw in both:
        assert raw.call("CONFIG", "RESETSTAT") == OK
        assert raw.call("SADD", f"set:{KEYS[0]}", "m") == raw.call("RPUSH", f"list:{KEYS[0]}", "e") == b":1\r\n"
        for source, target in zip(KEYS, KEYS[1:]):
            assert raw.call("SMOVE", f"set:{source}", f"set:{target}", "m") == b":1\r\n"
            assert raw.call("RPOPLPUSH", f"list:{source}", f"list:{target}") == b"$1\r\ne\r\n"
        assert raw.call("MSETNX", *(word for key in KEYS for word in (key, "v"))) == b":1\r\n"
        assert raw.call("EXISTS", *KEYS) == b":%d\r\n" % len(KEYS)
        counted = b"keyspace_hits:%d\r\nkeyspace_misses:0\r\n" % len(KEYS)
        harness.eventually("only the read is counted", lambda: counted in raw.call("INFO", "stats"), seconds=10)
