"""`CO.WAIT`, `CO.POLL` and `CO.CANCEL`, as raw commands."""

import re

import pytest

import harness
from harness import eventually
from ports import Client, Error, ask, info

WAITS_MAX = 65_536


def cursor_of(client, key):
    return client.call("CO.GET", key)[0]


def watch(number, key, cursor, *options):
    return ["CO.WAIT", number, "CO.WATCH", key, cursor, *options, "BLOCK", 0]


def start(client, requests):
    """In pieces, so that the replies never fill the socket."""
    for at in range(0, len(requests), 1000):
        piece = requests[at : at + 1000]
        assert client.pipeline(*piece) == ["OK"] * len(piece)


def collect(client, count):
    """The reply or the error of each of the next waits that end, by its id."""
    ended = {}
    while len(ended) < count:
        for number, reply, error in client.call("CO.POLL", "BLOCK", 0):
            assert number not in ended
            ended[number] = Error(error) if error else reply
    return ended


def values_of(reply):
    return [value for *_, value in reply[1]]


def blocking_keys(*nodes):
    return sum(int(info(node, "clients")["total_blocking_keys"]) for node in nodes)


@pytest.mark.parametrize("protocol", [2, 3])
def test_one_connection_carries_watches_and_a_wait_for_a_lock(lone, protocol):
    tag = f"{{both{protocol}}}"
    with Client(lone.port) as client, Client(lone.port) as other:
        client.call("HELLO", protocol)
        session = other.call("CO.OPEN", tag, 60_000)
        assert other.call("CO.LOCK", f"{tag}lock", session, 1) > 0
        cursor = cursor_of(other, tag)
        lock = ["CO.WAIT", 3, "CO.LOCK", f"{tag}lock", session, 2, "BLOCK", 0]
        start(client, [watch(1, f"{tag}a", cursor), watch(2, f"{tag}m/", cursor, "PREFIX"), lock])
        assert client.call("CO.POLL") == []
        assert client.call("CO.POLL", "BLOCK", 10) == []

        version = other.call("CO.PUT", f"{tag}m/1", "VALUE", "up")[1]
        assert client.call("CO.POLL", "BLOCK", 0) == [[2, [version, [[version, "put", f"{tag}m/1", "up"]]], None]]
        other.call("CO.UNLOCK", f"{tag}lock", session, 1)
        assert collect(client, 1)[3] == other.call("CO.LOCK", f"{tag}lock", session, 2)

        assert client.call("CO.CANCEL", 1, 2, 3) == 1
        other.call("CO.PUT", f"{tag}a", "VALUE", "late")
        start(client, [watch(4, f"{tag}a", cursor + (1 << 40))])
        assert collect(client, 1)[4].text.startswith("COMPACTED")


def test_a_further_request_ends_a_blocked_poll(lone):
    with Client(lone.port) as client:
        client.send(["CO.POLL", "BLOCK", 0])
        eventually("the poll blocks", lambda: info(lone, "clients")["blocked_clients"] == "1")
        assert client.pipeline(["PING"], ["CO.POLL", "BLOCK", 0], ["ECHO", "behind"]) == [[], "PONG", []]
        assert client.reply() == "behind"


def test_an_id_that_is_in_use_replaces_its_wait_and_its_unread_reply(lone):
    with Client(lone.port) as client:
        cursor = cursor_of(client, "{again}")
        client.call("CO.PUT", "{again}old", "VALUE", "old")
        start(client, [watch(1, "{again}old", cursor), watch(1, "{again}new", cursor)])
        client.call("CO.PUT", "{again}new", "VALUE", "new")
        assert values_of(collect(client, 1)[1]) == ["new"]
        assert client.call("CO.POLL") == []


