"""The manual's recipe for two copies keeps data off the third node, survives one failure, and loses what it says."""

import re
from pathlib import Path

import pytest

import harness
from harness import eventually
from ports import Client, Error, ask

MANUAL = Path(__file__).parents[3] / "docs/operate/sizing.md"
KEYS = [f"key:{number}" for number in range(50)]


def follow_recipe(nodes, is_standalone):
    section = MANUAL.read_text().split("## Only two copies")[1]
    commands = re.findall(r"(?m)^    cluster-admin (?:--node \S+ )?(.*)", section)
    assert len(commands) == 2
    for command in commands:
        for number, node in enumerate(nodes, start=1):
            command = command.replace(f"10.0.0.{number}:6379", node.address)
        if not is_standalone:
            command = command.replace("--standalone", "")
        harness.admin(nodes[0], *command.split())


@pytest.fixture(params=[True, False], ids=["standalone", "sharded"])
def pair_and_voter(request):
    with harness.Cluster(shards=1, proxy=True, lease_ms=harness.SHORT_LEASE_MS) as cluster:
        cluster.nodes = [cluster.new_node() for _ in range(3)]
        harness.start_all(cluster.nodes)
        follow_recipe(cluster.nodes, is_standalone=request.param)
        cluster.settled()
        yield cluster


def write_all(node, value):
    def is_written():
        with Client(node.proxy_port) as client:
            return client.pipeline(*(["SET", key, value] for key in KEYS)) == ["OK"] * len(KEYS)

    eventually(f"{node.name} takes writes", is_written)


def read_all(node):
    """The distinct values of the keys, once the node serves them."""

    def values():
        reply = ask(node.proxy_port, "MGET", *KEYS)
        return None if isinstance(reply, Error) else set(reply)

    return eventually(f"{node.name} serves reads", values)


def test_the_third_node_holds_nothing_and_any_one_node_may_fail(pair_and_voter):
    cluster = pair_and_voter
    for failed in cluster.nodes:
        survivor = next(node for node in cluster.nodes if node is not failed)
        failed.kill()
        write_all(survivor, failed.address)
        failed.start()
        cluster.settled()
        assert read_all(failed) == {failed.address}
    slots = {member["address"]: member["slots"] for member in cluster.status()["nodes"]}
    assert [slots[node.address] for node in cluster.nodes] == [16384, 16384, 0]


def test_a_stale_copy_takes_over_and_the_writes_that_it_missed_are_lost(pair_and_voter):
    first, second, _ = pair_and_voter.nodes
    with Client(first.proxy_port) as client:
        assert client.call("CLIENT", "QUORUM", "W", 2) == "OK"
        assert [client.call("SET", key, "on both") for key in KEYS] == ["OK"] * len(KEYS)
        second.kill()
        write_all(first, "on one")
        eventually("the refusal", lambda: "NOREPLICAS" in str(client.call("SET", "other", 1)))
    first.kill()
    assert read_all(second.start()) == {"on both"}
    first.start()
    pair_and_voter.settled()
    assert read_all(first) == {"on both"}
    assert "acknowledged writes may be lost" in pair_and_voter.admin("status")
    eventually("the lost keys are set aside", lambda: list(first.directory.glob("set-aside/*.resp")))
