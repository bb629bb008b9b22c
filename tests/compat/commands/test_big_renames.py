"""`RENAME`, `RENAMENX` and `COPY` carry a big collection between nodes in pieces, and stay atomic."""

import pytest

import harness
from harness import eventually
from ports import Client, Error, ask, info, multi

#: For each type, the Lua arguments that add item `i` with the text `v`, and the command that reads all items.
KINDS = {
    "hash": ("'HSET', KEYS[1], i, v", ["HGETALL"]),
    "set": ("'SADD', KEYS[1], v", ["SMEMBERS"]),
    "zset": ("'ZADD', KEYS[1], i, v", ["ZRANGE", 0, -1, "WITHSCORES"]),
    "list": ("'RPUSH', KEYS[1], v", ["LRANGE", 0, -1]),
    "stream": ("'XADD', KEYS[1], i, 'f', v", ["XRANGE", "-", "+"]),
}
ITEMS = 10_000
EXPIRY = 4_000_000_000


def fill(client, kind, key, items=ITEMS, item_bytes=100):
    script = f"for i = ARGV[1], ARGV[1] + 999 do local v = ARGV[2] .. i redis.call({KINDS[kind][0]}) end"
    for first in range(1, items, 1000):
        assert client.call("EVAL", script, 1, key, first, "x" * item_bytes) is None


def contents(client, kind, key):
    command, *arguments = KINDS[kind][1]
    items = client.call(command, key, *arguments)
    if kind == "hash":
        return dict(zip(items[::2], items[1::2], strict=True)), client.call("HEXPIRETIME", key, "FIELDS", 2, 7, 8)
    if kind == "stream":
        return items, client.call("XINFO", "GROUPS", key), client.call("XPENDING", key, "group")
    return set(items) if kind == "set" else items


def key_at(cluster, node):
    return next(key for key in map(str, range(1000)) if cluster.node_of(key) is node)


def dataset_mib(node):
    return int(info(node, "memory")["used_memory_dataset"]) >> 20


@pytest.fixture
def client(proxy_trio):
    with Client(proxy_trio.nodes[0].proxy_port) as client:
        assert client.call("FLUSHALL") == "OK"
        yield client


@pytest.mark.parametrize("kind", KINDS)
def test_a_collection_keeps_its_items_and_expiries(client, kind):
    fill(client, kind, "a")
    if kind == "hash":
        assert client.call("HEXPIREAT", "a", EXPIRY, "FIELDS", 1, 7) == [1]
    if kind == "stream":
        client.call("XGROUP", "CREATE", "a", "group", 0)
        client.call("XREADGROUP", "GROUP", "group", "reader", "COUNT", ITEMS - 1, "STREAMS", "a", ">")
    expected = contents(client, kind, "a")
    assert client.pipeline(["EXPIREAT", "a", EXPIRY], ["SET", "b", "old"]) == [1, "OK"]
    assert client.pipeline(["RENAMENX", "a", "b"], ["COPY", "a", "b"], ["GET", "b"]) == [0, 0, "old"]
    assert client.pipeline(["RENAME", "a", "b"], ["RENAMENX", "b", "c"]) == ["OK", 1]
    assert client.call("COPY", "c", "d", "DB", 1) == 1
    for database, key in enumerate("cd"):
        assert client.pipeline(["SELECT", database], ["KEYS", "*"], ["EXPIRETIME", key]) == ["OK", [key], EXPIRY]
        assert contents(client, kind, key) == expected


def test_a_transaction_swaps_and_copies_collections(client):
    fill(client, "list", "a")
    fill(client, "set", "b")
    elements, members = contents(client, "list", "a"), contents(client, "set", "b")
    swap = [["RENAME", "a", "c"], ["RENAME", "b", "a"], ["RENAME", "c", "b"]]
    requests = multi(["COPY", "a", "{a}2"], *swap, ["EXPIREAT", "a", EXPIRY], ["INCR", "swaps"])
    assert client.pipeline(*requests)[-1] == [1, "OK", "OK", "OK", 1, 1]
    assert client.pipeline(["EXPIRETIME", "a"], ["DBSIZE"]) == [EXPIRY, 4]
    assert contents(client, "set", "a") == members
    assert contents(client, "list", "b") == contents(client, "list", "{a}2") == elements
    # A command that looks into the value gets the real one.
    assert client.pipeline(*multi(["RENAME", "b", "c"], ["LLEN", "c"]))[-1] == ["OK", ITEMS]


def test_clients_that_wait_for_the_new_name_or_cache_it_are_told(proxy_trio, client):
    fill(client, "list", "a")
    node = proxy_trio.node_of("b")
    with Client(node.port) as blocked, Client(node.port) as caching:
        caching.pipeline(["HELLO", 3], ["CLIENT", "TRACKING", "ON"], ["LLEN", "b"])
        assert client.call("COPY", "a", "b") == 1
        assert caching.reply() == ["invalidate", ["b"]]
        blocked.send(["BLPOP", "{b}2", 0])
        eventually("the client waits", lambda: info(node, "clients")["blocked_clients"] == "1")
        assert client.call("RENAME", "a", "{b}2") == "OK"
        assert blocked.reply() == ["{b}2", "x" * 100 + "1"]


def test_the_limit_counts_only_the_value_that_moves(proxy_trio, client):
    fill(client, "list", "a", 66_000, 1024)
    before = dataset_mib(proxy_trio.node_of("b"))
    assert client.call("RENAME", "a", "b").text.startswith("LIMIT")
    assert client.pipeline(["LLEN", "a"], ["EXISTS", "b"]) == [66_000, 0]
    assert dataset_mib(proxy_trio.node_of("b")) < before + 8
    assert client.pipeline(["LTRIM", "a", 0, 63_999], ["COPY", "a", "b"], ["RENAME", "a", "b"]) == ["OK", 1, "OK"]
    assert client.call("LLEN", "b") == 64_000


@pytest.mark.parametrize("victim", ["coordinator", "source", "destination", "all"])
def test_a_crash_between_pieces_leaves_one_complete_value(victim):
    items = 300_000
    with harness.Cluster(proxy=True, lease_ms=harness.SHORT_LEASE_MS).create(3) as cluster:
        nodes = dict(zip(["coordinator", "source", "destination"], cluster.nodes, strict=True))
        keys = [key_at(cluster, nodes[role]) for role in ("source", "destination")]
        port = nodes["coordinator"].proxy_port
        with Client(port) as client:
            fill(client, "hash", keys[0], items)
            before = dataset_mib(nodes["source"])
            client.send(["RENAME", *keys])
            while dataset_mib(nodes["destination"]) < before + 4 and not client.has_input():
                pass
            for node in cluster.nodes if victim == "all" else [nodes[victim]]:
                node.kill()
            reply = client.reply() if victim in ("source", "destination") else None
        harness.start_all(cluster.nodes)
        cluster.settled()

        def lengths():
            found = [ask(port, "HLEN", key) for key in keys]
            return not any(isinstance(one, Error) for one in found) and found

        found = eventually("the keys are released", lengths)
        assert found == [0, items] or (found == [items, 0] and reply != "OK")
        eventually("no partial copy is left", lambda: all(dataset_mib(node) < before + 3 for node in cluster.nodes))