def test_bad_waits_are_refused(lone):
    with Client(lone.port) as client:
        for request in (
            ["CO.WAIT", -1, "CO.WATCH", "k", 0],
            ["CO.WAIT", "x", "CO.WATCH", "k", 0],
            ["CO.WAIT", 1, "BLPOP", "k", 0],
            ["CO.WAIT", 1, "CO.WAIT", 1, "CO.WATCH", "k", 0],
            ["CO.WAIT", 1, "CO.WATCH"],
            ["CO.WAIT", 1, "CO.WATCH", "k", "x"],
            ["CO.WAIT", 1, "CO.WATCH", "untagged", 0, "PREFIX"],
            ["CO.WAIT", 1, "CO.LOCK", "k", "s", 1, "BLOCK", -1],
            ["CO.POLL", "BLOCK"],
            ["CO.POLL", "BLOCK", -1],
            ["CO.CANCEL", 1, "x"],
            ["EVAL", "return redis.call('CO.POLL')", 0],
            ["CO.EXEC", "k", "DO", 1, "CO.POLL"],
        ):
            assert client.call(*request).text.startswith("ERR"), request
        for request in (watch(1, "k", 0), ["CO.POLL"], ["CO.CANCEL", 1]):
            _, refusal, aborted = client.pipeline(["MULTI"], request, ["EXEC"])
            assert "inside a transaction" in refusal.text and aborted.text.startswith("EXECABORT")
        assert client.call("CO.POLL") == []


def test_waits_need_the_permission_to_read_their_keys_until_their_replies_are_taken(lone):
    with Client(lone.port) as client, Client(lone.port) as operator:
        operator.call("ACL", "SETUSER", "shop", "on", "nopass", "%R~{shop}*", "%R~{hall}a", "+@coordination")
        client.call("AUTH", "shop", "any")
        lock = ["CO.WAIT", 1, "CO.LOCK", "{shop}lock", "1-1", 1]
        for request in (watch(1, "{bank}a", 0), watch(1, "{hall}a", 0, "PREFIX"), lock):
            assert client.call(*request).text.startswith("NOPERM"), request
        start(client, [watch(1, "{shop}a", 0), watch(2, "{shop}b", 0), watch(3, "{hall}a", 0)])
        operator.call("CO.PUT", "{shop}a", "VALUE", "secret")
        operator.call("ACL", "SETUSER", "shop", "resetkeys", "%R~{hall}a")
        operator.call("CO.PUT", "{hall}a", "VALUE", "open")
        ended = collect(client, 3)
        assert ended[1].text.startswith("NOPERM") and ended[2].text.startswith("NOPERM")
        assert values_of(ended[3]) == ["open"]


def test_waits_are_limited_count_as_memory_and_end_with_their_connection(workspace):
    with harness.carousel(workspace) as node:
        node.start()
        with Client(node.port) as client:
            start(client, [watch(number, "k", 0) for number in range(WAITS_MAX)])
            assert client.call(*watch(WAITS_MAX, "k", 0)).text.startswith("LIMIT")
            assert client.call(*watch(0, "other", 0)) == "OK"
            assert int(re.search(r"tot-mem=(\d+)", client.call("CLIENT", "INFO"))[1]) > WAITS_MAX * 1000
            client.call("RESET")
            eventually("RESET ends the waits", lambda: blocking_keys(node) == 0)
            start(client, [watch(number, "k", 0) for number in range(1000)])
            eventually("the watches block", lambda: blocking_keys(node) == 1000)
        eventually("the disconnect ends the waits", lambda: blocking_keys(node) == 0)

        with Client(node.port) as client:
            start(client, [watch(number, "k", 0) for number in range(1000)])
            ask(node.port, "CONFIG", "SET", "maxmemory-clients", "1mb")
            eventually("the client is evicted", lambda: info(node, "stats")["evicted_clients"] == "1")


def test_a_client_that_does_not_read_does_not_make_the_node_grow(workspace):
    watches, keys = 500, 200
    with harness.carousel(workspace) as node, Client(node.start().port) as client, Client(node.port) as writer:
        start(client, [watch(number, "{big}", 0, "PREFIX") for number in range(watches)])
        before = int(info(node, "memory")["used_memory"])
        puts = [word for key in range(keys) for word in ("DO", 4, "CO.PUT", f"{{big}}{key}", "VALUE", "v" * 1000)]
        assert writer.call("CO.EXEC", "{big}", *puts)[0] == 1
        eventually("the watches have ended", lambda: blocking_keys(node) == 0)
        # All replies together have 100 MB.
        assert int(info(node, "memory")["used_memory"]) - before < 10 << 20
        rows = client.call("CO.POLL")
        assert 1 < len(rows) < 10 and all(len(values_of(reply)) == keys for _, reply, _ in rows)


