"""Every command with 100,000 arguments gets a reply, and causes no failover. Run with -s to see the slowest."""

import functools
import time

import pytest

import harness
from harness import Raw

WIDTH = 100_000
# They end the connection or the node, change its mode, or wait for ever.
LEFT_OUT = {"shutdown", "quit", "monitor", "reset", "multi", "sync", "psync", "debug", "client|reply", "client|pause"}

pytestmark = pytest.mark.long


@functools.cache
def encoded(word):
    """Encoding the same arguments for each request would take longer than the nodes do."""
    return harness.encode([word]).removeprefix(b"*1\r\n")


def requests(names, tag):
    """`tag` puts all keys in one slot, unless it has no braces."""
    keys = [f"{tag}{number}" for number in range(WIDTH)]
    numbers, half = list(range(WIDTH)), keys[: WIDTH // 2]
    pairs = [word for pair in zip(numbers, half, strict=False) for word in pair]
    for kind, fill in [("set", ["SADD", *keys]), ("zset", ["ZADD", *pairs]), ("list", ["RPUSH", *keys])]:
        yield [fill[0], f"{tag}{kind}", *fill[1:]]
    yield ["HSET", f"{tag}hash", *pairs]
    yield ["XGROUP", "CREATE", f"{tag}stream", "group", "$", "MKSTREAM"]
    yield ["EVAL", "for i, key in ipairs(KEYS) do redis.call('SADD', key, 'x' .. i) end", len(half), *half]
    for name in ("SDIFF", "SINTER", "SUNION"):
        yield [name, f"{tag}set", *half]
        yield [name, *[f"{tag}set"] * WIDTH]
    for name in ("ZDIFF", "ZINTER", "ZUNION"):
        yield [name, len(half) + 1, f"{tag}zset", *half]
    yield ["DEL", *keys]
    for name in ("HEXPIRE", "HPEXPIREAT"):
        yield [name, f"{tag}hash", 9_000_000_000, "FIELDS", WIDTH, *numbers]
    yield ["BLPOP", *keys, 0.1]
    yield ["BZPOPMIN", *keys, 0.1]
    yield ["BLMPOP", 0.1, WIDTH, *keys, "LEFT"]
    yield ["XREAD", "BLOCK", 100, "STREAMS", *half, *["$"] * len(half)]
    yield ["XREAD", *["COUNT", 1] * (WIDTH // 4), "STREAMS", *half, *[0] * len(half)]
    yield ["XACK", f"{tag}stream", "group", *numbers]
    yield ["XCLAIM", f"{tag}stream", "group", "consumer", 0, *numbers]
    yield ["BITFIELD", f"{tag}bits", *["INCRBY", "u8", 0, 1] * (WIDTH // 4)]
    yield ["CLIENT", "TRACKING", "on", "BCAST", *[word for key in half for word in ("PREFIX", f"{key}:")]]
    yield ["ACL", "SETUSER", "wide", *[f"~{key}" for key in keys]]
    for name in names:
        for start in ([], [WIDTH], [f"{tag}to", WIDTH], *([f"{tag}{kind}"] for kind in ("set", "zset", "hash"))):
            yield [*name.split("|"), *start, *keys]
        yield [*name.split("|"), *[f"{tag}same"] * WIDTH]


@pytest.mark.parametrize(("port_name", "tag"), [("port", "{t}"), ("proxy_port", "k")])
def test_every_command_takes_a_hundred_thousand_arguments(tmp_path, remove_nodes, port_name, tag):
    cluster = harness.Cluster(tmp_path, lease_ms=harness.PRODUCT_LEASE_MS, proxy=True).create(3)
    port = getattr(cluster.node_of("{t}"), port_name)
    with Raw(port) as raw:
        listed = raw.call("COMMAND", "LIST").decode().split("\r\n")[2::2]
        # Only a negative arity allows many arguments.
        names = [name for name in listed if b":-" in raw.call("COMMAND", "INFO", name).split(b"\r\n")[4]]
    names = [name for name in names if name not in LEFT_OUT and not name.startswith(("carousel", "cluster|", "flush"))]
    times = []
    for request in requests(names, tag):
        payload = b"*%d\r\n" % len(request) + b"".join(map(encoded, request))
        with Raw(port, timeout=60) as raw:
            started = time.monotonic()
            raw.socket.sendall(payload)
            reply = raw.reply()
        times.append((round(time.monotonic() - started, 2), request[:3], reply[:60]))
        assert not reply.startswith((b"-NOQUORUM", b"-CLUSTERDOWN")), (request[:3], reply)
    print(len(times), "requests; the slowest:", *sorted(times, key=lambda one: -one[0])[:12], sep="\n")
    assert not [node.name for node in cluster.nodes if "failover:" in node.log_path.read_text()]
