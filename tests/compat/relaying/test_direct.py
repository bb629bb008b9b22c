"""A database's primary executes its own clients' requests directly, and a read waits only for its keys."""

import time
from contextlib import ExitStack

import pytest

import harness
from deployment import primary_of
from harness import eventually
from peer_relay import REPLICATION, add_relays, cut, held, links
from ports import Client, ask, multi

INCREMENT = "return redis.call('INCR', KEYS[1])"


@pytest.fixture(scope="module")
def cluster():
    settings = ["--write-timeout", "30000"]
    with ExitStack() as stack, harness.Cluster(shards=3, lease_ms=harness.SHORT_LEASE_MS, settings=settings) as cluster:
        yield cluster.form(add_relays(stack, [cluster.new_node() for _ in range(3)]), "--standalone")


@pytest.fixture
def nodes(cluster):
    """The primary comes first."""
    harness.admin(cluster.nodes[0], "rebalance", "--wait")
    cluster.settled()
    primary = primary_of(cluster)
    assert ask(primary.port, "FLUSHDB") == "OK"
    return sorted(cluster.nodes, key=lambda node: node is not primary)


def has_passed(flows, text):
    eventually("the record is on its way", lambda: any(text in flow.waiting for flow in flows))


@pytest.mark.parametrize("at", [0, 1], ids=["at the primary", "elsewhere"])
@pytest.mark.parametrize(
    ("write", "seen"),
    [(["SET", "changed", "new"], "new"), (["DEL", "changed"], None), (["RENAME", "source", "changed"], "moved")],
)
@pytest.mark.remote_reads
def test_a_read_waits_for_its_own_key_only(nodes, at, write, seen):
    with Client(nodes[0].port) as writer, Client(nodes[at].port) as reader:
        assert writer.call("MSET", "changed", "old", "source", "moved", "other", "same") == "OK"
        with held(link.requests.shards[shard] for link in links(REPLICATION, *nodes) for shard in range(3)) as flows:
            writer.send(write, ["GET", "other"])
            has_passed(flows, b"changed")
            assert reader.call("MGET", "other", "missing") == ["same", None]
            reader.send(["GET", "changed"])
            assert not reader.has_input(0.1) and not writer.has_input()
        assert (reader.reply(), writer.replies(2)[1]) == (seen, "same")


@pytest.mark.parametrize("lost", ["requests", "responses"], ids=["the records are lost", "the acks are lost"])
def test_after_a_failover_open_requests_have_taken_effect_once_and_in_order(cluster, nodes, lost):
    requests = [["INCR", "n"], ["GET", "n"], ["EVAL", INCREMENT, 1, "n"], *multi(["INCR", "n"]), ["GET", "n"]]
    # A transaction with a message is relayed.
    requests += [*multi(["INCR", "n"], ["PUBLISH", "news", "x"]), ["SET", "last", "x"], ["GET", "n"]]
    # Clocks may differ by a tenth. So a copy's receipts must begin that much of the failover's time before a request.
    time.sleep(2)
    with Client(nodes[0].port) as client, ExitStack() as stack:
        assert client.call("SET", "n", 0) == "OK"
        replication = links(REPLICATION, *nodes)
        stack.enter_context(held(getattr(link, lost) for link in replication))
        client.send(*requests)
        assert not client.has_input(0.2)
        with cut(*nodes):
            eventually("the failover", lambda: ask(nodes[1].port, "SET", "probe", 1) == "OK")
            for link in replication:
                link.break_at_dialler()
        stack.close()
        expected = [1, "1", 2, "OK", "QUEUED", [3], "3", "OK", "QUEUED", "QUEUED", [4, 0], "OK", "4"]
        assert client.replies(len(requests)) == expected
        assert client.call("GET", "n") == "4"