def test_a_quiet_watch_outlasts_the_history_of_a_busy_key(lone):
    with Client(lone.port) as client:
        start(client, [watch(1, "{busy}quiet", cursor_of(client, "{busy}"))])
        client.pipeline(*[["CO.PUT", "{busy}loud", "VALUE", "v" * 1000]] * 600)
        client.call("CO.PUT", "{busy}quiet", "VALUE", "at last")
        assert values_of(collect(client, 1)[1]) == ["at last"]


def test_a_flush_of_all_shards_ends_watches_with_and_without_a_version(lone):
    with Client(lone.port) as client:
        version = client.call("CO.PUT", "tracked", "VALUE", "v")[1]
        client.call("SET", "plain", "v")
        plain = watch(2, "plain", cursor_of(client, "plain"), "IFVALUE", "v")
        start(client, [watch(1, "tracked", version), plain])
        eventually("the watches block", lambda: blocking_keys(lone) == 2)
        client.call("FLUSHALL")
        assert {error.text.split()[0] for error in collect(client, 2).values()} == {"COMPACTED"}


@pytest.mark.parametrize("mode", [[], ["--standalone"]], ids=["sharded", "standalone"])
def test_waits_at_any_node_keep_their_order_through_a_failover(mode):
    with harness.Cluster(proxy=True, lease_ms=harness.SHORT_LEASE_MS).create(3, *mode) as cluster:
        primary = next(filter(is_primary, cluster.nodes)) if mode else cluster.node_of("lock")
        survivor = next(node for node in cluster.nodes if node is not primary)
        with Client(survivor.port) as client, Client(survivor.proxy_port) as writer:
            keys = [f"setting:{number}" for number in range(100)]
            start(client, [watch(number, key, cursor_of(writer, key)) for number, key in enumerate(keys)])
            session = writer.call("CO.OPEN", "lock", 600_000)
            writer.call("CO.LOCK", "lock", session, 1)
            start(client, [["CO.WAIT", 1000 + n, "CO.LOCK", "lock", session, n, "BLOCK", 0] for n in range(2, 10)])
            eventually("all are queued", lambda: writer.call("ZCARD", "lock") == 9)

            primary.kill()
            for key in keys:
                eventually("it is written", lambda key=key: isinstance(writer.call("CO.PUT", key, "VALUE", 1), list))
            assert all(values_of(reply)[0] == "1" for reply in collect(client, len(keys)).values())
            for number in range(1, 9):
                writer.call("CO.UNLOCK", "lock", session, number)
                assert collect(client, 1)[1001 + number] > 0


def is_primary(node):
    """Whether a node of a standalone cluster leads database 0."""
    with Client(node.port) as client:
        client.call("CLIENT", "FORWARD", "CLUSTER")
        return any(primary[1] == node.port for _, _, primary, *_ in client.call("CLUSTER", "SLOTS"))


def test_a_wait_for_a_lock_follows_a_change_of_mode_and_a_watch_is_told_to_read_again():
    with harness.Cluster(proxy=True).create(3, "--standalone") as cluster, Client(cluster.nodes[1].port) as client:
        session = client.call("CO.OPEN", "lock", 600_000)
        client.call("CO.LOCK", "lock", session, 1)
        version = client.call("CO.PUT", "setting", "VALUE", "v")[1]
        start(client, [watch(1, "setting", version), ["CO.WAIT", 2, "CO.LOCK", "lock", session, 2, "BLOCK", 0]])
        cluster.admin("mode", "sharded")
        ask(cluster.nodes[0].proxy_port, "CO.UNLOCK", "lock", session, 1)
        ended = collect(client, 2)
        assert ended[1].text.startswith("COMPACTED") and ended[2] > 0


def test_replaced_waits_do_not_pile_up_behind_a_busy_primary(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=1, lease_ms=60_000, settings=["--enable-debug-command", "yes"]).create(3)
    primary = cluster.node_of("key")
    other = next(node for node in cluster.nodes if node is not primary)
    with Client(other.port) as client, Client(primary.port) as sleeper:
        assert client.call("CO.WAIT", 1, "CO.WATCH", "key", 0) == "OK"
        assert client.call("CO.POLL", "BLOCK", 0)[0][0] == 1
        # The node still answers pings, so its link stays open.
        sleeper.send(["DEBUG", "SLEEP", 60])
        request = watch(1, "key", 0, "IFVALUE", "v" * 2**20)
        replies = (client.call(*request) for _ in range(200))
        assert next(reply for reply in replies if reply != "OK").text.startswith("TRYAGAIN")
