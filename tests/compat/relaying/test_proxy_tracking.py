"""Client-side caching on the proxy port."""

import pytest
import redis
from redis.cache import CacheConfig

import harness
from deployment import OK, call, databases
from harness import Raw, encode, eventually

EVERYTHING = b">2\r\n$10\r\ninvalidate\r\n_\r\n"


def invalidation(key):
    return b">2\r\n$10\r\ninvalidate\r\n" + encode([key])


@pytest.fixture(scope="module")
def cluster():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3) as cluster:
        harness.admin(cluster.nodes[0], "database", "unshard", 1, 2, 3)
        yield cluster


def track(raw, database, *options):
    raw.call("HELLO", 3)
    assert raw.call("SELECT", database) == raw.call("CLIENT", "TRACKING", "ON", *options) == OK


@pytest.mark.parametrize("database", range(4))
def test_keys_of_every_node_are_invalidated(cluster, database):
    with Raw(cluster.nodes[0].proxy_port) as reader, Raw(cluster.nodes[1].proxy_port) as writer:
        track(reader, database)
        writer.call("SELECT", database)
        for key in (f"key:{number}" for number in range(12)):
            assert reader.call("MGET", key, "other") == b"*2\r\n_\r\n_\r\n"
            writer.call("SET", "unread", 1)
            writer.call("SET", key, 1)
            assert reader.reply() == invalidation(key)


def test_a_stock_client_sees_new_values(cluster):
    with redis.Redis(harness.HOST, cluster.nodes[2].proxy_port, protocol=3, cache_config=CacheConfig()) as client:
        for value in range(5):
            for key in "abc":
                call(cluster.nodes[0].proxy_port, "SET", key, value)
            eventually("it reads them", lambda value=value: [int(client.get(key)) for key in "abc"] == [value] * 3)
        assert client.get_cache().size == 3


@pytest.mark.parametrize("database", range(2))
def test_a_flush_invalidates_everything(cluster, database):
    with Raw(cluster.nodes[0].proxy_port) as reader, Raw(cluster.nodes[1].proxy_port) as writer:
        writer.call("SELECT", database)
        writer.call("SET", "key", 1)
        track(reader, database)
        writer.call("FLUSHDB")
        assert reader.reply() == EVERYTHING


def test_a_failover_invalidates_everything_and_tracking_goes_on(cluster):
    address = databases(cluster.nodes[0])[1]["primary"]
    victim, own, other = sorted(cluster.nodes, key=lambda node: node.address != address)
    with Raw(own.proxy_port) as reader, Raw(other.proxy_port) as writer:
        track(reader, 1, "BCAST", "PREFIX", "watched:")
        victim.kill()
        assert reader.reply() == EVERYTHING
        writer.call("SELECT", 1)
        assert writer.call("SET", "watched:key", 1) == OK
        assert next(reply for reply in iter(reader.reply, None) if reply != EVERYTHING) == invalidation("watched:key")
