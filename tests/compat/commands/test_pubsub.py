"""Publish and subscribe where a comparison with one Redis shows nothing: limits, order, commits and clusters."""

import contextlib
import signal
import time

import pytest

import ports
from harness import Raw, encode, eventually

OK = b"+OK\r\n"
PONG = b"*2\r\n$4\r\npong\r\n$0\r\n\r\n"


def message(channel, payload, word="message"):
    return encode([word, channel, payload])


def subscribe(raw, *channels, command="SUBSCRIBE"):
    raw.socket.sendall(encode([command, *channels]))
    for _ in channels:
        assert command.lower().encode() in raw.reply()


def pipeline(raw, commands):
    raw.socket.sendall(b"".join(encode(command) for command in commands))
    return [raw.reply() for _ in commands]


def info(raw, field):
    return next(line for line in raw.call("INFO").decode().split() if line.startswith(f"{field}:")).split(":")[1]


@contextlib.contextmanager
def setting(raw, name, value):
    before = raw.call("CONFIG", "GET", name).split(b"\r\n")[4]
    assert raw.call("CONFIG", "SET", name, value) == OK
    try:
        yield
    finally:
        assert raw.call("CONFIG", "SET", name, before) == OK


def test_subscribers_on_every_shard_get_a_pipeline_in_order(node):
    with contextlib.ExitStack() as stack:
        publisher, *subscribers = (stack.enter_context(Raw(node.port)) for _ in range(7))
        for subscriber in subscribers:
            subscribe(subscriber, "news")
        assert set(pipeline(publisher, [["PUBLISH", "news", n] for n in range(500)])) == {b":6\r\n"}
        for subscriber in subscribers:
            assert [subscriber.reply() for _ in range(500)] == [message("news", n) for n in range(500)]
            assert subscriber.call("PING") == PONG


def test_no_message_follows_the_end_of_a_subscription(node):
    with Raw(node.port) as publisher, Raw(node.port) as subscriber:
        for _ in range(20):
            subscribe(subscriber, "busy")
            publisher.socket.sendall(encode(["PUBLISH", "busy", "x"]) * 200)
            assert subscriber.reply() == message("busy", "x")
            subscriber.socket.sendall(encode(["UNSUBSCRIBE"]))
            while (frame := subscriber.reply()) == message("busy", "x"):
                pass
            assert b"unsubscribe" in frame
            for _ in range(200):
                publisher.reply()
            assert subscriber.call("ECHO", "a") == b"$1\r\na\r\n"


@pytest.mark.parametrize("wrap", [[], [["MULTI"], ["EXEC"]]], ids=["pipeline", "transaction"])
def test_a_subscriber_sees_the_writes_that_came_before_a_message(node, wrap):
    with Raw(node.port) as publisher, Raw(node.port) as subscriber, Raw(node.port) as reader:
        subscribe(subscriber, "done")
        for n in range(30):
            commands = [*wrap[:1], ["SET", f"result:{n}", len(wrap)], ["PUBLISH", "done", n], *wrap[1:]]
            publisher.socket.sendall(b"".join(map(encode, commands)))
            assert subscriber.reply() == message("done", n)
            assert reader.call("GET", f"result:{n}") == b"$1\r\n%d\r\n" % len(wrap)
            for _ in commands:
                publisher.reply()


@pytest.mark.parametrize("limit", ["pubsub 2mb 0 0", "pubsub 0 1mb 1"], ids=["hard", "soft"])
def test_a_subscriber_that_never_reads_is_disconnected(node, limit):
    with Raw(node.port) as client, Raw(node.port) as lazy, setting(client, "client-output-buffer-limit", limit):
        client.call("CONFIG", "RESETSTAT")
        subscribe(lazy, "flood")
        for _ in range(32):
            client.call("PUBLISH", "flood", b"x" * 500_000)
        eventually("the subscriber is gone", lambda: client.call("PUBLISH", "flood", "") == b":0\r\n")
        eventually("it is counted", lambda: info(client, "client_output_buffer_limit_disconnections") == "1")


def test_the_idle_timeout_spares_subscribers(node):
    with Raw(node.port) as subscriber:
        subscribe(subscriber, "quiet")
        with Raw(node.port) as idle:
            assert idle.call("CONFIG", "SET", "timeout", 1) == OK
            assert idle.file.read() == b""
        with Raw(node.port) as client:
            assert client.call("CONFIG", "SET", "timeout", 0) == OK
            client.call("PUBLISH", "quiet", "still here")
        assert subscriber.reply() == message("quiet", "still here")


