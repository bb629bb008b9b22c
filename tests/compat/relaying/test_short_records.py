"""A record has neither a long reply that can be read again, nor a value that its replicas can make by themselves."""

from contextlib import ExitStack

import pytest

import harness
from deployment import primary_of
from peer_relay import PROXY, add_relays, links
from ports import Client, ask, info, multi

SESSION = "cart item user page " * 1000
RENEWALS = [
    [["GETEX", "session", "EX", 1800]],
    [["GET", "session"], ["EXPIRE", "session", 1800]],
    multi(["HGETALL", "hash"], ["EXPIRE", "hash", 1800]),
]


@pytest.fixture
def cluster():
    with ExitStack() as stack, harness.Cluster(shards=3, settings=["--write-timeout", "30000"]) as cluster:
        cluster.form(add_relays(stack, [cluster.new_node() for _ in range(3)]), "--standalone")
        assert ask(cluster.nodes[0].port, "SET", "session", SESSION) == "OK"
        assert ask(cluster.nodes[0].port, "HSET", "hash", "a", SESSION) == 1
        yield cluster


def primary_first(cluster):
    primary = primary_of(cluster)
    return sorted(cluster.nodes, key=lambda node: node is not primary)


def logged_bytes(node):
    return int(info(node, "persistence")["aof_current_size"])


def test_a_renewal_does_not_log_its_session(cluster):
    primary, other, _ = primary_first(cluster)
    before = logged_bytes(primary)
    for node in (primary, other):
        with Client(node.port) as client:
            assert all(SESSION in repr(client.pipeline(*requests)) for requests in RENEWALS * 10)
    assert ask(primary.port, "SET", "marker", SESSION) == "OK"
    harness.eventually("the figure is current", lambda: logged_bytes(primary) > before + len(SESSION))
    assert logged_bytes(primary) - before < 2 * len(SESSION)


def test_long_replies_outlast_a_failover_and_their_writes_take_effect_once(cluster):
    primary, near, far = primary_first(cluster)
    requests = [*(request for renewal in RENEWALS for request in renewal), ["INCR", "views"]]
    with Client(near.port) as client:
        expected = [*client.pipeline(*requests)[:-1], 2]
        for link in links(PROXY, near, primary):
            link.responses.hold()
        client.send(*requests)
        harness.eventually("the writes have run", lambda: ask(far.port, "GET", "views") == "2")
        primary.kill()
        assert client.replies(len(requests)) == expected
        assert client.call("GET", "views") == "2"


def test_derived_values_reach_all_copies_and_outlast_a_checkpoint_and_a_restart(cluster):
    primary, other, _ = primary_first(cluster)
    with Client(other.port) as client:
        assert client.call("RPUSH", "list", *[SESSION] * 5) == 5
        harness.eventually("the figure is current", lambda: logged_bytes(primary) > 7 * len(SESSION))
        before = logged_bytes(primary)
        for count in range(20):
            requests = [["COPY", "list", f"list{count}"], ["BITOP", "OR", f"bits{count}", "session", "missing"]]
            assert client.pipeline(*requests) == [1, len(SESSION)]
        assert logged_bytes(primary) - before < 2 * len(SESSION)
        assert ask(other.port, "BGSAVE") == "Background saving started"
        for count in range(20):
            assert client.pipeline(["LPUSH", "list", count], ["COPY", "list", "last", "REPLACE"]) == [6 + count, 1]
    for node in cluster.nodes:
        node.kill()
    harness.start_all(cluster.nodes)
    cluster.settled()
    cluster.admin("check", "--deep")
    with Client(other.port) as client:
        replies = client.pipeline(["LRANGE", "list19", 0, -1], ["GET", "bits19"], ["LLEN", "last"])
    assert replies == [[SESSION] * 5, SESSION, 25]
