"""Slow commands, limits, health signals and stored settings, on a cluster with default settings."""

import json
import os
import resource
import signal
import urllib.request
from pathlib import Path

import pytest

import harness
from harness import Raw, eventually

OK = b"+OK\r\n"
SPIN = """local function now() local t = redis.call('TIME') return t[1] + t[2] / 1e6 end
local start = now() while now() < start + ARGV[1] do end return redis.call('INCR', KEYS[1])"""


@pytest.fixture
def cluster():
    with harness.Cluster(lease_ms=harness.PRODUCT_LEASE_MS, proxy=True).create(3) as cluster:
        yield cluster


def call(port, *args):
    return harness.call(port, *args, timeout=120)


def failovers(cluster):
    return [line for node in cluster.nodes for line in node.log_path.read_text().splitlines() if "failover:" in line]


def setting(node, name):
    return call(node.port, "CONFIG", "GET", name).split(b"\r\n")[-2].decode()


@pytest.mark.alone
def test_a_slow_write_succeeds_without_a_failover(cluster):
    port = cluster.node_of("{s}").port
    fill = "for i = ARGV[1], ARGV[1] + 49999 do redis.call('SADD', KEYS[1], 'member' .. i) end"
    for start in range(0, 900_000, 50_000):
        call(port, "EVAL", fill, 1, f"{{s}}{start % 3}", start)
    assert call(port, "SUNIONSTORE", "{s}all", "{s}0", "{s}1", "{s}2") == b":900000\r\n"
    assert call(port, "EVAL", SPIN, 1, "{s}count", 2) == b":1\r\n"
    assert failovers(cluster) == []


def test_a_shard_that_stays_busy_beyond_the_limit_loses_its_slots(cluster):
    harness.admin(cluster.nodes[0], "config", "set", "busy-timeout", "1000")
    busy = cluster.node_of("key")
    with Raw(busy.port) as raw:
        raw.socket.sendall(harness.encode(["EVAL", "while true do end", 1, "key"]))
        other = next(node for node in cluster.nodes if node is not busy)
        eventually("another node takes the write", lambda: call(other.proxy_port, "SET", "key", 1) == OK)


@pytest.mark.long
@pytest.mark.alone
def test_a_value_of_the_largest_size_is_written_without_a_failover(cluster):
    port = cluster.node_of("big").port
    assert call(port, "SET", "big", b"x" * (512 << 20)) == OK
    assert call(port, "STRLEN", "big") == b":%d\r\n" % (512 << 20)
    assert failovers(cluster) == []


def test_a_script_that_rewrites_a_key_gets_an_error_before_memory_runs_out(monkeypatch, request):
    # A node that starts under the limit sets this itself. Without it, freed memory counts against the limit.
    monkeypatch.setenv("_RJEM_MALLOC_CONF", "retain:false")
    node = request.getfixturevalue("steady_cluster").node_of("key")
    resource.prlimit(node.child.pid, resource.RLIMIT_AS, (3 << 30, 3 << 30))
    script = "for i = 1, 4000 do redis.call('SET', KEYS[1], ARGV[1]) end"
    reply = call(node.port, "EVAL", script, 1, "key", b"x" * (1 << 20))
    assert reply.startswith(b"-LIMIT") and b"256 MiB" in reply
    assert call(node.port, "STRLEN", "key") == b":1048576\r\n"


def mapped_bytes(node):
    return int(Path(f"/proc/{node.child.pid}/statm").read_text().split()[0]) * resource.getpagesize()


def test_large_requests_do_not_use_up_a_limited_address_space(monkeypatch, tmp_path):
    # Otherwise the C library reserves 64 MiB for each thread, and some threads start after the first measurement.
    monkeypatch.setenv("MALLOC_ARENA_MAX", "1")
    node = harness.carousel(tmp_path)
    node.argv[:0] = ["prlimit", f"--as={3 << 30}"]
    with node:
        node.start()
        before = mapped_bytes(node)
        assert call(node.port, "SETRANGE", "key", 300_000_000, "x") == b":300000001\r\n"
        assert call(node.port, "DEL", "key") == b":1\r\n"
        eventually("the addresses are free again", lambda: mapped_bytes(node) < before + 200_000_000)