def test_a_blocked_client_gets_messages_and_its_reply_precedes_its_own_invalidation(node):
    invalidation = b">2\r\n$10\r\ninvalidate\r\n*1\r\n$6\r\ntarget\r\n"
    with Raw(node.port) as client, Raw(node.port) as blocked:
        client.call("DEL", "source", "target")
        pipeline(blocked, [["HELLO", 3], ["CLIENT", "TRACKING", "on"], ["SUBSCRIBE", "c"], ["LLEN", "target"]])
        blocked.socket.sendall(encode(["BLMOVE", "source", "target", "LEFT", "LEFT", 0]))
        eventually("it waits", lambda: info(client, "blocked_clients") == "1")
        client.call("PUBLISH", "c", "hello")
        assert blocked.reply() == b">" + message("c", "hello")[1:]
        client.call("RPUSH", "source", "x")
        assert [blocked.reply(), blocked.reply()] == [b"$1\r\nx\r\n", invalidation]


@pytest.mark.parametrize("version", [2, 3])
def test_invalidations_reach_an_idle_connection_that_they_are_redirected_to(node, version):
    with Raw(node.port) as client, Raw(node.port) as receiver:
        receiver.call("HELLO", version)
        assert client.call("CLIENT", "TRACKING", "on", "REDIRECT", int(receiver.call("CLIENT", "ID")[1:])) == OK
        if version == 2:
            subscribe(receiver, "__redis__:invalidate")
        client.call("GET", "k")
        assert client.call("SET", "k", 1) == OK
        head = {2: b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n", 3: b">2\r\n$10\r\ninvalidate\r\n"}
        assert receiver.reply() == head[version] + encode(["k"])


def primary_of(cluster, channel):
    """The primary of a channel's slot, and the other nodes."""

    def accepts(node):
        # Not SPUBLISH: its message reaches a replica after the reply, so a later subscriber there could get it.
        with Raw(node.port) as raw:
            return raw.call("EXISTS", channel).startswith(b":")

    (primary,) = filter(accepts, cluster.nodes)
    return primary, [node for node in cluster.nodes if node is not primary]


def test_messages_reach_all_nodes_in_order_also_long_ones(trio):
    payloads = [*range(300), bytes(range(256)) * 2_000, "last"]
    with Raw(trio.nodes[0].port) as publisher, Raw(trio.nodes[1].port) as one, Raw(trio.nodes[2].port) as other:
        subscribe(one, "news")
        subscribe(other, "n*", command="PSUBSCRIBE")
        assert set(pipeline(publisher, [["PUBLISH", "news", payload] for payload in payloads])) == {b":0\r\n"}
        for payload in payloads:
            assert one.reply() == message("news", payload)
            assert other.reply() == encode(["pmessage", "n*", "news", payload])
        assert info(publisher, "pubsub_forwards_dropped") == "0"


def test_a_shard_channel_follows_its_slot(trio):
    primary, (replica, successor) = primary_of(trio, "orders")
    with Raw(primary.port) as publisher, Raw(primary.port) as subscriber, Raw(replica.port) as reader:
        slot = int(publisher.call("CLUSTER", "KEYSLOT", "orders")[1:])
        assert reader.call("SSUBSCRIBE", "orders") == f"-MOVED {slot} {primary.address}\r\n".encode()
        assert subscriber.call("SSUBSCRIBE", "orders", "other").startswith(b"-CROSSSLOT")
        assert reader.call("READONLY") == OK
        for raw in (subscriber, reader):
            subscribe(raw, "orders", command="SSUBSCRIBE")
        assert publisher.call("SPUBLISH", "orders", 1) == b":1\r\n"
        assert subscriber.reply() == reader.reply() == message("orders", 1, "smessage")

        assert not publisher.call("CAROUSEL", "MIGRATE", slot, successor.address).startswith(b"-")
        assert subscriber.reply() == b"*3\r\n$12\r\nsunsubscribe\r\n$6\r\norders\r\n:0\r\n"
        assert subscriber.call("SSUBSCRIBE", "orders") == f"-MOVED {slot} {successor.address}\r\n".encode()
        with Raw(successor.port) as raw:
            eventually("the new primary publishes", lambda: raw.call("SPUBLISH", "orders", 2) == b":0\r\n")
        assert reader.reply() == message("orders", 2, "smessage")


def test_messages_reach_a_node_again_after_its_restart(cluster):
    source, restarted = cluster.nodes[:2]
    restarted.kill()
    with Raw(source.port) as publisher:
        assert publisher.call("PUBLISH", "news", "lost") == b":0\r\n"
        eventually("the loss is counted", lambda: info(publisher, "pubsub_forwards_dropped") == "1")
        restarted.start()
        cluster.settled()
        with Raw(restarted.port) as subscriber:
            subscribe(subscriber, "news")
            publisher.call("PUBLISH", "news", "back")
            assert subscriber.reply() == message("news", "back")


def events_until(subscriber, last):
    """Keyevent messages as `event key`, up to and including `last`."""
    events = []
    while last not in events:
        *_, channel, _, key, _ = subscriber.reply().decode().split("\r\n")
        events.append(f"{channel.split(':')[1]} {key}")
    return events


def test_commands_across_shards_expiry_and_eviction_have_events(node):
    with Raw(node.port) as client, Raw(node.port) as subscriber, setting(client, "notify-keyspace-events", "EA"):
        client.call("FLUSHALL")
        subscribe(subscriber, "__keyevent@0__:*", command="PSUBSCRIBE")
        client.call("SADD", "set:0", *range(2_000))
        assert events_until(subscriber, "sadd set:0") == ["sadd set:0"]
        for n in range(1, 5):
            client.call("RENAME", f"set:{n - 1}", f"set:{n}")
            assert {subscriber.reply(), subscriber.reply()} == {
                encode(["pmessage", "__keyevent@0__:*", f"__keyevent@0__:rename_{end}", f"set:{index}"])
                for end, index in (("from", n - 1), ("to", n))
            }
            client.call("SDIFFSTORE", f"copy:{n}", f"set:{n}", "none")
            assert events_until(subscriber, f"sdiffstore copy:{n}") == [f"sdiffstore copy:{n}"]
        client.call("FLUSHALL")
        client.call("SET", "brief", 1, "PX", 1)
        assert events_until(subscriber, "expired brief") == ["set brief", "expire brief", "expired brief"]
        client.call("SET", "victim", 1)
        with setting(client, "maxmemory-policy", "allkeys-random"), setting(client, "maxmemory", 1):
            assert events_until(subscriber, "evicted victim") == ["set victim", "evicted victim"]


def test_an_event_waits_for_the_write_quorum(trio):
    primary, replicas = primary_of(trio, "guarded")
    with Raw(primary.port) as client, Raw(primary.port) as writer, Raw(primary.port) as subscriber:
        eventually("the slot takes writes", lambda: client.call("SET", "guarded", 0) == OK)
        with setting(client, "notify-keyspace-events", "K$"):
            subscribe(subscriber, "__keyspace@0__:guarded")
            before = info(client, "rdb_changes_since_last_save")
            try:
                for replica in replicas:
                    replica.suspend()
                writer.socket.sendall(encode(["SET", "guarded", 1]))
                eventually("the write is executed", lambda: info(client, "rdb_changes_since_last_save") != before)
                assert subscriber.call("PING") == PONG
            finally:
                for replica in replicas:
                    replica.child.send_signal(signal.SIGCONT)
            assert writer.reply() == OK
            assert subscriber.reply() == message("__keyspace@0__:guarded", "set")


def test_a_script_publishes_and_its_writes_on_any_shard_have_events(node):
    script = "for n = 1, 6 do redis.call('SET', 'made:' .. n, n) end return redis.call('PUBLISH', 'c', 'ready')"
    with Raw(node.port) as client, Raw(node.port) as listener, Raw(node.port) as subscriber:
        subscribe(listener, "__keyevent@0__:set")
        subscribe(subscriber, "c")
        with setting(client, "notify-keyspace-events", "E$"):
            assert client.call("EVAL", script, 0) == b":1\r\n"
            events = {listener.reply() for _ in range(6)}
        assert events == {message("__keyevent@0__:set", f"made:{n}") for n in range(1, 7)}
        assert [subscriber.reply(), subscriber.call("PING")] == [message("c", "ready"), PONG]


def test_a_key_that_comes_from_another_shard_expires_on_time(node):
    with ports.Client(node.port) as client:
        first, second = ports.tags_at(node)[:2]
        assert client.call("FLUSHALL") == "OK"
        for source, destination in [(first, second), (second, first)]:
            assert client.pipeline(["SET", f"{destination}late", 1, "EX", 1000], ["SET", source, 1, "PX", 900])
            # The destination's shard has seen all its keys by then, and rests until the first is due.
            time.sleep(0.5)
            client.call("RENAME", source, destination)
            keys = client.call("DBSIZE")
            eventually("the key expires", lambda keys=keys: client.call("DBSIZE") < keys, 10)
