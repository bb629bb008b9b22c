"""Streams, hashes with field expiry and functions go to Redis and back as payloads. Also the bounds of rough trims."""

import pytest

import accepted
from families.fields import FieldExpiry
from families.scripts import library
from families.streams import Streams
from generator import FAR_MS
from test_generated import SEED, Request, Side

OK = ("+", b"OK")
ROUNDS = 8
REQUESTS = 150


@pytest.fixture
def connect():
    """Connects to servers and empties them."""
    sides = []

    def to(server):
        sides.append(Side(server.port))
        assert sides[-1].call(0, "FLUSHALL") == OK
        return sides[-1]

    yield to
    for side in sides:
        side.close()


def pipeline(side, requests):
    batch = [Request(0, args, "") for args in requests]
    side.send(batch)
    side.replies(batch)


def fill(side, family):
    """Runs generated requests that neither block nor begin a transaction."""
    assert side.call(0, "FLUSHALL") == OK
    requests = (family.request(family.dice.choice(family.forms))[0] for _ in range(REQUESTS))
    pipeline(side, family.preface())
    pipeline(side, (args for args in requests if b"BLOCK" not in map(bytes.upper, args)))


def copies(maker, taker, keys):
    """Restores these keys at the taker. Returns those that exist."""
    payloads = {key: maker.call(0, "DUMP", key)[1] for key in keys}
    found = [key for key in keys if payloads[key]]
    for key in found:
        assert taker.call(0, "RESTORE", key, 0, payloads[key], "REPLACE") == OK, (key, payloads[key])
    return found


@pytest.mark.parametrize("direction", ["to Redis", "from Redis"])
def test_streams_keep_their_entries_groups_and_pending_lists(node, redis_8, connect, direction):
    maker, taker = map(connect, (node, redis_8) if direction == "to Redis" else (redis_8, node))
    family, compared = Streams(SEED), 0
    for _ in range(ROUNDS):
        fill(maker, family)
        # Several nodes of entries, with changing fields and with holes.
        entries = (["a", n, "b", "x" * n] if n % 7 else ["c", -n] for n in range(350))
        pipeline(maker, (["XADD", "long", f"{n // 3 + 1}-*", *fields] for n, fields in enumerate(entries)))
        maker.call(0, "XDEL", "long", *(f"{n}-1" for n in range(0, 100, 3)))
        for key in copies(maker, taker, [b"r0", b"r1", b"r2", b"long"]):
            request = Request(0, [b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"], "XINFO|STREAM")
            made, taken = (side.call(0, *request.args) for side in (maker, taker))
            is_same = family.normalised(request, made) == family.normalised(request, taken)
            assert is_same, f"{key}:\n{accepted.shown(made)}\n{accepted.shown(taken)}"
            compared += made[0] == "*"
    assert compared >= 2 * ROUNDS


def test_a_stream_of_an_older_redis_is_restored(node, redis_server, connect):
    ours, theirs = connect(node), connect(redis_server)
    pipeline(theirs, Streams(SEED).preface())
    assert copies(theirs, ours, [b"r0"])
    for request in (["XRANGE", "r0", "-", "+"], ["XPENDING", "r0", "g0"], ["XINFO", "GROUPS", "r0"]):
        assert ours.call(0, *request) == theirs.call(0, *request)


@pytest.mark.parametrize("direction", ["to Redis", "from Redis"])
def test_hashes_keep_the_expiry_of_their_fields(node, redis_8, connect, direction):
    maker, taker = map(connect, (node, redis_8) if direction == "to Redis" else (redis_8, node))
    family, expiring = FieldExpiry(SEED), 0

    def content(side, key):
        fields = sorted(field for _, field in side.call(0, "HKEYS", key)[1])
        times = side.call(0, "HPEXPIRETIME", key, "FIELDS", len(fields), *fields)[1]
        return fields, side.call(0, "HMGET", key, *fields)[1], [int(time) for _, time in times]

    for _ in range(ROUNDS):
        fill(maker, family)
        hashes = [key for key in (b"h0", b"h1", b"h2") if maker.call(0, "TYPE", key) == ("+", b"hash")]
        for key in copies(maker, taker, hashes):
            made = content(maker, key)
            assert content(taker, key) == made
            expiring += max(made[2]) > 0
    assert expiring >= ROUNDS


@pytest.mark.parametrize("direction", ["to Redis", "from Redis"])
def test_functions_are_dumped_and_restored(node, redis_8, connect, direction):
    maker, taker = map(connect, (node, redis_8) if direction == "to Redis" else (redis_8, node))
    assert maker.call(0, "FUNCTION", "FLUSH") == OK
    for name in ("one", "two"):
        assert maker.call(0, "FUNCTION", "LOAD", library(name, 1)) == ("$", name.encode())
    assert taker.call(0, "FUNCTION", "RESTORE", maker.call(0, "FUNCTION", "DUMP")[1], "FLUSH") == OK
    assert taker.call(0, "FCALL", "one_write", 1, "k", "SET", "k", "v") == OK
    assert taker.call(0, "FCALL_RO", "two_read", 1, "k", "GET", "k") == ("$", b"v")


def test_a_rough_trim_keeps_enough_and_respects_its_limit(node, connect):
    side = connect(node)

    def number(*args):
        return int(side.call(0, *args)[1])

    pipeline(side, (["XADD", "s", f"{FAR_MS + n}-0", "n", n] for n in range(3_000)))
    limited = number("XTRIM", "s", "MAXLEN", "~", 0, "LIMIT", 450)
    assert 0 < limited <= 450
    removed = limited + number("XTRIM", "s", "MINID", "~", FAR_MS + 1_234)
    assert 900 <= removed <= 1_234
    removed += number("XTRIM", "s", "MAXLEN", "~", 1_050)
    assert 1_050 <= number("XLEN", "s") == 3_000 - removed <= 1_400
    pipeline(side, (["XADD", "s", "MAXLEN", "~", 10, "*", "n", n] for n in range(1_000)))
    assert 10 <= number("XLEN", "s") <= 350
