"""A standalone cluster answers as one Redis on the client port of every node."""

from contextlib import ExitStack

import pytest
import redis

import harness
import importing
from deployment import databases, failed, primary_of
from harness import admin, eventually
from ledger import Ledger
from moments import Program, refusal, report
from ports import Client, ask, info

pytestmark = pytest.mark.usefixtures("stop_servers")


@pytest.fixture(scope="module")
def trio():
    with harness.Cluster(sentinel=True).create(3, "--standalone") as cluster:
        yield cluster


def test_from_one_redis_to_four_nodes_no_write_is_lost_or_repeated(tmp_path):
    origin = importing.source(tmp_path).start()
    importing.fill(origin, harness.size(2_000, 200_000))
    cluster = harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS)
    nodes = [cluster.new_node().start() for _ in range(3)]
    admin(nodes[0], "import", "--from", origin.address, "--verify")

    with Ledger([node.port for node in nodes], spreads=False) as ledger:
        cluster.form(nodes, "--standalone", "--wait")
        assert ledger.take_errors() == []

        with failed(cluster, primary_of(cluster)):
            ledger.await_writes()
        cluster.settled(balanced=True)
        ledger.take_errors()

        cluster.admin("database", "shard", 0)
        fourth = cluster.add()
        cluster.admin("rebalance", "--wait")
        assert ledger.take_errors() == []

    ledger.check(fourth.port)
    assert info(fourth, "server")["redis_mode"] == "standalone"
    assert [one["mode"] for one in databases(fourth)[:2]] == ["sharded", "unsharded"]
    ask(fourth.port, "DEL", *ask(fourth.port, "KEYS", "ledger*"))
    ours, theirs = (dict(importing.read_database(importing.client(one))) for one in (fourth, origin))
    assert ours == theirs
    cluster.admin("check", "--deep")


def test_waiting_clients_of_a_lone_node_stay_connected(tmp_path):
    nodes = [harness.carousel(tmp_path).start() for _ in range(3)]
    lone = nodes[1]
    with ExitStack() as stack:
        worker, reader, subscriber, cache, queued = (stack.enter_context(Client(lone.port, 2)) for _ in range(5))
        assert cache.pipeline(["SET", "page", "old"], ["XADD", "events", "1-1", "n", 1]) == ["OK", "1-1"]
        assert cache.pipeline(["HELLO", 3], ["CLIENT", "TRACKING", "ON"], ["GET", "page"])[2] == "old"
        script = cache.call("SCRIPT", "LOAD", "return redis.call('GET', 'page')")
        worker.send(["BLPOP", "high", "low", 0])
        reader.send(["XREAD", "BLOCK", 0, "STREAMS", "events", "$"])
        subscriber.call("SUBSCRIBE", "news")
        assert queued.pipeline(["MULTI"], ["INCR", "a"]) == ["OK", "QUEUED"]
        eventually("both wait", lambda: info(lone, "clients")["blocked_clients"] == "2")

        said = admin(lone, "create", "--standalone", "--wait", *(node.address for node in nodes))
        assert said.index("SWAPDB") < said.index("reads and writes go on") < said.index("created cluster")

        other = stack.enter_context(Client(nodes[2].port, 2))
        other.pipeline(["RPUSH", "low", "job"], ["XADD", "events", "2-1", "n", 2], ["SET", "page", "new"])
        assert other.call("PUBLISH", "news", "hello") == 1
        assert worker.reply() == ["low", "job"]
        assert reader.reply() == [["events", [["2-1", ["n", "2"]]]]]
        assert subscriber.reply() == ["message", "news", "hello"]
        assert cache.reply()[0] == "invalidate"
        assert queued.pipeline(["INCR", "b"], ["EXEC"], ["EVALSHA", script, 0]) == ["QUEUED", [1, 1], "new"]


def test_a_cluster_switches_either_way_and_keeps_its_mode_through_a_restart(tmp_path):
    cluster = harness.Cluster(tmp_path).create(3)
    first, primary = cluster.nodes[0], cluster.node_of("key")
    assert ask(primary.port, "SET", "key", "value") == "OK"
    assert not report(first, "mode", "standalone", "--dry-run")["is_standalone"]

    assert report(first, "mode", "standalone")["is_standalone"]
    cluster.stop()
    harness.start_all(cluster.nodes)
    assert {info(node, "cluster")["cluster_enabled"] for node in cluster.nodes} == {"0"}
    cluster.settled(balanced=True)
    assert [ask(node.port, "MGET", "key", "other") for node in cluster.nodes] == [["value", None]] * 3

    assert not report(first, "mode", "sharded")["is_standalone"]
    with redis.RedisCluster(harness.HOST, first.port) as client:
        assert client.get("key") == b"value"


