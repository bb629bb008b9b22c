"""Small requests and floods of messages must not take many times `maxmemory`."""

import re
import resource
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import harness
import rdb
from harness import Raw, encode, eventually

OK = b"+OK\r\n"
MIB = 1 << 20
LONG = b"x" * MIB
SHARED = "local s, t = string.rep('x', 2^20), {} for i = 1, 4000 do t[i] = s end "
LIBRARY = b"""#!lua name=wordy%d
local s = 'x' for i = 1, 20 do s = s .. s end
for i = 1, %d do redis.register_function{function_name = 'f' .. i, callback = function() end, description = s} end"""
INDEX = [["FT.CREATE", "i", "SCHEMA", "n", "NUMERIC"], *(["HSET", n, "n", n] for n in range(1000))]
FUNCTION = 0xF5


def compressed(kind, size):
    """A payload with one string of about this size, in an 88th of it."""
    runs = size // 264
    packed = b"\0x" + b"\xe0\xff\0" * runs
    return rdb.payload(kind, b"\xc3" + rdb.length(len(packed)) + rdb.length(1 + 264 * runs) + packed, 10)


def libraries(count):
    return rdb.payload(FUNCTION, bytes([FUNCTION]).join(rdb.plain(LIBRARY % (n, 1)) for n in range(count)), 10)


def script(source):
    return [["EVAL", source, 0]]


#: A part of the last reply, and the requests.
CASES = {
    "descriptions": (b"all function", lambda: [["FUNCTION", "LOAD", LIBRARY % (0, 1000)]]),
    "libraries": (b"all function", lambda: [["FUNCTION", "RESTORE", libraries(1000)]]),
    "compressed library": (b"all function", lambda: [["FUNCTION", "RESTORE", compressed(FUNCTION, 170 * MIB)]]),
    "compressed string": (b"-OOM", lambda: [["RESTORE", "k", 0, compressed(rdb.STRING, 100 * MIB)]]),
    "setrange": (b"-OOM", lambda: [["SETRANGE", "k", 500 * MIB, "x"]]),
    "padding in a script": (b"-OOM", lambda: script("for i = 1, 200 do redis.call('SETRANGE', i, 5e6, 'x') end")),
    "long key": (b"-LIMIT", lambda: [["BITFIELD", LONG, *["INCRBY", "u8", 0, 1] * 200]]),
    "arguments of a call": (b"too long", lambda: script(SHARED + "redis.call('RPUSH', 'k', unpack(t))")),
    "reply of a script": (b"too long", lambda: script(SHARED + "return t")),
    "cmsgpack": (b"not enough memory", lambda: script(SHARED + "cmsgpack.pack(t)")),
    "changes": (b"64 MiB", lambda: [["SET", "k", LONG], ["MULTI"], *[["COPY", "k", "{k}", "REPLACE"]] * 99, ["EXEC"]]),
    "mget": (b"-LIMIT", lambda: [["SET", "k", LONG], ["MGET", *["k"] * 4000]]),
    "sort": (
        b"-LIMIT",
        lambda: [["SET", 1, LONG], ["RPUSH", "k", *[1] * 200], ["SORT", "k", "GET", "*", "STORE", "k"]],
    ),
    "command docs": (b"-LIMIT", lambda: [["COMMAND", "DOCS", *["client"] * 100_000]]),
    "command info": (b"-LIMIT", lambda: [["COMMAND", "INFO", *["client"] * 100_000]]),
    "column name": (b"-LIMIT", lambda: [*INDEX, ["FT.AGGREGATE", "i", "*", "LOAD", 3, "@n", "AS", LONG]]),
    "rows": (b"32 MiB", lambda: [*INDEX, ["FT.AGGREGATE", "i", "*", "APPLY", f"'{'x' * 60_000}'", "AS", "a"]]),
    "t-digest": (
        OK,
        lambda: [
            ["TDIGEST.CREATE", "k", "COMPRESSION", 1000],
            ["TDIGEST.ADD", "k", *range(4000)],
            ["TDIGEST.MERGE", "k", 4000, *["k"] * 4000],
        ],
    ),
}


def peak_mib(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.child.pid}/status").read_text())[1]) >> 10


def dropped(raw):
    return int(re.search(rb"pubsub_forwards_dropped:(\d+)", raw.call("INFO", "stats"))[1])


@pytest.fixture
def small(tmp_path):
    node = harness.carousel(tmp_path, shards=2)
    node.argv += ["--maxmemory", "60mb"]
    with node:
        node.start()
        resource.prlimit(node.child.pid, resource.RLIMIT_AS, (4 << 30, 4 << 30))
        yield node


