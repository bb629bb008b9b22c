"""The message of a script or transaction tells of no write that a power loss can still take."""

from contextlib import ExitStack

import pytest

import healing
from ports import Client, multi, primary_port
from stalls import make_stallable, stalled

pytestmark = pytest.mark.usefixtures("remove_nodes")

CHANNEL = "{key}news"
SCRIPT = "redis.call('SET', KEYS[1], 1) return redis.call('PUBLISH', ARGV[1], 'script')"
REQUESTS = {
    "script": [["EVAL", SCRIPT, 1, "key", CHANNEL]],
    "transaction": multi(["SET", "key", 1], ["PUBLISH", CHANNEL, "transaction"]),
}


def subscribed(port):
    subscriber = Client(port)
    assert subscriber.pipeline(["SUBSCRIBE", CHANNEL]) == [["subscribe", CHANNEL, 1]]
    return subscriber


def assert_messages_await_syncs(nodes, port):
    with subscribed(port) as subscriber, Client(port) as writer:
        for name, requests in REQUESTS.items():
            with ExitStack() as stalls:
                for node in nodes:
                    stalls.enter_context(stalled(node, "log-"))
                writer.send(*requests)
                assert not subscriber.has_input(0.2), f"the message of a {name} has left before its write was durable"
            assert subscriber.reply() == ["message", CHANNEL, name]
            assert writer.replies(len(requests))[-1] in (1, ["OK", 1])


def test_a_lone_node_sends_messages_after_the_sync(tmp_path):
    [node] = make_stallable(tmp_path, [healing.lone(tmp_path)])
    assert_messages_await_syncs([node], node.start().port)


def test_a_cluster_sends_messages_after_the_commit(tmp_path):
    nodes = healing.form(make_stallable(tmp_path, healing.prepare(tmp_path)))
    assert_messages_await_syncs(nodes, primary_port(nodes[0], "key"))
    assert_messages_await_syncs(nodes, nodes[0].proxy_port)


@pytest.mark.parametrize("replies", ["ON", "OFF"])
def test_a_pipelined_message_does_not_overtake_one_that_waits(tmp_path, replies):
    port = healing.lone(tmp_path).start().port
    plain = ["PUBLISH", CHANNEL, "plain"]
    with subscribed(port) as subscriber, Client(port) as writer:
        writer.send(["CLIENT", "REPLY", replies], *[*REQUESTS["script"], *REQUESTS["transaction"], plain] * 20)
        assert [text for *_, text in subscriber.replies(60)] == ["script", "transaction", "plain"] * 20


@pytest.mark.parametrize("policy", ["always", "everysec"])
def test_a_message_follows_the_later_writes_of_its_script(tmp_path, policy):
    port = healing.lone(tmp_path, "--appendfsync", policy).start().port
    script = "redis.call('PUBLISH', ARGV[1], ARGV[2]) for i = 1, 2000 do redis.call('SET', ARGV[2] .. ':' .. i, 1) end"
    with subscribed(port) as subscriber, Client(port) as writer, Client(port) as reader:
        for batch in range(10):
            writer.send(["EVAL", script, 0, CHANNEL, batch])
            assert subscriber.reply() == ["message", CHANNEL, str(batch)]
            assert reader.pipeline(["GET", f"{batch}:2000"]) == ["1"]
            assert writer.reply() is None
