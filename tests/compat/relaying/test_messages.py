"""In a standalone cluster, messages keep the order of their requests, and scripts count all subscribers."""

import signal
from contextlib import ExitStack, contextmanager, suppress

import pytest

import harness
from deployment import failed, primary_of
from harness import eventually
from peer_relay import PROXY, REPLICATION, add_relays, cut, held, links
from ports import Client, Error, ask, info, multi

APPEND = "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('PUBLISH', KEYS[1], ARGV[1])"
CALL = ["EVAL", "return redis.pcall(unpack(ARGV))", 0]


@contextmanager
def standalone(**options):
    with ExitStack() as stack, harness.Cluster(settings=["--write-timeout", "30000"], **options) as cluster:
        yield cluster.form(add_relays(stack, [cluster.new_node() for _ in range(3)]), "--standalone")


def primary_first(cluster):
    primary = primary_of(cluster)
    return sorted(cluster.nodes, key=lambda node: node is not primary)


@pytest.fixture(scope="module")
def nodes():
    with standalone() as cluster:
        yield primary_first(cluster)


@pytest.fixture
def connect():
    with ExitStack() as stack:
        yield lambda node: stack.enter_context(Client(node.port))


@pytest.fixture
def subscribe(connect):
    def subscribe(nodes, channel):
        clients = [connect(node) for node in nodes]
        assert all(client.call("SUBSCRIBE", channel) == ["subscribe", channel, 1] for client in clients)
        return clients

    return subscribe


def transaction(key, value):
    return multi(["RPUSH", key, value], ["PUBLISH", key, value])


def script(key, value):
    return [["EVAL", APPEND, 1, key, value]]


def plain(key, value):
    return [["PUBLISH", key, value]]


def with_session(key, value):
    return multi(["SELECT", 0], ["PUBLISH", key, value], ["PING"], ["RPUSH", key, value])


def payloads(subscriber, count):
    return [push[2] for push in subscriber.replies(count)]


def test_messages_arrive_in_the_order_of_their_commits(nodes, connect, subscribe):
    subscribers, writers = subscribe(nodes, "log"), [connect(node) for node in nodes * 2]
    kinds = [transaction, script, with_session, transaction]
    for turn in range(40):
        requests = [kinds[(turn + number) % len(kinds)]("log", f"{turn}:{number}") for number in range(len(writers))]
        for writer, own in zip(writers, requests, strict=True):
            writer.send(*own)
        for writer, own in zip(writers, requests, strict=True):
            writer.replies(len(own))
    stored = writers[0].call("LRANGE", "log", 0, -1)
    assert len(stored) == 240
    assert [payloads(subscriber, 240) for subscriber in subscribers] == [stored] * 3