@pytest.fixture
def small_cluster(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, proxy=True).create(3)
    for node in cluster.nodes:
        assert harness.call(node.port, "CONFIG", "SET", "maxmemory", "60mb") == OK
    return cluster


@pytest.mark.parametrize("name", CASES)
def test_a_small_request_takes_bounded_memory(small, name):
    expected, requests = CASES[name]
    before = peak_mib(small)
    with Raw(small.port, timeout=60) as raw:
        replies = [raw.call(*request)[:2000] for request in requests()]
        assert expected in replies[-1]
        assert raw.call("PING") == b"+PONG\r\n"
    # The highest limit is 64 MiB, and a buffer that grows leaves its earlier copies resident for a moment.
    assert peak_mib(small) - before < 250


def test_padding_of_long_strings_is_counted_on_every_shard(small):
    with Raw(small.port) as raw:
        raw.call("MULTI")
        for offset in (100_000, 5_000_000):
            for n in range(200):
                raw.call("SETRANGE", n, offset, "x")
        assert raw.call("EXEC").count(b":5000001") < 50


def test_a_script_may_use_its_own_long_arguments(small):
    assert harness.call(small.port, "EVAL", "return redis.call('SET', 'k', ARGV[1])", 0, LONG * 40) == OK


def test_requests_across_nodes_have_the_same_limits(small_cluster):
    with Raw(small_cluster.nodes[0].proxy_port, timeout=60) as raw:
        assert raw.call("MSET", "a", LONG, "b", LONG) == OK
        assert raw.call("MGET", *["a", "b"] * 100)[:6] == b"-LIMIT"
        assert raw.call("EVAL", "redis.call('SETRANGE', 'a', 1e8, 'x')", 2, "a", "b").startswith(b"-OOM")


PAYLOAD = b"x" * 50_000
PUBLISH = encode(["PUBLISH", "news", PAYLOAD])


def flood(port, request=PUBLISH):
    """Publishes 200 MB from four connections."""

    def publish(_):
        with Raw(port, timeout=60) as raw:
            for _ in range(1000):
                raw.socket.sendall(request)
            raw.socket.sendall(encode(["PING"]))
            while (reply := raw.reply()) != b"+PONG\r\n":
                assert not reply.startswith(b"-")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(publish, range(4)))


FLOODS = {
    "plain": ("port", PUBLISH),
    "exec": ("port", encode(["MULTI"]) + PUBLISH + encode(["EXEC"])),
    "script": ("port", encode(["EVAL", "redis.call('PUBLISH', 'news', ARGV[1])", 0, PAYLOAD])),
    "proxy": ("proxy_port", PUBLISH),
}


@pytest.mark.parametrize("name", FLOODS)
def test_a_flood_of_messages_waits_for_the_other_nodes(small_cluster, name):
    nodes, (port, request) = small_cluster.nodes, FLOODS[name]
    before = max(map(peak_mib, nodes))
    flood(getattr(nodes[0], port), request)
    assert max(map(peak_mib, nodes)) - before < 40
    with Raw(nodes[0].port) as raw:
        assert dropped(raw) == 0


@pytest.mark.parametrize("port", [pytest.param("port", marks=pytest.mark.long), "proxy_port"])
def test_a_stopped_node_neither_blocks_publishers_nor_fills_memory(small_cluster, port):
    source, _, stopped = small_cluster.nodes
    before = peak_mib(source)
    stopped.child.send_signal(signal.SIGSTOP)
    try:
        flood(getattr(source, port))
    finally:
        stopped.child.send_signal(signal.SIGCONT)
    assert peak_mib(source) - before < 40


@pytest.mark.parametrize("sent", [b"GET k\r\n", encode(["SET", "k", LONG * 4])[:-9]], ids=["reply", "request"])
def test_maxmemory_clients_disconnects_the_largest_client_that_is_not_exempt(small, sent):
    with Raw(small.port) as raw, Raw(small.port) as large, Raw(small.port) as exempt:
        raw.call("SETRANGE", "k", 20 * MIB, "x")
        assert exempt.call("CLIENT", "NO-EVICT", "on") == OK
        for name, client in (("exempt", exempt), ("large", large)):
            client.call("CLIENT", "SETNAME", name)
            client.socket.sendall(sent)
        assert raw.call("CONFIG", "SET", "maxmemory-clients", "5%") == OK
        eventually("the client is disconnected", lambda: b"name=large" not in raw.call("CLIENT", "LIST"), 10)
        assert b"name=exempt" in raw.call("CLIENT", "LIST")