@pytest.mark.parametrize("count", [1, 3])
def test_empty_nodes_get_their_homes_in_one_step_and_never_redirect(tmp_path, count):
    cluster = harness.Cluster(tmp_path, shards=3)
    nodes = [cluster.new_node().start() for _ in range(count)]
    assert "proxy" not in admin(nodes[0], "create", "--standalone", *(node.address for node in nodes))
    assert {one["mode"] for one in databases(nodes[0])} == {"unsharded"}
    assert not any("changing the mode" in node.log_tail(10**6) for node in nodes)
    script = "redis.call('SET', 'undeclared', 1) return redis.call('MGET', KEYS[1], KEYS[2])"
    requests = [
        ["MSET", "a", 1, "b", 2],
        ["EVAL", script, 2, "a", "b"],
        ["MULTI"], ["RENAME", "a", "c"], ["SPUBLISH", "news", "x"], ["COPY", "b", "d", "DB", 1], ["EXEC"],
        ["WATCH", "b", "c"], ["UNWATCH"],
        ["BLPOP", "high", "low", 0.01],
        ["SORT", "missing", "BY", "w_*", "GET", "v_*", "STORE", "sorted"],
        ["PUBSUB", "SHARDNUMSUB", "x", "y"],
        ["DEBUG", "POPULATE", 10],
        ["SSUBSCRIBE", "x", "y"],
    ]  # fmt: skip
    for node in nodes:
        with Client(node.port) as client:
            replies = repr(client.pipeline(*requests))
        assert not any(code in replies for code in ("CROSSSLOT", "MOVED", "ASK", "ERR")), replies


def test_shard_endpoints_are_refused_before_a_cluster_exists(tmp_path):
    node = harness.carousel(tmp_path, port=harness.free_ports(4)[0], settings=["--announce-shards", "yes"]).start()
    assert "announce-shards" in refusal(node, "create", "--standalone", node.address)
    assert "carousel_cluster_id" not in info(node, "server")


def test_sentinels_name_the_client_port(trio):
    sentinel = redis.Sentinel([(harness.HOST, node.sentinel_port) for node in trio.nodes])
    assert sentinel.discover_master("mymaster") == (harness.HOST, primary_of(trio).port)
    assert sentinel.master_for("mymaster").mset({"a": 1, "b": 2})


@pytest.mark.long
def test_cluster_admin_works_through_the_client_port(trio, tmp_path):
    node, origin = trio.nodes[1], importing.source(tmp_path).start()
    importing.fill(origin, 500)
    assert "reports a cluster" not in admin(node, "import", "--from", origin.address, "--replace", "--verify")
    admin(node, "backup", tmp_path / "backup")
    admin(node, "export", "--rdb", tmp_path / "dump.rdb")
    admin(node, "cli", "MSET", "key:1", "changed", "extra", 1)
    admin(node, "restore", tmp_path / "backup", "--replace")
    admin(node, "import", "--rdb", tmp_path / "dump.rdb", "--verify-only")
    assert ask(node.port, "DBSIZE") == 500

    copy = harness.carousel(tmp_path).start()
    admin(copy, "import", "--from", node.address, "--verify")
    assert ask(copy.port, "DBSIZE") == 500

    admin(node, "config", "set", "slowlog-max-len", 77)
    assert {ask(one.port, "CONFIG", "GET", "slowlog-max-len")[1] for one in trio.nodes} == {"77"}
    admin(node, "check", "--deep")
    assert trio.status()["is_standalone"]


@pytest.mark.parametrize("flags", [[], ["--standalone"]])
def test_a_promoted_standby_serves_the_keys_or_says_how(tmp_path, flags):
    source = harness.Cluster(tmp_path).create(2, "--standalone").nodes[0]
    standby = harness.Cluster(tmp_path).create(1, *flags).nodes[0]
    assert ask(source.port, "SET", "key", "value") == "OK"
    with Program(tmp_path, standby, "standby", "--from", source.address) as follower:
        follower.says("follows")
        said = admin(standby, "standby", "--promote")
    assert ("mode standalone" in said) == (not flags)
    if not flags:
        admin(standby, "mode", "standalone")
    assert ask(standby.port, "GET", "key") == "value"


def test_clients_are_found_from_any_node(trio):
    with ExitStack() as stack:
        first, second, third = clients = [stack.enter_context(Client(node.port)) for node in trio.nodes]
        ids = [client.call("CLIENT", "ID") for client in clients]
        assert len(set(ids)) == 3
        third.call("CLIENT", "SETNAME", "worker")
        assert "name=worker" in first.call("CLIENT", "LIST")

        third.send(["BLPOP", "nothing", 0])
        eventually("it is unblocked", lambda: first.call("CLIENT", "UNBLOCK", ids[2]) == 1)
        assert third.reply() is None

        assert first.call("CLIENT", "KILL", "ID", ids[2]) == 1
        with pytest.raises(ConnectionError):
            third.reply()
        assert (first.call("PING"), second.call("PING")) == ("PONG", "PONG")
