"""A node that is cut off says so, and leaves no client with stale or missing data."""

import signal
import time
from contextlib import ExitStack

import pytest
from redis.crc import key_slot

import harness
import peer_relay
from harness import eventually
from ports import Client, Error, ask, info, primary_port


@pytest.fixture
def cluster():
    with peer_relay.relayed(lease_ms=harness.SHORT_LEASE_MS, shards=3, replica=True) as cluster:
        yield cluster


def key_at(node):
    return next(key for key in map("key{}".format, range(100)) if primary_port(node, key) == node.port)


def await_lease(node):
    """A new cluster serves before it has granted the first ones."""
    eventually("a lease", lambda: info(node, "everything")["carousel_shards_with_lease"] == "3")


def subscribed(stack, port, command="SUBSCRIBE", name="news"):
    client = stack.enter_context(Client(port))
    assert client.call(command, name)[2] == 1
    return client


def received_until_closed(subscriber):
    messages = []
    with pytest.raises(ConnectionError):
        while True:
            messages.append(subscriber.reply()[-1])
    return messages


def test_it_lists_no_keys_fails_its_state_and_disconnects_caches_and_subscribers(cluster):
    apart, *others = cluster.nodes
    key = key_at(apart)
    with ExitStack() as stack:
        assert ask(apart.port, "CONFIG", "SET", "write-timeout", 300) == ask(apart.port, "SET", key, 1) == "OK"
        cache = stack.enter_context(Client(apart.port))
        assert cache.pipeline(["HELLO", 3], ["CLIENT", "TRACKING", "ON"], ["GET", key])[1:] == ["OK", "1"]
        subscribers = [subscribed(stack, port) for port in (apart.port, apart.proxy_port)]
        plain, elsewhere = stack.enter_context(Client(apart.port)), subscribed(stack, others[0].port)

        with peer_relay.cut(apart, *others):
            eventually("the failover", lambda: ask(others[0].proxy_port, "DEL", key) in (0, 1))
            in_slot = ["CLUSTER", "GETKEYSINSLOT", key_slot(key.encode()), 9]
            for request in ["KEYS", "*"], ["SCAN", 0, "COUNT", 9999], ["DBSIZE"], ["RANDOMKEY"], in_slot:
                assert isinstance(plain.call(*request), Error), request
            eventually("the state", lambda: plain.call("CLUSTER", "INFO").startswith("cluster_state:fail"))
            assert ask(others[0].port, "CLUSTER", "INFO").startswith("cluster_state:ok")
            for client in [cache, *subscribers, subscribed(stack, apart.port)]:
                received_until_closed(client)
        cluster.settled()
        assert plain.call("CLUSTER", "INFO").startswith("cluster_state:ok")
        # The majority has missed no message, whichever node has led the config group.
        assert elsewhere.call("PING") == ["pong", ""]


def test_it_serves_no_read_once_it_has_failed_its_state():
    # The lease outlasts the time in which a node notices a cut.
    with peer_relay.relayed(lease_ms=8000, shards=3) as cluster:
        apart, *others = cluster.nodes
        key = key_at(apart)
        assert ask(apart.port, "SET", key, 1) == ask(apart.port, "CONFIG", "SET", "write-timeout", 300) == "OK"
        await_lease(apart)
        with peer_relay.cut(apart, *others):
            eventually("the state", lambda: ask(apart.port, "CLUSTER", "INFO").startswith("cluster_state:fail"))
            assert isinstance(ask(apart.port, "GET", key), Error)


def test_its_eventual_reads_end_unless_the_connection_has_chosen_them(cluster):
    apart, *others = cluster.nodes
    key = key_at(others[0])
    assert ask(others[0].port, "SET", key, "old") == ask(apart.port, "CONFIG", "SET", "write-timeout", 300) == "OK"
    with Client(apart.replica_port) as by_default, Client(apart.replica_port) as by_choice:
        assert by_default.call("READONLY") == by_choice.call("READONLY") == "OK"
        assert by_choice.call("CLIENT", "QUORUM", "R", 1) == "OK"
        eventually("the copy has the key", lambda: by_default.call("GET", key) == "old")
        await_lease(apart)
        with peer_relay.cut(apart, *others):
            began = time.monotonic()
            eventually("the end of the reads", lambda: isinstance(by_default.call("GET", key), Error))
            assert time.monotonic() > began + 10
            assert by_choice.call("GET", key) == "old"


def test_the_subscribers_of_a_node_that_has_hung_are_disconnected_if_it_has_missed_a_message(cluster):
    hung, publisher, third = cluster.nodes
    with ExitStack() as stack:
        subscriber, elsewhere = (subscribed(stack, node.proxy_port) for node in (hung, third))
        hung.suspend()

        def is_dropped():
            ask(publisher.proxy_port, "PUBLISH", "news", "any")
            return info(publisher, "stats")["pubsub_forwards_dropped"] != "0"

        eventually("a message is dropped", is_dropped)
        hung.child.send_signal(signal.SIGCONT)
        received_until_closed(subscriber)
        cluster.settled()

        later = subscribed(stack, hung.proxy_port)
        # A publisher does not wait for the count of a node that has just been silent.
        eventually("both are counted", lambda: ask(publisher.proxy_port, "PUBLISH", "news", "last") == 2)
        for client in later, elsewhere:
            while client.reply()[2] != "last":
                pass


@pytest.mark.parametrize("port", ["port", "proxy_port"])
def test_a_subscriber_behind_one_broken_link_is_disconnected_while_that_lasts(cluster, port):
    receiver, publisher, _ = cluster.nodes
    with ExitStack() as stack:
        subscriber = subscribed(stack, getattr(receiver, port))
        with peer_relay.cut(receiver, publisher):

            def is_told():
                ask(getattr(publisher, port), "PUBLISH", "news", "any")
                return info(receiver, "stats")["pubsub_loss_disconnections"] != "0"

            eventually("the third node passes the loss on", is_told)
            assert received_until_closed(subscriber) == []
