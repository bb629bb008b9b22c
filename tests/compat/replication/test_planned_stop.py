"""A node that stops, or is removed, answers the requests that it has let run, and then closes the connection."""

import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

import harness
import peer_relay
from deployment import primary_of
from harness import eventually
from ports import Client, ask, info

pytestmark = pytest.mark.usefixtures("stop_servers")
CUT_OFF = "do not read their replies"


def replies_until_closed(client):
    replies = []
    with suppress(ConnectionError):
        while True:
            replies.append(client.reply())
    return replies


def begin_stop(node):
    """Returns once the node takes no new clients."""

    def is_closed():
        with socket.socket() as probe:
            return probe.connect_ex((harness.HOST, node.port)) != 0

    node.child.send_signal(signal.SIGTERM)
    eventually("the port closes", is_closed)


@pytest.mark.parametrize("end", ["stop", "removal"])
def test_a_job_whose_reply_is_on_its_way_reaches_its_worker(tmp_path, end):
    with ExitStack() as stack:
        cluster = harness.Cluster(tmp_path, shards=3)
        cluster.form(peer_relay.add_relays(stack, [cluster.new_node() for _ in range(3)]), "--standalone")
        leaving, primary = cluster.add(), primary_of(cluster)
        cluster.settled()
        worker, blocked, idle = (stack.enter_context(Client(leaving.port)) for _ in range(3))
        blocked.send(["BRPOP", "other jobs", 0])
        eventually("a worker blocks", lambda: info(leaving, "clients")["blocked_clients"] == "1")
        assert worker.call("LPUSH", "jobs", "first", "second") == 2

        links = peer_relay.links(peer_relay.PROXY, leaving, primary)
        with peer_relay.held([link.responses for link in links]):
            worker.send(["BRPOP", "jobs", 0])
            eventually("the job is taken", lambda: ask(primary.port, "LLEN", "jobs") == 1)
            if end == "stop":
                begin_stop(leaving)
            else:
                ask(primary.port, "CAROUSEL", "REMOVENODE", leaving.address)
            assert replies_until_closed(blocked) == replies_until_closed(idle) == []
            worker.send(["BRPOP", "jobs", 0])
        assert replies_until_closed(worker) == [["jobs", "first"]]
        assert ask(primary.port, "LRANGE", "jobs", 0, -1) == ["second"]
        leaving.stop()
        assert CUT_OFF not in leaving.log_path.read_text()


def test_a_removed_node_completes_its_requests_across_slots(tmp_path):
    cluster = harness.Cluster(tmp_path, shards=3).create(2, "--standalone")
    staying, leaving = cluster.nodes[0], cluster.add()
    cluster.settled()
    harness.admin(staying, "database", "shard", "0")

    def count_until_closed(worker):
        """Returns the last count that the worker was told."""
        script, count = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", 0
        with Client(leaving.port) as client, suppress(ConnectionError):
            for _ in range(100_000):
                client.send(["EVAL", script, 2, f"first{worker}", f"second{worker}"])
                reply = client.reply()
                count = reply if isinstance(reply, int) else count
        return count

    with ThreadPoolExecutor(12) as pool:
        counts = pool.map(count_until_closed, range(12))
        keys = [f"first{worker}" for worker in range(12)]
        eventually("all workers count", lambda: ask(staying.port, "EXISTS", *keys) == len(keys))
        harness.admin(staying, "remove-node", leaving.address, "--wait")
        assert list(counts) == [int(ask(staying.port, "GET", key)) for key in keys]


@pytest.mark.parametrize("appendonly", [True, False], ids=["with a log", "with a checkpoint"])
def test_a_client_that_keeps_sending_gets_the_reply_to_each_write(tmp_path, appendonly):
    node = harness.carousel(tmp_path, appendonly=appendonly, settings=["--save", "3600 1"]).start()
    batch = [["INCR", "count"], ["ECHO", "x" * 2_000]] * 50

    def send(client):
        with suppress(ConnectionError):
            for _ in range(400):
                client.send(*batch)

    with Client(node.port) as client, ThreadPoolExecutor() as pool:
        pool.submit(send, client)
        eventually("replies wait for the client", lambda: int(ask(node.port, "GET", "count") or 0) > 200)
        begin_stop(node)
        counts = [reply for reply in replies_until_closed(client) if isinstance(reply, int)]
    node.stop()
    assert counts == list(range(1, int(ask(node.start().port, "GET", "count")) + 1))


def test_a_client_that_does_not_read_delays_the_stop_but_does_not_prevent_it(tmp_path):
    node = harness.carousel(tmp_path).start()
    with Client(node.port) as client:
        client.call("SETRANGE", "long", 1 << 20, "x")
        client.send(*[["GET", "long"]] * 100)
        assert client.has_input(20)
        node.stop()
    assert CUT_OFF in node.log_path.read_text()


def test_shutdown_waits_neither_for_its_own_client_nor_for_those_that_only_wait(tmp_path):
    node = harness.carousel(tmp_path).start()
    with Client(node.port) as subscriber, Client(node.port) as waiter, Client(node.port) as operator:
        subscriber.call("SUBSCRIBE", "news")
        waiter.send(["WAIT", 1, 0])
        operator.send(["SET", "key", 1], ["SHUTDOWN"])
        assert replies_until_closed(operator) == ["OK"]
        assert node.child.wait(timeout=30) == 0
    assert CUT_OFF not in node.log_path.read_text()


def stop_the_primary(cluster):
    """A client of another node must then write without a failover."""
    leaving = primary_of(cluster)
    others = [node for node in cluster.nodes if node is not leaving]
    leaving.stop()
    assert ask(others[0].port, "INCR", "count") == 2
    assert "handed over" not in leaving.log_path.read_text()
    assert not any("failover:" in node.log_path.read_text() for node in others)


@pytest.mark.parametrize("copies", [["--replicas", "3"], ["--replicas", "2", "--write-quorum", "1"]], ids=["3", "2"])
def test_a_stop_hands_over_although_another_copy_is_drained(tmp_path, copies):
    cluster = harness.Cluster(tmp_path, shards=3).create(3, "--standalone", *copies)
    drained = primary_of(cluster)
    assert ask(drained.port, "INCR", "count") == 1
    cluster.admin("failover", drained.address)
    cluster.settled()
    assert any("stays drained" in note and drained.address in note for note in cluster.status()["notes"])
    stop_the_primary(cluster)


def test_a_stop_that_cannot_hand_over_says_why(tmp_path):
    cluster = harness.Cluster(tmp_path, shards=1).create(3, "--standalone")
    last, *others = cluster.nodes
    for node in others:
        node.kill()
    eventually("it misses both", lambda: info(last, "clients")["cluster_connections"] == "0")
    last.stop()
    assert "are not handed over before the stop, because most voters" in last.log_path.read_text()
