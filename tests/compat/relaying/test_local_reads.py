"""`local-reads yes`: replicas answer strong reads under read leases."""

import itertools
import json
import signal
from contextlib import ExitStack

import pytest

import harness
from peer_relay import REPLICATION, add_relays, held, links
from ports import Client, ask, command_stats, info

ON = ["--local-reads", "yes"]
SCRIPT = "redis.call('SET', KEYS[1], 'new') return redis.call('PUBLISH', 'news', 'now')"


@pytest.fixture(autouse=True)
def usual_demand(monkeypatch):
    monkeypatch.delenv("CAROUSEL_PLANTED_LEASE_READS", raising=False)


def number(node, field):
    return int(info(node, "everything")[field])


def by_role(cluster):
    """The primary of database 0, and then its replicas."""
    return sorted(cluster.nodes, key=lambda node: "carousel_primary_of_db0" not in info(node, "replication"))


def standalone(directory, *settings):
    cluster = harness.Cluster(directory, shards=3, settings=[*ON, *settings])
    return cluster.create(3, "--standalone", "--server-scope", "node")


def read_until_local(node, reader, key="key"):
    """Returns once the node has answered a read of the key by itself."""

    def is_local():
        for _ in range(100):
            reader.call("GET", key)
        before = number(node, "total_local_reads")
        reader.call("GET", key)
        return number(node, "total_local_reads") > before

    harness.eventually(f"{node.name} reads under a lease", is_local)


def test_a_replica_answers_by_itself_shows_each_write_and_tells_the_operator(tmp_path, stop_servers):
    cluster = standalone(tmp_path)
    primary, replica, other = by_role(cluster)
    with Client(primary.port) as writer, Client(replica.port) as reader:
        read_until_local(replica, reader)
        assert (number(replica, "read_leases_held"), number(other, "read_leases_held")) == (1, 0)
        assert f"leases at {replica.address}" in cluster.admin("status")
        assert reader.call("CONFIG", "RESETSTAT") == "OK"
        for count in range(200):
            assert writer.call("SET", "key", count) == "OK"
            assert [reader.call("GET", "key") for _ in range(5)] == [str(count)] * 5
        assert reader.pipeline(["SET", "key", "own"], ["GET", "key"]) == ["OK", "own"]
    assert command_stats(replica)["get"]["calls"] == 1001 and "get" not in command_stats(primary)
    figures = cluster.status()["local_reads"].values()
    assert sum(node["local"] + node["via_primary"] for node in figures) == 1001
    assert "local-reads = yes" in cluster.admin("quorum")


def test_a_load_of_mostly_writes_takes_no_lease(tmp_path, stop_servers):
    _, replica, _ = by_role(standalone(tmp_path))
    with Client(replica.port) as client:
        for count in range(300):
            assert [client.call("SET", "key", count), client.call("GET", "key")] == ["OK", str(count)]
    assert (number(replica, "total_local_reads"), number(replica, "total_reads_via_primary")) == (0, 300)


@pytest.mark.parametrize(
    ("way", "is_sharded"),
    [(way, False) for way in ("pipeline", "script", "low quorum", "invalidation", "flush")]
    + [("pipeline", True), ("script", True)],
)
def test_a_client_that_has_heard_of_a_write_finds_it_at_a_holder_that_gets_it_late(way, is_sharded):
    with ExitStack() as stack, harness.Cluster(shards=3, proxy=True, settings=ON) as cluster:
        cluster.form(add_relays(stack, [cluster.new_node() for _ in range(3)]), *["--standalone"] * (not is_sharded))
        primary = cluster.node_of("key") if is_sharded else by_role(cluster)[0]
        holder = next(node for node in cluster.nodes if node is not primary)
        writer, listener = (stack.enter_context(Client(primary.proxy_port)) for _ in range(2))
        reader = stack.enter_context(Client(holder.proxy_port))
        assert writer.call("SET", "key", "old") == "OK"
        listener.call("HELLO", 3)
        if way in ("invalidation", "flush"):
            assert listener.call("CLIENT", "TRACKING", "ON", "BCAST") == "OK"
        else:
            listener.call("SUBSCRIBE", "news")
        read_until_local(holder, reader)
        with held(link.requests for link in links(REPLICATION, primary, holder)):
            if way == "low quorum":
                assert writer.pipeline(["CLIENT", "QUORUM", "W", 1], ["SET", "key", "new"]) == ["OK", "OK"]
            elif way == "flush":
                writer.send(["FLUSHDB"])
                # Some come before the commit. A later one drops an old value that a client has read since.
                assert listener.reply() == ["invalidate", None]
                while reader.call("GET", "key") == "old":
                    assert listener.reply() == ["invalidate", None]
            else:
                requests = (
                    [["EVAL", SCRIPT, 1, "key"]]
                    if way == "script"
                    else [["SET", "key", "new"], ["PUBLISH", "news", "now"]]
                )
                writer.send(*requests)
                assert listener.reply() in (["message", "news", "now"], ["invalidate", ["key"]])
            assert reader.call("GET", "key") == (None if way == "flush" else "new")


