"""Watches count towards `maxmemory-clients`, at their clients' nodes and at the primary."""

import pytest

import harness
from deployment import primary_of
from harness import eventually
from ports import Client, ask, info

LIMIT = 2 << 20


@pytest.fixture
def nodes(tmp_path, stop_servers):
    """The primary comes first."""
    cluster = harness.Cluster(tmp_path, shards=3, settings=["--maxmemory-clients", LIMIT])
    primary = primary_of(cluster.create(3, "--standalone", "--server-scope", "node"))
    return sorted(cluster.nodes, key=lambda node: node is not primary)


def watch_bytes(node):
    return int(info(node, "memory")["mem_watches"])


def watches(cursor, count):
    return [["CO.WAIT", number, "CO.WATCH", f"flag{number}", cursor, "BLOCK", 0] for number in range(count)]


def test_a_watch_beyond_the_limit_is_refused_and_the_others_go_on(nodes):
    primary, second, third = nodes
    cursor = ask(primary.port, "CO.PUT", "mode", "VALUE", "fast")[1]
    with Client(second.port) as early, Client(third.port) as late:
        replies = early.pipeline(*watches(cursor, 500))
        assert replies[0] == "OK" and "maxmemory-clients" in replies[-1].text
        eventually("the primary counts them all", lambda: watch_bytes(primary) >= watch_bytes(second) > LIMIT // 2)
        assert late.pipeline(*watches(cursor, 100)) == ["OK"] * 100
        assert all(error.startswith("LIMIT") for *_, error in late.call("CO.POLL", "BLOCK", 0))
        assert watch_bytes(primary) < LIMIT
        ask(primary.port, "CO.PUT", "flag0", "VALUE", "on")
        eventually("the first watch ends", lambda: [0, None] in (row[::2] for row in early.call("CO.POLL")))
        assert watch_bytes(second) > LIMIT // 2
    eventually("the memory is free", lambda: not any(map(watch_bytes, nodes)))


def test_watched_keys_count_until_their_transaction_ends(nodes):
    primary, second, _ = nodes
    with Client(second.port) as client:
        assert client.call("WATCH", *range(1000)) == "OK"
        eventually("both nodes count them", lambda: min(watch_bytes(primary), watch_bytes(second)) > 100_000)
        assert client.pipeline(["MULTI"], ["SET", "key", 1], ["EXEC"])[2] == ["OK"]
        eventually("the memory is free", lambda: not any(map(watch_bytes, nodes)))
        # The eviction may come before the reply.
        client.send(["WATCH", *range(12_000)])
        eventually("the client is disconnected", lambda: info(second, "stats")["evicted_clients"] == "1")
    eventually("the memory is free", lambda: not any(map(watch_bytes, nodes)))


def test_a_quiet_watch_is_answered_before_the_busy_ones_of_its_connection(tmp_path, stop_servers):
    node = harness.carousel(tmp_path).start()
    with Client(node.port) as client:
        cursor = client.call("CO.PUT", "{a}mode", "VALUE", "fast")[1]
        assert client.call("CO.WAIT", 0, "CO.WATCH", "{a}quiet", cursor, "BLOCK", 0) == "OK"
        client.call("CO.PUT", "{a}busy", "VALUE", "on")
        busy = [["CO.WAIT", number, "CO.WATCH", "{a}busy", cursor, "BLOCK", 0] for number in range(1, 2000)]
        assert client.pipeline(*busy) == ["OK"] * len(busy)
        client.call("CO.PUT", "{a}quiet", "VALUE", "now")
        eventually("all have ended", lambda: info(node, "clients")["total_blocking_keys"] == "0")
        rows = client.call("CO.POLL")
    assert rows[0][0] == 0