def test_a_later_request_does_not_overtake_a_scripts_message(nodes, connect, subscribe):
    subscribers, writers = subscribe(nodes, "later"), [connect(node) for node in nodes]
    for turn in range(90):
        assert writers[turn % 3].pipeline(*script("later", "running")) == [3]
        assert writers[turn // 3 % 3].call("PUBLISH", "later", "done") == 3
    assert [payloads(subscriber, 180) for subscriber in subscribers] == [["running", "done"] * 90] * 3


@pytest.mark.parametrize("index", [0, 1], ids=["at the primary", "elsewhere"])
def test_a_pipeline_keeps_the_order_of_its_messages_across_databases(nodes, connect, subscribe, index):
    subscribers, requests = subscribe(nodes, "piped"), []
    for number in range(100):
        kind = [plain, transaction, plain, script, transaction][number % 5]
        requests += [["SELECT", number // 7 % 3], *kind("piped", number)]
    assert not any(isinstance(reply, Error) for reply in connect(nodes[index]).pipeline(*requests))
    assert [payloads(subscriber, 100) for subscriber in subscribers] == [list(map(str, range(100)))] * 3


def test_a_transaction_publishes_only_after_its_commit(nodes, connect, subscribe):
    [subscriber], writer = subscribe(nodes[:1], "held"), connect(nodes[0])
    assert writer.pipeline(["WATCH", "held"], ["RPUSH", "held", 0], *transaction("held", "aborted"))[-1] is None
    with held(link.requests for link in links(REPLICATION, *nodes)):
        writer.send(["SET", "unconfirmed", 1], *multi(["GET", "unconfirmed"], ["PUBLISH", "held", "read"]))
        writer.send(*transaction("held", "written"), *plain("held", "behind"))
        assert not subscriber.has_input(0.2)
    assert payloads(subscriber, 3) == ["read", "written", "behind"]


def test_a_transactions_message_arrives_once_although_its_primary_dies(connect, subscribe):
    with standalone(lease_ms=harness.SHORT_LEASE_MS) as cluster:
        primary, near, far = primary_first(cluster)
        subscribers, writer = subscribe([near, far], "news"), connect(near)
        writer.pipeline(*transaction("news", "first"))
        assert [payloads(subscriber, 1) for subscriber in subscribers] == [["first"]] * 2
        for link in links(PROXY, primary, far):
            link.requests.hold()
        for link in links(PROXY, near, primary):
            link.responses.hold()
        writer.send(*transaction("news", "second"), *plain("news", "third"))
        assert payloads(subscribers[0], 2) == ["second", "third"]
        primary.kill()
        assert writer.replies(5)[3] == [2, 2]
        writer.pipeline(*transaction("news", "fourth"))
        assert payloads(subscribers[0], 1) == ["fourth"]
        assert payloads(subscribers[1], 3) == ["second", "third", "fourth"]


def restart_and_subscribe(node, subscribe):
    node.kill()
    node.start()
    return subscribe([node], "news")[0]


def test_a_batch_that_is_sent_again_does_not_reach_the_subscribers_of_a_restarted_node(connect, subscribe):
    with standalone() as cluster:
        primary, _, far = primary_first(cluster)
        [subscriber], writer = subscribe([far], "news"), connect(primary)
        assert writer.call("PUBLISH", "news", "first") == 1
        to_far = links(PROXY, primary, far)
        for link in to_far:
            link.responses.hold()
        writer.send(["PUBLISH", "news", "unconfirmed"])
        assert payloads(subscriber, 2) == ["first", "unconfirmed"]
        # So it cannot repeat the batch before there is a subscriber.
        primary.suspend()
        subscriber = restart_and_subscribe(far, subscribe)
        for link in to_far:
            link.break_at_dialler()
        primary.child.send_signal(signal.SIGCONT)
        writer.reply()
        eventually("a message arrives", lambda: writer.call("PUBLISH", "news", "new") or subscriber.has_input())
        assert payloads(subscriber, 1) == ["new"]


def test_the_message_of_a_settled_transaction_does_not_reach_the_subscribers_of_a_restarted_node(connect, subscribe):
    with standalone() as cluster:
        primary, near, far = primary_first(cluster)
        [subscriber], writer = subscribe([far], "news"), connect(near)
        writer.pipeline(*transaction("news", "first"))
        to_primary = links(PROXY, near, primary)
        for link in to_primary:
            link.responses.hold()
        writer.send(*transaction("news", "unconfirmed"))
        assert payloads(subscriber, 2) == ["first", "unconfirmed"]
        subscriber = restart_and_subscribe(far, subscribe)
        for link in to_primary:
            link.break_at_dialler()
        assert writer.replies(4)[3] == [2, 1]
        eventually("a message arrives", lambda: writer.call("PUBLISH", "news", "new") or subscriber.has_input())
        # The node cannot know that it had the message before its restart, so it may report it as lost.
        with suppress(ConnectionError):
            assert payloads(subscriber, 1) == ["new"]


def test_the_messages_of_commits_reach_a_node_that_was_up_but_out_of_reach(connect, subscribe):
    with standalone() as cluster:
        primary, _, far = primary_first(cluster)
        [subscriber], writer = subscribe([far], "news"), connect(primary)
        with cut(primary, far):
            eventually("the primary misses a node", lambda: info(primary, "clients")["cluster_connections"] == "1")
            assert writer.pipeline(*transaction("news", "first"))[-1][0] == 1
            writer.pipeline(*script("news", "second"))
            assert not subscriber.has_input()
        assert payloads(subscriber, 2) == ["first", "second"]


def test_scripts_and_transactions_count_the_subscribers_of_all_nodes(nodes, connect, subscribe):
    subscribers, client = subscribe(nodes, "count:all"), connect(nodes[1])
    for number, subscriber in enumerate(subscribers):
        subscriber.pipeline(["PSUBSCRIBE", "count:*"], ["SSUBSCRIBE", "abc"[number]])
    for request, expected in [
        (["PUBLISH", "count:all", 1], 6),
        (["PUBSUB", "NUMSUB", "count:all"], ["count:all", 3]),
        (["PUBSUB", "NUMPAT"], 1),
        (["PUBSUB", "CHANNELS", "count:*"], ["count:all"]),
        (["PUBSUB", "SHARDCHANNELS"], ["a", "b", "c"]),
        *((["SPUBLISH", channel, 1], 1) for channel in "abc"),
    ]:
        assert client.call(*CALL, *request) == expected
        assert client.pipeline(*multi(["GET", "none"], request))[-1] == [None, expected]
    subscribers[2].close()
    eventually("it is not counted", lambda: client.call(*CALL, "PUBLISH", "count:all", 1) == 4)
    client.call("HELLO", 3)
    count = [*CALL, "PUBSUB", "NUMSUB", "own"]
    assert client.pipeline(["SUBSCRIBE", "own"], count, ["UNSUBSCRIBE"], count)[1::2] == [["own", 1], ["own", 0]]


@pytest.mark.parametrize("command", ["UNSUBSCRIBE", "RESET"])
def test_the_end_of_a_subscription_is_confirmed_once_the_primary_knows_it(nodes, connect, subscribe, command):
    primary, other, _ = nodes
    (subscriber,), client = subscribe([other], "leaving"), connect(primary)
    with cut(other, primary):
        subscriber.send([command])
        assert not subscriber.has_input(0.2)
    subscriber.reply()
    assert client.call(*CALL, "PUBLISH", "leaving", 1) == 0


def test_a_script_meets_no_rule_of_a_cluster(nodes):
    port = nodes[1].port
    assert ask(port, "EVAL", "#!lua flags=no-cluster\nreturn 1", 0) == 1


def test_subscribers_and_publishers_go_on_while_a_node_does_not_answer(connect, subscribe):
    with standalone() as cluster:
        _, near, far = primary_first(cluster)
        writer = connect(near)
        far.suspend()
        subscribers = subscribe([near] * 3, "hung")
        for kind in [transaction, script] * 5:
            writer.pipeline(*kind("hung", 1))
        assert writer.call("PUBLISH", "hung", 1) == 3
        assert payloads(subscribers[0], 11) == ["1"] * 11
        far.kill()


def test_a_restarted_primary_learns_all_subscriptions(connect):
    with standalone() as cluster:
        primary, near, _ = primary_first(cluster)
        names = [f"{number:0200}" for number in range(2000)]
        subscriber = connect(near)
        subscriber.send(["SUBSCRIBE", *names])
        subscriber.replies(len(names))
        with failed(cluster, primary):
            pass
        eventually("it has all names", lambda: ask(primary.port, *CALL, "PUBSUB", "CHANNELS") == names)
