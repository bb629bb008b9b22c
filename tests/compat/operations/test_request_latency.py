"""`carousel_request_duration_seconds` and the console's history count what a client waits for, at its node."""

import json
import socket
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest

import harness
import monitoring
from deployment import primary_of
from harness import eventually
from peer_relay import PROXY, add_relays, held, links
from ports import Client

HISTOGRAM = "carousel_request_duration_seconds"
#: How long a test keeps a request waiting.
WAIT_SECONDS = 0.3
#: How long a client waits for data.
BLOCKED_SECONDS = 0.9
#: How long a client does not read.
PAUSE_SECONDS = 1.5
#: A reply of this size does not fit into a socket: it is twice the largest send buffer.
OVERSIZED_BYTES = 2 * int(Path("/proc/sys/net/ipv4/tcp_wmem").read_text().split()[-1])


@dataclass(frozen=True)
class Latency:
    requests: float
    seconds: float
    #: The requests that took more than 0.25 s.
    slow: float

    def __sub__(self, earlier):
        return Latency(self.requests - earlier.requests, self.seconds - earlier.seconds, self.slow - earlier.slow)


def scrape(node):
    lines = monitoring.fetch(f"http://{node.admin_address}/metrics").splitlines()
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))}


def latency(node):
    metrics = scrape(node)
    requests = metrics[f"{HISTOGRAM}_count"]
    return Latency(requests, metrics[f"{HISTOGRAM}_sum"], requests - metrics[f'{HISTOGRAM}_bucket{{le="0.25"}}'])


@pytest.fixture(scope="module")
def cluster():
    with ExitStack() as stack, harness.Cluster(admin=True) as cluster:
        yield cluster.form(add_relays(stack, [cluster.new_node() for _ in range(3)]), "--standalone")


@pytest.fixture(scope="module")
def primary(cluster):
    return primary_of(cluster)


@pytest.fixture(scope="module")
def relaying(cluster, primary):
    return next(node for node in cluster.nodes if node is not primary)


@pytest.fixture(params=["primary", "relaying"])
def node(request):
    return request.getfixturevalue(request.param)


def test_each_request_is_counted_once_and_only_at_the_node_of_its_client(cluster, node):
    requests = [
        *(["SET", f"key:{number}", number] for number in range(500)),
        *(["GET", f"key:{number}"] for number in range(500)),
        ["MULTI"],
        ["INCR", "key:1"],
        ["EXEC"],
        ["EVAL", "return redis.call('GET', KEYS[1])", 1, "key:1"],
        ["NO-SUCH-COMMAND"],
        ["LPUSH", "key:1", "wrong type"],
        ["DBSIZE"],
        ["INFO", "server"],
        ["BLPOP", "empty", 0.01],
        ["PING"],
    ]
    before = [latency(one) for one in cluster.nodes]
    with Client(node.port) as client:
        client.pipeline(*requests)
        for request in requests[-20:]:
            client.call(*request)
    counted = [(latency(one) - earlier).requests for one, earlier in zip(cluster.nodes, before, strict=True)]
    assert counted == [len(requests) + 20 if one is node else 0 for one in cluster.nodes]


@pytest.mark.parametrize("direction", ["requests", "responses"])
@pytest.mark.remote_reads
def test_a_relayed_request_is_counted_with_its_wait_for_the_link(primary, relaying, direction):
    with Client(relaying.port) as client:
        assert client.call("SET", "key", "value") == "OK"
        before = latency(relaying)
        with held(getattr(link, direction) for link in links(PROXY, relaying, primary)) as flows:
            client.send(["GET", "key"])
            eventually("the link holds bytes", lambda: any(flow.waiting for flow in flows))
            assert not client.has_input(WAIT_SECONDS)
        assert client.reply() == "value"
    added = latency(relaying) - before
    assert added.slow == 1 and added.seconds >= WAIT_SECONDS, added

    def slowest_ns():
        history = json.loads(monitoring.fetch(f"http://{primary.admin_address}/api/history"))
        return max(point["service"]["slowest_ns"] or 0 for points in history.values() for point in points)

    eventually("the console of another node has the wait", lambda: slowest_ns() >= WAIT_SECONDS * 1e9)


def test_a_paused_request_is_counted_with_its_wait(node):
    with Client(node.port) as operator, Client(node.port) as client:
        before = latency(node)
        assert operator.call("CLIENT", "PAUSE", 60_000, "WRITE") == "OK"
        client.send(["SET", "key", "value"])
        eventually("the write is paused", lambda: scrape(node)["redis_blocked_clients"] == 1)
        assert not client.has_input(WAIT_SECONDS)
        assert operator.call("CLIENT", "UNPAUSE") == "OK"
        assert client.reply() == "OK"
    added = latency(node) - before
    assert added.slow >= 1 and added.seconds >= WAIT_SECONDS, added


@pytest.mark.parametrize(
    ("blocking", "wake"),
    [
        (["BLPOP", "queue", 0], ["RPUSH", "queue", "job"]),
        (["XREAD", "BLOCK", 0, "STREAMS", "stream", "$"], ["XADD", "stream", "*", "field", "value"]),
    ],
    ids=["BLPOP", "XREAD"],
)
def test_a_wait_for_data_is_left_out_also_for_the_request_behind_it(node, blocking, wake):
    with Client(node.port) as worker, Client(node.port) as producer:
        before = latency(node)
        began = time.monotonic()
        worker.send(blocking, ["GET", "key"])
        eventually("the worker is blocked", lambda: scrape(node)["redis_blocked_clients"] == 1)
        assert not worker.has_input(BLOCKED_SECONDS)
        producer.call(*wake)
        assert worker.replies(2)[0]
    added = latency(node) - before
    without_wait = time.monotonic() - began - BLOCKED_SECONDS
    assert added.requests == 3 and added.seconds < 3 * without_wait, added


def test_nothing_is_counted_without_latency_tracking():
    with harness.Workspace() as path:
        node = harness.carousel(path, admin=True, settings=["--latency-tracking", "no"]).start()
        with Client(node.port) as client:
            assert client.call("SET", "key", "value") == "OK"
        assert latency(node) == Latency(requests=0, seconds=0, slow=0)


@pytest.mark.remote_reads
def test_the_time_for_which_a_client_does_not_read_is_left_out(node):
    def output_bytes():
        return scrape(node)["redis_net_output_bytes_total"]

    with Client(node.port) as client:
        client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        assert client.call("SETRANGE", "large", OVERSIZED_BYTES - 1, "x") == OVERSIZED_BYTES
        before, output_before = latency(node), output_bytes()
        began = time.monotonic()
        client.send(["GET", "large"], ["GET", "large"])
        # This write cannot end before the client reads, so no wait for another node falls into the pause.
        eventually("the node writes the first reply", lambda: output_bytes() - output_before > OVERSIZED_BYTES)
        time.sleep(PAUSE_SECONDS)
        assert len(client.replies(2)) == 2
        counted = latency(node) - before
        without_pause = time.monotonic() - began - PAUSE_SECONDS
    assert counted.requests == 2 and counted.seconds < 2 * without_pause
