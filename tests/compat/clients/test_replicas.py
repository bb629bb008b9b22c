"""How Redisson, Lettuce, StackExchange.Redis and redis-rb find, use and count replicas."""

import hashlib
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from redis.crc import key_slot

import harness
from harness import HOST, eventually
from importing import pairs as fields
from ports import Client, Error, ask, info, multi, primary_port, tags_at

KEYS = [f"key:{number}" for number in range(200)]
READ_ONLY = Error("READONLY You can't write against a read only replica.")


@contextmanager
def deployed(count, **options):
    with harness.Cluster(proxy=True, sentinel=True, replica=True, **options).create(count) as cluster:
        await_replicas(cluster.nodes)
        yield cluster.nodes


def await_replicas(nodes):
    def is_known(node):
        flags = [line[2].removeprefix("myself,") for line in lines(node.port)]
        listed = f"slaves={len(nodes) - 1},sentinels={len(flags) - len(nodes)}"
        return flags.count("slave") == len(nodes) and listed in ask(node.sentinel_port, "INFO")

    eventually("all nodes list all replicas", lambda: all(map(is_known, nodes)))


def lines(port):
    return [line.split() for line in ask(port, "CLUSTER", "NODES").splitlines()]


@pytest.fixture(scope="module", params=[3, 5])
def nodes(request):
    with deployed(request.param) as nodes:
        harness.admin(nodes[0], "database", "unshard", "1")
        for database in (0, 1):
            with Client(nodes[0].proxy_port, database) as client:
                assert set(client.pipeline(*(["SET", key, key] for key in KEYS))) == {"OK"}
        yield nodes


def test_each_primary_has_one_replica_in_every_list(nodes):
    shards = ask(nodes[0].port, "CLUSTER", "SHARDS")
    for shard in shards:
        primary, replica = map(fields, fields(shard)["nodes"])
        port = replica["port"]
        assert (primary["role"], replica["role"], replica["health"]) == ("master", "replica", "online")
        assert port in [node.replica_port for node in nodes if node.port != primary["port"]]
        assert ask(port, "CLUSTER", "SHARDS") == shards
        [own] = [line for line in lines(port) if "myself" in line[2]]
        assert (own[0], own[2], own[3]) == (replica["id"], "myself,slave", primary["id"])
        assert [ask(port, "CLUSTER", name) for name in ("MYID", "MYSHARDID")] == [replica["id"], primary["id"]]
        assert ask(port, "CLUSTER", "REPLICAS", primary["id"]) == [" ".join(own)]
        assert ask(port, "CLUSTER", "SLAVES", replica["id"]) == Error("ERR The specified node is not a master")
        with Client(port) as client:
            _, role, text, keys, scan = client.pipeline(
                ["READONLY"], ["ROLE"], ["INFO"], ["KEYS", "*"], ["SCAN", 0, "COUNT", 1000]
            )
        assert role == ["slave", HOST, primary["port"], "connected", 0]
        assert "role:slave" in text and "master_link_status:up" in text and "master_repl_offset:0" not in text
        assert sorted(keys) == sorted(ask(primary["port"], "KEYS", "*"))
        assert set(keys) <= set(scan[1])
    assert ask(nodes[0].port, "CLUSTER", "REPLICAS", "x") == Error("ERR Unknown node x")


def test_a_scan_at_any_listed_replica_finds_all_keys_of_its_primary(nodes):
    ranges = ask(nodes[0].port, "CLUSTER", "SLOTS")
    listed = {(primary[1], replica[1]) for _, _, primary, *replicas in ranges for replica in replicas}
    assert len(listed) >= 2 * len(nodes)
    for primary, replica in listed:
        with Client(replica) as client:
            cursor, keys = client.pipeline(["READONLY"], ["SCAN", 0, "COUNT", 1000])[1]
        assert cursor == "0" and set(keys) >= set(ask(primary, "KEYS", "*"))