@pytest.mark.parametrize("way", ["flush", "late start"])
@pytest.mark.parametrize("is_at_primary", [True, False])
def test_a_tracker_of_prefixes_drops_an_old_value_that_it_has_read_at_a_holder(way, is_at_primary):
    with ExitStack() as stack, harness.Cluster(shards=3, settings=ON) as cluster:
        cluster.form(add_relays(stack, [cluster.new_node() for _ in range(3)]), "--standalone")
        primary, holder, other = by_role(cluster)
        writer, reader = (stack.enter_context(Client(node.port)) for node in (primary, holder))
        listener = stack.enter_context(Client((primary if is_at_primary else other).port))
        listener.call("HELLO", 3)
        assert writer.call("SET", "key", "old") == "OK"
        if way == "flush":
            assert listener.call("CLIENT", "TRACKING", "ON", "BCAST") == "OK"
        read_until_local(holder, reader)
        with held(link.requests for link in links(REPLICATION, primary, holder)):
            writer.send(["FLUSHDB"] if way == "flush" else ["SET", "key", "new"])
            harness.eventually(
                "the other replica has the write", lambda: number(primary, "total_read_lease_revocations")
            )
            if way == "late start":
                listener.send(["CLIENT", "TRACKING", "ON", "BCAST"])
            # Whatever has come up to the pong may have been followed by a read of the old value.
            listener.send(["PING"])
            while listener.reply() != "PONG":
                pass
            is_cached = reader.call("GET", "key") == "old"
        assert not is_cached or listener.reply() == ["invalidate", None]


def test_a_lone_node_without_a_log_sends_invalidations(tmp_path, stop_servers):
    node = harness.Cluster(tmp_path, shards=3, settings=[*ON, "--appendonly", "no"]).new_node().start()
    with Client(node.port) as writer, Client(node.port) as listener:
        listener.call("HELLO", 3)
        assert listener.call("CLIENT", "TRACKING", "ON", "BCAST") == "OK"
        assert writer.call("SET", "key", "new") == "OK"
        assert listener.reply() == ["invalidate", ["key"]]


def test_pipelined_reads_earn_a_lease_unless_they_are_mixed_with_many_writes(tmp_path, stop_servers):
    primary, replica, other = by_role(standalone(tmp_path))
    reads = [["GET", "key"]] * 50
    with Client(primary.port) as writer, Client(replica.port) as reader, Client(other.port) as mixer:

        def reads_locally():
            assert writer.call("SET", "other", 1) == "OK"
            reader.pipeline(*reads)
            mixer.pipeline(*[["SET", "other", 2], *reads[:5]] * 3)
            return number(replica, "total_local_reads") > 100

        harness.eventually("the pipelines are answered under a lease", reads_locally)
    assert number(other, "read_leases_held") == 0


def has_mostly_local_reads(node, load):
    before = [number(node, field) for field in ("total_local_reads", "total_reads_via_primary")]
    load()
    local, relayed = number(node, "total_local_reads") - before[0], number(node, "total_reads_via_primary") - before[1]
    return local > 4 * relayed


def test_a_shared_connection_reads_locally_behind_its_writes_and_keeps_its_order(tmp_path, stop_servers):
    _, replica, _ = by_role(standalone(tmp_path))
    counts = itertools.count()
    with Client(replica.port) as shared:

        def load():
            requests, expected = [], []
            for count in itertools.islice(counts, 3):
                requests += [["SET", "own", count], *[["GET", "page"]] * 19, ["GET", "own"]]
                expected += ["OK", *[None] * 19, str(count)]
            assert shared.pipeline(*requests) == expected

        harness.eventually("most reads are local", lambda: has_mostly_local_reads(replica, load))
        for _ in range(20):
            load()


def test_pipelined_reads_of_a_sharded_database_are_local(tmp_path, stop_servers):
    node = harness.Cluster(tmp_path, shards=3, proxy=True, settings=ON).create(3).nodes[0]
    counts = itertools.count()
    with Client(node.proxy_port) as client:

        def load():
            count = next(counts)
            own = [["SET", f"own:{count}", count], ["GET", f"own:{count}"]]
            replies = client.pipeline(*own, *(["GET", f"page:{page}"] for page in range(200)))
            assert replies == ["OK", str(count), *[None] * 200]

        harness.eventually("most reads are local", lambda: has_mostly_local_reads(node, load))


def test_a_hung_holder_delays_a_write_but_does_not_fail_it_and_never_answers_from_the_past(tmp_path, stop_servers):
    primary, holder, _ = by_role(standalone(tmp_path))
    with Client(primary.port) as writer, Client(holder.port) as reader:
        assert writer.call("SET", "key", "old") == "OK"
        read_until_local(holder, reader)
        holder.suspend()
        assert writer.call("SET", "key", "new") == "OK"
        assert number(primary, "read_leases_granted") == 0
        reader.send(["GET", "key"])
        holder.child.send_signal(signal.SIGCONT)
        assert reader.reply() == "new"
        read_until_local(holder, reader)


