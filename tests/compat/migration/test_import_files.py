"""Dump files of real servers are imported exactly, in every encoding. Types that Carousel lacks are named."""

import random
import subprocess

import pytest
import redis

import harness
import rdb
from importing import client as connect

FAR_MS = 4_000_000_000_000
LIBRARY = "#!lua name=sample\nredis.register_function('answer', function() return 42 end)"
ENCODINGS = {"int", "embstr", "raw", "quicklist", "intset", "hashtable", "listpack", "skiplist", "stream"}


@pytest.fixture(scope="module")
def target(workspace):
    return harness.carousel(workspace, shards=2).start()


def fill(client, has_field_expiry):
    """Writes small and large values of every type."""
    dice, call = random.Random(harness.SEED), client.execute_command
    texts = [b"", b"0", b"-129", b"70000", b"-9223372036854775808", b"007", b"ab" * 40, b"\xff\x00\r\n"]
    for number, text in enumerate([*texts, dice.randbytes(20_000), b"z" * 70_000]):
        call("SET", f"string:{number}", text)
    call("SET", b"", "empty name")
    call("SET", 12345, "integer name", "PXAT", FAR_MS)
    call("SET", "name" * 50, "compressed name")
    call("CONFIG", "SET", "list-compress-depth", 1)
    for size in (3, 1500):
        items = [*texts[: size - 1], *(b"item:%d" % n for n in range(size))]
        call("RPUSH", f"list:{size}", *items, *items * (size // 500))
        call("SADD", f"set:{size}", *items)
        call("HSET", f"hash:{size}", *(part for item in items for part in (item, item[::-1])))
        scores = ["inf", "-inf", 0.1, -5, 1e300]
        call("ZADD", f"zset:{size}", *(part for n, item in enumerate(items) for part in (scores[n % 5], item)))
        call("PFADD", f"hll:{size}", *range(size * 4))
        call("PEXPIREAT", f"set:{size}", FAR_MS + size)
        if has_field_expiry:
            call("COPY", f"hash:{size}", f"fields:{size}")
            call("HPEXPIREAT", f"fields:{size}", FAR_MS + size, "FIELDS", 2, "item:0", "item:2")
    call("RPUSH", "list:plain", "a", dice.randbytes(20_000), "b")
    for bits in (15, 31, 63):
        call("SADD", f"integers:{bits}", 1, -(2**bits), 2**bits - 1)
    call("GEOADD", "geo", 13.36, 38.11, "a", 15.08, 37.5, "b")
    for number in range(1, 250):
        call("XADD", "stream", f"{number}-1", *(["a", number] if number % 7 else ["b", "x", "c", ""]))
    call("XGROUP", "CREATE", "stream", "group", 0)
    call("XREADGROUP", "GROUP", "group", "reader", "COUNT", 5, "STREAMS", "stream", ">")
    call("XDEL", "stream", "100-1")
    call("XGROUP", "CREATE", "stream:empty", "group", "$", "MKSTREAM")


def stream_content(call, key):
    info = call("XINFO", "STREAM", key)
    info = dict(zip(info[::2], info[1::2], strict=True))
    header = [info[name] for name in (b"last-generated-id", b"max-deleted-entry-id", b"entries-added")]
    groups = [group[:8] for group in call("XINFO", "GROUPS", key)]
    pending = [(id, reader, count) for id, reader, _, count in call("XPENDING", key, "group", "-", "+", 99)]
    return header, groups, pending, call("XRANGE", key, "-", "+")


def content(client):
    """Every key with its type, value and expiry."""
    call, found = client.execute_command, {}
    for key in call("KEYS", "*"):
        kind = call("TYPE", key)
        if kind == b"string":
            value = call("GET", key)
        elif kind == b"list":
            value = call("LRANGE", key, 0, -1)
        elif kind == b"set":
            value = sorted(call("SMEMBERS", key))
        elif kind == b"zset":
            flat = call("ZRANGE", key, 0, -1, "WITHSCORES")
            value = flat[::2], [float(score) for score in flat[1::2]]
        elif kind == b"stream":
            value = stream_content(call, key)
        else:
            flat = call("HGETALL", key)
            value = sorted(zip(flat[::2], flat[1::2], strict=True))
            if key.startswith(b"fields:"):
                value.append(call("HPEXPIRETIME", key, "FIELDS", 3, "item:0", "item:1", "item:2"))
        found[key] = kind, call("PEXPIRETIME", key), value
    return found


def import_dump(source, target, *options):
    connect(source).execute_command("SAVE")
    connect(target).execute_command("FLUSHALL")
    connect(target).execute_command("FUNCTION", "FLUSH")
    argv = harness.admin_argv(target, "import", "--rdb", source.directory / "dump.rdb", *options)
    return subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False)


@pytest.mark.parametrize("name", ["redis_server", "redis_8", "valkey"])
def test_every_type_is_imported_exactly_in_every_encoding(request, target, name):
    source = request.getfixturevalue(name)
    first, other = connect(source), connect(source, 5)
    # Under these policies a file has each key's idle time or frequency.
    first.execute_command("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu" if name == "valkey" else "allkeys-lru")
    first.execute_command("FLUSHALL")
    fill(first, has_field_expiry=name != "redis_server")
    other.execute_command("SET", "string:0", "in another database")
    first.execute_command("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    expected = content(first)
    assert {first.execute_command("OBJECT", "ENCODING", key).decode() for key in expected} >= ENCODINGS

    done = import_dump(source, target)
    assert done.returncode == 0, done.stdout
    assert content(connect(target)) == expected
    assert content(connect(target, 5)) == content(other)
    assert connect(target).execute_command("FCALL", "answer", 0) == 42


def test_types_that_carousel_lacks_are_named_with_their_keys(redis_8, target):
    call = connect(redis_8).execute_command
    call("FLUSHALL")
    call("VADD", "vectors", "VALUES", 2, 1, 2, "element")
    call("ARSET", "sparse", 1000, "short", 1, 3.5, "a string that is not short")
    call("ARINSERT", "cursor", "x")
    call("MSET", *(part for number in range(50) for part in (f"plain:{number}", number)))
    lacking = {"vectors": "vectorset", "sparse": "array", "cursor": "array"}

    done = import_dump(redis_8, target)
    assert done.returncode != 0, done.stdout
    assert connect(target).execute_command("DBSIZE") == 50
    for key, kind in lacking.items():
        assert any(key in line and kind in line for line in done.stdout.splitlines()), done.stdout
        with pytest.raises(redis.ResponseError, match=f"key '{key}' has the type .*{kind}"):
            connect(target).execute_command("RESTORE", key, 0, call("DUMP", key))


def test_restore_takes_a_known_type_of_any_version(target):
    call = connect(target).execute_command
    for version in (11, 14, 15, 16, 80, 81):
        assert call("RESTORE", "k", 0, rdb.payload(rdb.STRING, b"\x02ab", version), "REPLACE") == b"OK"
        assert call("GETDEL", "k") == b"ab"
