"""An import keeps or names what KeyDB, Dragonfly and Redis Enterprise add to the formats of Redis."""

import json

import pytest

import front
import rdb
from harness import encode
from importing import call, run_import
from test_import import origin, place, target

__all__ = ["origin", "place", "target"]

FUTURE_MS = 4_000_000_000_000


def aux(name, value):
    return b"\xfa" + rdb.plain(name) + rdb.plain(value)


def member_expiry(member, time_ms):
    return aux(b"keydb-subexpire-key", member) + aux(b"keydb-subexpire-when", b"%d" % time_ms)


def dump(*records):
    return b"REDIS0009" + b"".join(records) + b"\xff" + bytes(8)


def import_dump(place, target, data, *options):
    path = place / "other.rdb"
    path.write_bytes(data)
    return run_import(target, "--rdb", path, *options)


FIELDS = [b"laptop", b"1", b"phone", b"2", b"desk", b"3"]
HASH = bytes([rdb.HASH_ZIPLIST]) + rdb.plain(b"tokens") + rdb.plain(rdb.ziplist(FIELDS))
SET = bytes([rdb.SET]) + rdb.plain(b"online") + rdb.strings([b"ann", b"bob"])
SORTED_SET = bytes([rdb.ZSET_ZIPLIST]) + rdb.plain(b"scores") + rdb.plain(rdb.ziplist([b"ann", b"1"]))


def test_the_fields_of_a_keydb_hash_keep_their_expiry_times(place, target):
    data = dump(
        HASH, member_expiry(b"laptop", FUTURE_MS), member_expiry(b"phone", 1000), aux(b"mvcc-tstamp", b"7"), SET
    )
    code, output, error = import_dump(place, target, data, "--verify")
    assert code == 0, output + error
    assert call(target, "HPEXPIRETIME", "tokens", "FIELDS", 3, "laptop", "phone", "desk") == [FUTURE_MS, -2, -1]
    assert call(target, "SCARD", "online") == 2

    call(target, "HPERSIST", "tokens", "FIELDS", 1, "laptop")
    assert import_dump(place, target, data, "--verify-only")[0] == 3


def test_a_keydb_hash_whose_fields_have_all_expired_is_gone(place, target):
    data = dump(HASH, *(member_expiry(field, 1000) for field in FIELDS[::2]))
    code, output, error = import_dump(place, target, data, "--verify")
    assert code == 0, output + error
    assert call(target, "EXISTS", "tokens") == 0


def test_the_expiry_times_of_set_members_are_reported(place, target):
    ann, bob = (member_expiry(member, FUTURE_MS) for member in (b"ann", b"bob"))
    data = dump(SET, ann, bob, SORTED_SET, ann)
    code, output, _ = import_dump(place, target, data, "--json")
    (problem,) = json.loads(output)["problems"]
    assert code == 3 and '3 members of "online" (database 0), "scores" (database 0)' in problem
    assert call(target, "SCARD", "online") == 2 and call(target, "ZCARD", "scores") == 1

    code, output, _ = import_dump(place, target, data, "--verify-only")
    assert code == 3 and "the target lacks the expiry of 2 members" in output


def test_the_expiry_times_in_an_append_only_file_are_reported(place, target):
    path = place / "appendonly.aof"
    preamble = dump(aux(b"aof-preamble", b"1"), HASH, member_expiry(b"laptop", FUTURE_MS))
    path.write_bytes(preamble + encode(["PEXPIREMEMBERAT", "tokens", "phone", FUTURE_MS]))
    code, output, _ = run_import(target, "--aof", path)
    assert code == 3 and '1 member of "tokens"' in output and "PEXPIREMEMBERAT" in output


def test_the_expiry_times_in_a_snapshot_are_reported(origin, target, monkeypatch):
    data = dump(HASH, member_expiry(b"laptop", FUTURE_MS))
    transfer = b"+FULLRESYNC %s 0\r\n$%d\r\n%s" % (b"a" * 40, len(data), data)
    encode_reply = front.encode_reply
    monkeypatch.setattr(front, "encode_reply", lambda reply: reply if reply is transfer else encode_reply(reply))
    with front.front(origin, {"PSYNC ? -1": transfer}) as address:
        code, output, error = run_import(target, "--from", address)
    assert code == 3 and '1 member of "tokens"' in output, output + error


def test_a_scan_of_keydb_says_that_it_cannot_see_expiry_times_of_members(origin, target):
    call(origin, "SADD", "online", "ann")
    info = call(origin, "INFO") + b"\r\n# KeyDB\r\nmvcc_depth:0\r\n"
    with front.front(origin, {"INFO": info}) as address:
        code, output, _ = run_import(target, "--from", address, "--scan")
    assert code == 3 and "EXPIREMEMBER" in output
    assert call(target, "SCARD", "online") == 1


EXPIRING_SET = rdb.length(1) + rdb.plain(b"ann") + rdb.string(b"-1")


@pytest.mark.parametrize(
    ("kind", "rest", "product"),
    [
        (30, rdb.plain(b"key") + rdb.plain(b"{}"), "Dragonfly"),
        (31, rdb.plain(b"key") + rdb.length(2) + (rdb.plain(b"x") * 3) * 2, "Dragonfly"),
        (32, rdb.plain(b"key") + EXPIRING_SET, "Dragonfly"),
        (202, rdb.plain(b"block"), "Dragonfly"),
        (107, rdb.length(1 << 31), "Redis Enterprise"),
        (121, rdb.length(16_000), "Redis Enterprise"),
    ],
    ids=lambda value: value if isinstance(value, int) else "",
)
def test_a_type_of_another_product_is_called_unknown(place, target, kind, rest, product):
    code, _, error = import_dump(place, target, dump(SET, bytes([kind]), rest))
    assert code == 1 and f"type {kind} is unknown" in error and product in error and "--scan" in error
    assert "damaged" not in error and call(target, "DBSIZE") == 0


def test_a_scan_names_a_type_of_dragonfly(origin, target):
    call(origin, "MSET", "online", 1, "plain", 2)
    with front.front(origin, {"DUMP online": rdb.payload(32, EXPIRING_SET, 9)}) as address:
        code, output, _ = run_import(target, "--from", address, "--scan")
    assert code == 3 and 'key "online" in database 0: type 32 is unknown' in output, output
    assert call(target, "KEYS", "*") == [b"plain"]
