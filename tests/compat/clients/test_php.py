"""phpredis works in cluster mode, at replicas, on the proxy port and with Sentinel, also after a node is killed."""

import json
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

import harness
from harness import eventually
from ports import ask, command_stats
from test_sentinel import master_of

SCRIPT = Path(__file__).parents[1] / "php/client.php"
#: Enough to have keys on every node.
KEYS = [f"key:{number}" for number in range(20)]


@pytest.fixture
def cluster():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True, sentinel=True, replica=True).create(3) as cluster:
        yield cluster


@contextmanager
def php(mode, ports):
    """A function that makes a list of calls on a new client, and returns their replies."""
    argv = ["php", "-d", "display_errors=stderr", SCRIPT, mode, harness.HOST, *map(str, ports)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(argv, preexec_fn=harness.die_with_parent, **pipes) as process:

        def request(calls):
            print(json.dumps(calls), file=process.stdin, flush=True)
            answer = json.loads(process.stdout.readline())
            assert "replies" in answer, answer
            return answer["replies"]

        try:
            yield request
        finally:
            process.kill()


def await_replies(what, client, calls, expected):
    """Repeats the calls, because a busy machine can cause a failover at any time."""

    def attempt():
        assert client(calls) == expected
        return True

    eventually(what, attempt)


def write(mode, client, value):
    await_replies(f"{mode} writes", client, [["hMSet", key, {mode: value}] for key in KEYS], [True] * len(KEYS))


def read(mode, client, value):
    await_replies(f"{mode} reads", client, [["hGet", key, mode] for key in KEYS], [value] * len(KEYS))


def reads_only_at_replicas(cluster, client):
    primary = cluster.node_of(KEYS[0])
    ask(primary.port, "CONFIG", "RESETSTAT")
    assert client([["hExists", KEYS[0], "replicas"]] * 10) == [True] * 10
    return "hexists" not in command_stats(primary)


def test_phpredis_works_in_every_mode_before_and_after_a_kill(cluster):
    victim = eventually("a master is named", lambda: master_of(cluster))
    nodes = sorted(cluster.nodes, key=lambda node: node is not victim)
    ports = {
        "cluster": [node.port for node in nodes],
        "replicas": [node.port for node in nodes],
        "proxy": [nodes[1].proxy_port],
        "sentinel": [node.sentinel_port for node in nodes],
    }
    with ExitStack() as stack:
        clients = {mode: stack.enter_context(php(mode, ports[mode])) for mode in ports}
        for mode, client in clients.items():
            write(mode, client, "before")
            read(mode, client, "before")
            calls = [["mset", {"a": mode, "b": mode}], ["mget", ["a", "b"]]]
            await_replies(f"{mode} uses two slots", client, calls, [True, [mode, mode]])
        eventually("reads avoid the primary", lambda: reads_only_at_replicas(cluster, clients["replicas"]))

        victim.kill()
        # A request that starts with the old map would retry the dead node until its timeout.
        for node in nodes[1:]:
            eventually("the slots fail over", lambda node=node: victim.port not in primary_ports(node))
        for mode, client in clients.items():
            read(mode, client, "before")
            write(mode, client, "after")
            read(mode, client, "after")


def primary_ports(node):
    return {primary[1] for _, _, primary, *_ in ask(node.port, "CLUSTER", "SLOTS")}
