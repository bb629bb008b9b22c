"""Relayed requests share the connections of replication, and one thread serves them for all shards."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

import harness
from harness import eventually
from peer_relay import PROXY, REPLICATION, links, relayed
from ports import SHARDS, Client, info, tags_at

#: It ends after so many milliseconds.
SPIN = """
local function now() local time = redis.call('TIME') return time[1] * 1000 + time[2] / 1000 end
local began = now()
while now() < began + ARGV[1] do end
return redis.call('INCR', KEYS[1])
"""


@pytest.fixture
def nodes():
    """A node does not gather for a while after a slow script, so each test has its own."""
    with relayed(settings=["--write-timeout", "30000", "--busy-reply-threshold", "60000"]) as cluster:
        yield cluster.nodes


def gather(primary, client, tags):
    def is_gathered():
        for _ in range(5):
            assert client.pipeline(*(["SET", tag, 1] for tag in tags * 100)) == ["OK"] * 100 * len(tags)
        return info(primary, "all")["client_threads"] == "1"

    eventually("the primary uses one thread", is_gathered)


def test_the_calls_of_all_threads_to_all_shards_use_the_connection_of_the_records(nodes):
    near, primary, _ = nodes
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(near.proxy_port)) for _ in range(2 * SHARDS)]
        for client in clients:
            assert [client.call("SET", tag, 1) for tag in tags_at(primary)] == ["OK"] * SHARDS
    [calls], [records] = links(PROXY, near, primary), links(REPLICATION, near, primary)
    assert calls.requests.lane is records.requests.lane
    assert sum(kind == PROXY for kind, _ in calls.requests.lane.opened.values()) >= SHARDS * SHARDS


@pytest.mark.parametrize("slow_shard", range(SHARDS))
def test_a_slow_script_holds_up_no_relayed_request_for_another_shard(nodes, slow_shard):
    near, primary, _ = nodes
    tags = tags_at(primary)
    with Client(near.proxy_port) as slow, Client(near.proxy_port) as quick:
        gather(primary, quick, tags)
        slow.send(["EVAL", SPIN, 1, tags.pop(slow_shard), 3000])
        assert not slow.has_input(0.3)
        for tag in tags * 5:
            assert quick.pipeline(["SET", tag, 7], ["INCR", tag]) == ["OK", 8]
        assert not slow.has_input()
        assert slow.reply() == 2


@pytest.mark.skipif(not Path("/proc/net/tcp").exists(), reason="needs /proc")
def test_a_link_that_has_ended_leaves_no_descriptor(nodes):
    near, primary, _ = nodes

    def sockets():
        paths = Path(f"/proc/{primary.child.pid}/fd").iterdir()
        return {name for path in paths if (name := os.path.realpath(path).rpartition("/")[2]).startswith("socket:")}

    with Client(near.proxy_port) as client:
        assert [client.call("SET", tag, 1) for tag in tags_at(primary)] == ["OK"] * SHARDS
        [link] = links(PROXY, near, primary)
        # The link gets a new task each second.
        assert not client.has_input(1.5)
    port = f":{link.requests.sink.getsockname()[1]:04X}"
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    [name] = {f"socket:[{row[9]}]" for row in rows if row[2].endswith(port)} & sockets()
    link.break_at_dialler()
    eventually("the primary has closed that socket", lambda: name not in sockets())


def test_a_node_that_joins_a_standalone_cluster_redirects_nobody():
    with harness.Cluster(shards=3) as cluster:
        cluster.create(3, "--standalone")
        node = cluster.new_node().start()
        cluster.nodes.append(node)
        reads = [["GET", f"key:{number}"] for number in range(50)]
        errors = set()
        with (
            Client(node.port) as client,
            subprocess.Popen(harness.admin_argv(cluster.nodes[0], "add-node", node.address)) as joining,
        ):
            while joining.poll() is None:
                errors.update(str(reply) for reply in client.pipeline(*reads) if reply is not None)
            assert joining.returncode == 0
            assert client.call("SET", "key", 1) == "OK"
        assert not [error for error in errors if "MOVED" in error]