def test_results_that_repeat_a_value_are_refused(steady_cluster):
    with Raw(steady_cluster.node_of("k").port, timeout=60) as raw:
        raw.call("SET", "{k}1", b"x" * (1 << 20))
        raw.call("RPUSH", "{k}list", *[1] * 4000)
        assert raw.call("MGET", *["{k}1"] * 4000).startswith(b"-LIMIT")
        assert raw.call("SORT", "{k}list", "GET", "{k}*", "STORE", "{k}stored").startswith(b"-LIMIT")
        for request in (["MULTI"], *[["GET", "{k}1"]] * 300):
            raw.call(*request)
        assert raw.call("EXEC").endswith(b"already have 256 MiB\r\n")


def test_a_restarted_node_is_ready_only_with_the_writes_that_it_missed(cluster):
    first, second, _ = cluster.nodes
    first.stop()
    with Raw(second.proxy_port) as raw:
        for batch in range(50):
            raw.socket.sendall(b"".join(harness.encode(["SET", f"{batch}:{n}", "x" * 10_000]) for n in range(100)))
            assert [raw.reply() for _ in range(100)] == [OK] * 100
    port = harness.free_port()
    first.argv += ["--admin-port", str(port)]
    first.spawn()

    def get(path):
        with urllib.request.urlopen(f"http://{harness.HOST}:{port}{path}", timeout=10) as reply:
            return reply.read().decode()

    eventually("the node is ready", lambda: get("/readyz"))
    call(first.port, "INFO")
    assert "\ncarousel_keys 5000\n" in get("/metrics")


def test_a_node_whose_config_file_cannot_grow_exits_with_the_cause(cluster):
    node, other, _ = cluster.nodes
    node.stop()
    node.argv = ["sh", "-c", 'trap "" XFSZ; exec "$@"', "sh", *node.argv]
    node.start()
    cluster.settled()
    # Its standard error must stay writable.
    os.truncate(node.log_path, 0)
    resource.prlimit(node.child.pid, resource.RLIMIT_FSIZE, (4096, 4096))
    call(other.port, "CAROUSEL", "SETTINGS", "SET", "lfu-log-factor", 5)
    assert node.child.wait(timeout=60) == 1
    assert "the config group stopped" in node.log_tail()
    node.end(signal.SIGKILL)


@pytest.mark.remote_reads
def test_stored_settings_reach_restarted_and_new_nodes_until_they_are_unset(cluster):
    first, second, third = cluster.nodes
    third.kill()
    assert call(first.proxy_port, "CONFIG", "SET", "notify-keyspace-events", "Ex") == OK
    third.start()
    cluster.settled()
    harness.admin(second, "config", "set", "maxmemory-policy", "allkeys-lru", "maxclients", "500")
    new = cluster.add()
    for node in (third, new):
        eventually("it has the policy", lambda node=node: setting(node, "maxmemory-policy") == "allkeys-lru")
        assert setting(node, "notify-keyspace-events") == "xE"
    assert setting(new, "maxclients") == "500"

    harness.admin(first, "config", "unset", "maxmemory-policy", "maxclients")
    assert json.loads(harness.admin(first, "config", "get", "*", "--json"))["stored"] == {
        "notify-keyspace-events": "xE",
        # The flag of the first nodes.
        "save": "",
    }
    new.stop()
    new.start()
    eventually("it has the events", lambda: setting(new, "notify-keyspace-events") == "xE")
    assert setting(new, "maxmemory-policy") == "noeviction"
    for bad in (["masterauth", "word"], ["maxmemory-policy", "nonsense"]):
        assert call(first.port, "CAROUSEL", "SETTINGS", "SET", *bad).startswith(b"-ERR")