def test_a_cluster_client_reads_every_key_and_is_redirected_for_writes(nodes):
    with Client(nodes[0].replica_port) as client:
        client.call("READONLY")
        eventually("all have arrived", lambda: client.pipeline(*(["GET", key] for key in KEYS)) == KEYS)
        for key in KEYS[:20]:
            moved = Error(f"MOVED {key_slot(key.encode())} {HOST}:{primary_port(nodes[0], key)}")
            assert client.pipeline(["DEL", key], ["EVAL", "return 1", 1, key]) == [moved] * 2
        assert client.call("FLUSHALL") == READ_ONLY


@pytest.mark.parametrize("database", [0, 1])
def test_a_sentinel_client_reads_the_latest_writes_and_cannot_write(nodes, database):
    master = ask(nodes[0].sentinel_port, "SENTINEL", "GET-PRIMARY-ADDR-BY-NAME", "mymaster")
    records = ask(nodes[1].sentinel_port, "SENTINEL", "REPLICAS", "mymaster")
    assert len(records) == len(nodes) - 1
    for record in map(fields, records):
        assert [record[name] for name in ("flags", "master-host", "master-port")] == ["slave", *master]
        with Client(int(record["port"]), database) as client, Client(int(master[1]), database) as writer:
            assert client.call("ROLE")[:3] == ["slave", HOST, int(master[1])]
            for number in range(30):
                length = writer.call("RPUSH", f"list{number % 5}", *range(200))
                assert len(client.call("LRANGE", f"list{number % 5}", 0, -1)) == length
            assert client.call("MGET", *KEYS) == client.pipeline(*(["GET", key] for key in KEYS)) == KEYS
            assert client.call("DBSIZE") == writer.call("DBSIZE")
            assert client.call("EVAL_RO", "return redis.call('GET', KEYS[1])", 1, KEYS[0]) == KEYS[0]
            for write in (["DEL", "a"], ["BLPOP", "a", 0], ["EVAL", "return 1", 0], ["FUNCTION", "FLUSH"]):
                assert client.call(*write) == READ_ONLY
            assert client.pipeline(*multi(["DEL", "a"]))[-1].text.startswith("EXECABORT")


@pytest.mark.parametrize("database", [0, 1])
def test_the_copies_do_the_work(nodes, database):
    def hits(node):
        return int(info(node, "stats")["keyspace_hits"])

    def reads_itself(node):
        before = hits(node)
        with Client(node.replica_port, database) as client:
            assert client.pipeline(*[["GET", KEYS[0]]] * 10) == KEYS[:1] * 10
        return hits(node) == before + 10

    eventually("three nodes read their own copy", lambda: sum(map(reads_itself, nodes)) == 3)


def test_stackexchange_redis_sees_a_standalone_replica(nodes):
    with Client(nodes[0].replica_port) as client:
        assert "redis_mode:cluster" in client.call("INFO")
        client.call("CLIENT", "SETINFO", "lib-name", "SE.Redis")
        assert "redis_mode:standalone" in client.call("INFO")
        assert isinstance(client.call("CLUSTER", "NODES"), Error)