def test_a_planned_stop_leaves_no_lease_behind(tmp_path, stop_servers):
    primary, first, _ = by_role(standalone(tmp_path))
    with Client(first.port) as reader:
        read_until_local(first, reader)
        # Without a hand-over, the process ends long before its lease would.
        reader.send(["SHUTDOWN", "NOW"])
        first.child.wait(timeout=30)
    assert ask(primary.port, "SET", "key", "new") == "OK"
    assert number(primary, "total_read_lease_revocations") == 0


def test_holders_go_on_reading_through_a_hand_over(tmp_path, stop_servers):
    primary, *replicas = by_role(standalone(tmp_path))
    with Client(replicas[0].port) as first, Client(replicas[1].port) as second:
        read_until_local(replicas[0], first)
        read_until_local(replicas[1], second)
        primary.child.send_signal(signal.SIGTERM)
        count = 0
        while primary.child.poll() is None:
            count += 1
            writer, reader = (first, second) if count % 2 else (second, first)
            assert writer.call("SET", "key", count) == "OK"
            assert [one.call("GET", "key") for one in (reader, writer) * 4] == [str(count)] * 8


def test_an_expired_key_or_field_is_gone_at_a_holder(tmp_path, stop_servers):
    primary, holder, _ = by_role(standalone(tmp_path, "--enable-debug-command", "yes"))
    with Client(primary.port) as writer, Client(holder.port) as reader:
        assert writer.call("DEBUG", "SET-ACTIVE-EXPIRE", 0) == "OK"
        read_until_local(holder, reader)
        writer.pipeline(
            ["HSET", "hash", "a", 1, "b", 2], ["HPEXPIRE", "hash", 200, "FIELDS", 1, "a"], ["SET", "key", 1, "PX", 200]
        )
        assert reader.call("PTTL", "key") <= 200
        harness.eventually("the key expires", lambda: reader.call("GET", "key") is None)
        assert (reader.call("HGETALL", "hash"), writer.call("GET", "key")) == (["b", "2"], None)


def test_eviction_and_top_know_the_keys_that_only_a_replica_reads(tmp_path, stop_servers):
    cluster = standalone(tmp_path, "--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", 0)
    primary, holder, _ = by_role(cluster)
    with Client(primary.port) as writer, Client(holder.port) as reader:
        read_until_local(holder, reader)
        assert writer.call("MSET", "hot", 1, "cold", 1) == "OK"

        def is_counted_by_the_primary():
            read_until_local(holder, reader)
            before = (number(holder, "total_reads_via_primary"), writer.call("OBJECT", "FREQ", "hot"))
            for _ in range(20):
                reader.call("GET", "hot")
            read_until_local(holder, reader)
            were_local = number(holder, "total_reads_via_primary") == before[0]
            return were_local and harness.eventually(
                "a report", lambda: writer.call("OBJECT", "FREQ", "hot") > before[1], 2
            )

        harness.eventually("local reads count as uses", is_counted_by_the_primary)
        assert reader.call("OBJECT", "FREQ", "hot") > reader.call("OBJECT", "FREQ", "cold")

        def busiest_key():
            reader.pipeline(*[["GET", "hot"]] * 2000)
            return [entry["key"] for entry in json.loads(cluster.admin("top", "--json"))["busiest_keys"]][:1]

        harness.eventually("top shows the key", lambda: busiest_key() == ["hot"])


def test_strong_reads_after_readonly_and_on_the_replica_port_are_local_in_a_sharded_cluster(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=3, replica=True, proxy=True, settings=ON).create(3)
    primary = cluster.node_of("key")
    holder = next(node for node in cluster.nodes if node is not primary)
    with (
        Client(primary.port) as writer,
        Client(holder.port) as readonly,
        Client(holder.replica_port) as at_replica_port,
    ):
        assert readonly.call("READONLY") == "OK"
        for reader in (readonly, at_replica_port):
            read_until_local(holder, reader)
            for count in range(50):
                assert writer.call("SET", "key", count) == "OK"
                assert [reader.call("GET", "key") for _ in range(3)] == [str(count)] * 3
    assert ask(holder.port, "GET", "key").text.startswith("MOVED")


def test_the_cluster_stores_the_setting_and_turning_it_off_ends_the_leases(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=3, settings=["--local-reads", "no"]).create(3, "--standalone")
    primary, holder, other = by_role(cluster)
    assert "local-reads = no" in cluster.admin("quorum") and "local reads" not in cluster.admin("status")
    with Client(holder.port) as reader:
        assert reader.call("CONFIG", "SET", "local-reads", "yes") == "OK"
        other.stop()
        other.start()
        cluster.settled()
        assert ask(other.port, "CONFIG", "GET", "local-reads") == ["local-reads", "yes"]
        primary, holder, _ = by_role(cluster)
    with Client(holder.port) as reader:
        read_until_local(holder, reader)
        cluster.admin("config", "set", "local-reads", "no")
        assert (number(primary, "read_leases_granted"), number(holder, "read_leases_held")) == (0, 0)