@pytest.mark.parametrize("database", [0, 1])
def test_the_proxy_port_counts_the_replicas_of_all_kinds_of_writes(nodes, database):
    with Client(nodes[0].proxy_port, database) as client:
        count, (local, _) = client.pipeline(["WAIT", 0, 0], ["WAITAOF", 0, 0, 0])
        assert count in (0, 1, 2) and local in (0, 1)
        script = ["EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "lock"]
        for writes in ([script], [["MSET", "a", 1, "b", 2, "c", 3]], multi(["INCR", "a"], ["INCR", "b"]), []):
            assert client.pipeline(*writes, ["WAIT", 2, 0])[-1] == 2
            assert client.pipeline(*writes, ["WAITAOF", 1, 2, 0])[-1] == [1, 2]
        eventually("a timeout gives the count", lambda: client.call("WAIT", 3, 100) == 2)


def test_waiting_counts_no_stopped_replica_and_ends_when_it_returns():
    with deployed(3, lease_ms=harness.SHORT_LEASE_MS) as (node, primary, stopped), Client(node.proxy_port) as client:
        write = ["INCR", tags_at(primary)[0]]
        stopped.suspend()
        for wait, reply in ((["WAIT", 2, 200], 1), (["WAITAOF", 1, 2, 200], [1, 1])):
            eventually("one replica counts", lambda w=wait, r=reply: client.pipeline(write, w)[1] == r)
        client.call(*write)
        client.send(["WAITAOF", 1, 2, 0])
        assert not client.has_input(0.2)
        stopped.child.send_signal(signal.SIGCONT)
        assert client.reply() == [1, 2]


def test_waiting_confirms_no_write_that_a_failover_may_have_lost():
    with deployed(3, lease_ms=harness.SHORT_LEASE_MS) as (node, primary, _), Client(node.proxy_port) as client:
        harness.admin(node, "quorum", "--write-quorum", 1, "--wait")
        key = tags_at(primary)[0]
        assert client.call("INCR", key) == 1
        primary.kill()
        eventually("it has failed over", lambda: primary_port(node, key) != primary.port)
        assert client.pipeline(["WAIT", 1, 0], ["WAITAOF", 1, 1, 0]) == [0, [0, 0]]
        assert client.pipeline(["INCR", key], ["WAIT", 1, 0])[1] == 1


def test_a_script_that_is_loaded_late_cannot_write(nodes):
    script = "return redis.call('SET', KEYS[1], 'late')"
    call = ["EVALSHA", hashlib.sha1(script.encode()).hexdigest(), 1, "late"]
    with Client(nodes[0].replica_port) as client:
        assert client.pipeline(*multi(["SCRIPT", "LOAD", script], call))[-1][1] == READ_ONLY


def test_a_paused_script_is_not_cached_before_it_runs(nodes):
    script = "return 'paused'"
    digest = hashlib.sha1(script.encode()).hexdigest()
    port = nodes[0].replica_port
    with Client(port) as operator, Client(port) as client:
        assert operator.call("CLIENT", "PAUSE", 60_000, "WRITE") == "OK"
        try:
            client.send(["EVAL", script, 0])
            eventually("the script waits", lambda: "blocked_clients:1" in operator.call("INFO", "clients"))
            assert operator.call("SCRIPT", "EXISTS", digest) == [0]
        finally:
            operator.call("CLIENT", "UNPAUSE")
        assert client.reply() == READ_ONLY


def test_strong_reads_keep_their_order(nodes):
    key = tags_at(nodes[1])[0]
    for node in nodes:
        with Client(node.replica_port) as client, Client(nodes[1].port) as writer:
            writer.call("INCR", key)
            for _ in range(20):
                client.send(["MGET", key, *KEYS[:3]], ["GET", key])
                writer.call("INCR", key)
                (first, *_), second = client.replies(2)
                assert int(first) <= int(second)


def assert_unfit(node):
    eventually("it is no master", lambda: ask(node.proxy_port, "ROLE")[0] == "slave")
    for port in (node.port, node.proxy_port, node.replica_port):
        eventually("its link is down", lambda port=port: "master_link_status:down" in ask(port, "INFO"))
    assert "role:unavailable" in ask(node.proxy_port, "INFO")
    for subcommand in ("GET-MASTER-ADDR-BY-NAME", "PRIMARY", "REPLICAS"):
        assert ask(node.sentinel_port, "SENTINEL", subcommand, "mymaster").text.startswith("IDONTKNOW")
    with pytest.raises(ConnectionError):
        ask(node.sentinel_port, "HELLO", 3)


def test_a_dead_node_is_flagged_and_no_unfit_node_looks_healthy():
    with deployed(3, lease_ms=harness.SHORT_LEASE_MS) as nodes:
        master_port = int(ask(nodes[0].sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1])
        dead, other, master = sorted(nodes, key=lambda node: node.proxy_port == master_port)
        tag = tags_at(dead)[0]
        for batch in range(10):
            assert ask(dead.port, "MSET", *(f"{tag}{batch}.{number // 2}" for number in range(10_000))) == "OK"
        with Client(other.sentinel_port) as events, Client(other.replica_port) as reader:
            events.call("SUBSCRIBE", "+sdown")
            dead.kill()
            assert events.reply()[2].startswith(f"slave {HOST}:{dead.replica_port} ")
            eventually("it is read", lambda: reader.call("GET", f"{tag}0.0") == f"{tag}0.0")
        await_replicas([other, master])
        eventually("it is flagged", lambda: "master,fail" in [line[2] for line in lines(other.port)])

        with ThreadPoolExecutor() as pool:
            starting = pool.submit(watch_start, dead)
            dead.start()
            starting.result()
        await_replicas(nodes)

        dead.kill()
        shutil.rmtree(dead.argv[dead.argv.index("--dir") + 1])
        assert_unfit(dead.start())
        assert ask(dead.port, "CLUSTER", "NODES").text.startswith("CLUSTERDOWN")
        other.kill()
        assert_unfit(master)


def watch_start(node):
    """Until it has its map, it must not claim all slots or deny the master's name."""
    while True:
        ranges = eventually("it listens", lambda: ask(node.port, "CLUSTER", "SLOTS"))
        assert ask(node.sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") is not None
        if not isinstance(ranges, Error):
            assert len(ranges) > 1
            return


def test_ports_are_announced_under_other_numbers():
    names = {"replica": "1001", "proxy": "1002", "sentinel": "1003"}
    settings = [word for name, port in names.items() for word in (f"--cluster-announce-{name}-port", port)]
    with deployed(3, settings=settings) as (node, *_):
        assert all(":1001@" in line[1] for line in lines(node.port) if line[2] == "slave")
        for request, port in (("REPLICAS mymaster", "1001"), ("PRIMARIES", "1002"), ("SENTINELS mymaster", "1003")):
            assert {fields(one)["port"] for one in ask(node.sentinel_port, "SENTINEL", *request.split())} == {port}


def test_a_rebalance_joins_scattered_ranges():
    with deployed(3) as (node, *_):
        harness.admin(
            node, "migrate", "--slots", ",".join(map(str, range(50, 16_384, 100))), "--to", node.address, "--wait"
        )
        assert len(ask(node.port, "CLUSTER", "SLOTS")) > 200
        harness.admin(node, "rebalance", "--wait")
        assert len(ask(node.port, "CLUSTER", "SLOTS")) <= 36


def test_a_writable_replica_port_takes_writes_only_for_its_own_slots(nodes):
    node, port = nodes[0], nodes[0].replica_port
    own, other = (tags_at(primary)[0] + "writable" for primary in nodes[:2])
    assert ask(port, "SET", own, 1) == READ_ONLY
    assert ask(node.port, "CONFIG", "SET", "replica-read-only", "no") == "OK"
    try:
        assert "slave_read_only:0" in ask(port, "INFO", "replication")
        with Client(port) as client:
            script = ["EVAL", "return redis.call('INCR', KEYS[1])", 1, own]
            replies = client.pipeline(["SET", own, 1], script, *multi(["INCR", own]), ["GET", own])
            assert replies == ["OK", 2, "OK", "QUEUED", [3], "3"]
            assert client.pipeline(["SET", other, 1], ["MSET", own, 9, other, 9], ["FLUSHALL"]) == [READ_ONLY] * 3
            moved = Error(f"MOVED {key_slot(other.encode())} {nodes[1].address}")
            assert client.pipeline(["READONLY"], ["INCR", own], ["SET", other, 1]) == ["OK", 4, moved]
        assert ask(nodes[1].proxy_port, "MGET", own, other) == ["4", None]
    finally:
        ask(node.port, "CONFIG", "SET", "replica-read-only", "yes")
        ask(node.port, "DEL", own)
