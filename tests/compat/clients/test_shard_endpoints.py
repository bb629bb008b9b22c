"""`announce-shards`: one endpoint per shard, on a lone node and in a cluster where only some nodes have the setting."""

import re
import subprocess
from contextlib import ExitStack

import pytest
import redis
from redis.cluster import RedisCluster
from redis.crc import key_slot

import harness
from load import Load, connect
from test_javascript import SCRIPTS, environment
from test_tls import Certificates

KEYS = sorted(f"key:{n}" for n in range(300))
BLOCK = 5


def free_block():
    """A port that is free together with those after it."""
    return harness.free_ports(BLOCK)[0]


def announcing(directory, shards, *settings):
    node = harness.carousel(directory, free_block(), shards=shards)
    node.argv += ["--announce-shards", "yes", *map(str, settings)]
    return node


def started(stack, node):
    stack.callback(lambda: node.child and node.kill())
    return node.start()


def create(stack, directory, nodes):
    return harness.Cluster(directory).form([started(stack, node) for node in nodes])


def call(port, *words):
    return harness.call(port, *words).decode()


def at(port, **options):
    return redis.Redis(harness.HOST, port, decode_responses=True, **options)


def slots(port, **options):
    with at(port, protocol=2, **options) as client:
        return client.execute_command("CLUSTER", "SLOTS")


def ports_in(ranges):
    return {entry[2][1] for entry in ranges}


def port_of(ranges, key):
    return next(entry[2][1] for entry in ranges if entry[0] <= key_slot(key.encode()) <= entry[1])


def keys_of(shard, count):
    return [key for key in KEYS if key_slot(key.encode()) // 16 % count == shard]


def shard_ports(node, count):
    return [node.port + 1 + shard for shard in range(count)]


def redirections(nodes):
    return [re.findall(r"errorstat_MOVED:\S+", call(node.port, "INFO", "errorstats")) for node in nodes]


@pytest.fixture(scope="module")
def lone_node(workspace):
    with ExitStack() as stack:
        yield started(stack, announcing(workspace, 3))


@pytest.fixture
def lone(lone_node):
    """Three shards, with all of KEYS."""
    with at(lone_node.port) as client:
        client.flushall()
        client.mset({key: key for key in KEYS})
    return lone_node


@pytest.fixture(scope="module")
def mixed(workspace):
    """Nodes that announce two and three shards, and one that does not announce its two."""
    with ExitStack() as stack:
        nodes = [
            announcing(workspace, 2),
            announcing(workspace, 3),
            harness.carousel(workspace, free_block(), shards=2),
        ]
        for node in nodes:
            node.argv += ["--replica-port", str(node.port + BLOCK - 1)]
        cluster = create(stack, workspace, nodes)
        cluster.ports = [*shard_ports(nodes[0], 2), *shard_ports(nodes[1], 3), nodes[2].port]

        def is_settled():
            maps = [slots(node.port) for node in nodes]
            return maps[0] == maps[1] == maps[2] and all(len(entry) == 5 for entry in maps[0])

        harness.eventually("all nodes list all replicas", is_settled)
        yield cluster


@pytest.fixture(params=["lone", "mixed"])
def deployment(request):
    """Nodes without keys, and the ports of their primary endpoints."""
    found = request.getfixturevalue(request.param)
    nodes, ports = ([found], shard_ports(found, 3)) if request.param == "lone" else (found.nodes, found.ports)
    for node in nodes:
        assert call(node.port, "FLUSHALL") == "+OK\r\n"
    return nodes, ports


def test_every_endpoint_shows_the_same_map_and_itself_in_it(deployment):
    nodes, ports = deployment
    ranges = slots(nodes[0].port)
    assert ports_in(ranges) == set(ports)
    assert [slot for first, last, *_ in ranges for slot in range(first, last + 1)] == list(range(16_384))
    ids = {entry[2][1]: entry[2][2] for entry in ranges}
    assert len(set(ids.values())) == len(ports)
    assert not {replica[2] for entry in ranges for replica in entry[3:]} & set(ids.values())
    listings = set()
    for port in ports:
        assert slots(port) == ranges
        assert ids[port] in call(port, "CLUSTER", "MYID")
        lines = call(port, "CLUSTER", "NODES")
        assert re.findall(r"(\w{40}) \S+:(\d+)@\d+ myself,master", lines) == [(ids[port], str(port))]
        listings.add((lines.replace("myself,", ""), call(port, "CLUSTER", "SHARDS")))
    [(lines, shards)] = listings
    assert lines.count(" master ") == shards.count("\r\nmaster\r\n") == len(ports)
    assert f"cluster_known_nodes:{len(ports)}\r\n" in call(ports[0], "CLUSTER", "INFO")
    assert f"cluster_known_nodes:{len(nodes)}\r\n" in call(nodes[0].port, "CLUSTER", "INFO")


def test_every_wrong_endpoint_names_the_right_one(deployment):
    nodes, ports = deployment
    ranges = slots(nodes[0].port)
    for owner in ports:
        key = next(key for key in KEYS if port_of(ranges, key) == owner)
        moved = f"-MOVED {key_slot(key.encode())} {harness.HOST}:{owner}\r\n"
        for words in (["GET", key], ["EVAL", "return 1", 1, key], ["BLPOP", key, 0.001]):
            assert [port for port in ports if call(port, *words) != moved] == [owner], words


@pytest.mark.parametrize("protocol", [pytest.param(2, marks=pytest.mark.long), 3])
def test_redis_py_needs_no_redirection_and_sees_each_key_once(deployment, protocol):
    nodes, ports = deployment
    before = redirections(nodes)
    with connect(nodes, protocol=protocol) as client:
        assert sorted(node.port for node in client.get_primaries()) == sorted(ports)
        client.mset_nonatomic({key: key for key in KEYS})
        assert client.mget_nonatomic(KEYS) == KEYS
        assert sorted(client.scan_iter(count=20)) == KEYS
        assert sorted(client.keys(target_nodes=RedisCluster.PRIMARIES)) == KEYS
        assert client.dbsize(target_nodes=RedisCluster.PRIMARIES) == len(KEYS)
        keyspaces = client.info("keyspace", target_nodes=RedisCluster.PRIMARIES).values()
        assert sum(keyspace["db0"]["keys"] for keyspace in keyspaces) == len(KEYS)
        client.flushall()
    assert redirections(nodes) == before
    assert [call(node.port, "DBSIZE") for node in nodes] == [":0\r\n"] * len(nodes)


def test_ioredis_and_node_redis_need_no_redirection_and_see_each_key_once(mixed):
    for node in mixed.nodes:
        call(node.port, "FLUSHALL")
    before = redirections(mixed.nodes)
    done = subprocess.run(
        ["node", "shard_endpoints.mjs"], cwd=SCRIPTS, env=environment(cluster=mixed), capture_output=True, timeout=120
    )
    assert (done.returncode, done.stdout) == (0, b"6 6\n"), done.stderr.decode()
    assert redirections(mixed.nodes) == before


def test_redis_benchmark_and_redis_cli_find_the_shards(deployment):
    nodes, ports = deployment
    before = redirections(nodes)
    argv = ["redis-benchmark", "--cluster", "-h", harness.HOST, "-p", nodes[0].port, "-t", "set", "-n", 600, "-c", 12]
    output = harness.run_tool(argv, seconds=120)
    assert sorted(map(int, re.findall(r"Master \d+: \w+ \S+:(\d+)", output))) == sorted(ports), output
    assert redirections(nodes) == before
    for port in (nodes[0].port, ports[0]):
        output = harness.run_tool(["redis-cli", "--cluster", "check", f"{harness.HOST}:{port}"], seconds=120)
        assert "[OK] All nodes agree" in output and "[OK] All 16384 slots covered" in output, output


def test_a_shards_port_covers_that_shard_and_the_nodes_port_covers_all(lone):
    for shard, port in enumerate(shard_ports(lone, 3)):
        own, foreign = keys_of(shard, 3), keys_of((shard + 1) % 3, 3)
        with at(port) as client:
            server = client.info("server")
            assert (server["carousel_shard"], server["tcp_port"]) == (shard, port)
            assert sorted(client.scan_iter(count=7)) == own
            assert {client.randomkey() for _ in range(20)} <= set(own)
            size, keys, (_, scanned) = client.pipeline().dbsize().keys().scan(count=1000).execute()
            assert (size, sorted(keys), sorted(scanned)) == (len(own), own, own)
            assert client.eval("return redis.call('DBSIZE')", 0) == len(own)
            # A lone node still runs a command whose keys have no common shard.
            assert client.mget(foreign[0], own[0]) == [foreign[0], own[0]]
        assert call(port, "CLUSTER", "COUNTKEYSINSLOT", key_slot(foreign[0].encode())) == ":0\r\n"
        assert call(port, "CLUSTER", "COUNTKEYSINSLOT", key_slot(own[0].encode())) != ":0\r\n"
    with at(lone.port) as client:
        assert sorted(client.scan_iter()) == sorted(client.keys()) == KEYS
        assert client.info("keyspace")["db0"]["keys"] == len(KEYS)


@pytest.mark.parametrize(
    "flush",
    [
        lambda client: client.flushall(),
        lambda client: client.pipeline().flushdb().execute(),
        lambda client: client.eval("return redis.call('FLUSHALL')", 0),
        lambda client: client.swapdb(0, 1),
    ],
    ids=["direct", "MULTI", "script", "SWAPDB"],
)
def test_a_flush_at_a_shards_port_leaves_the_other_shards(lone, flush):
    with at(lone.port + 2) as shard, at(lone.port) as node:
        flush(shard)
        assert sorted(node.keys()) == sorted(keys_of(0, 3) + keys_of(2, 3))


def test_a_flush_of_one_shard_survives_a_restart_without_a_log(tmp_path):
    with ExitStack() as stack:
        node = started(stack, announcing(tmp_path, 2, "--appendonly", "no", "--save", "3600 1"))
        with at(node.port) as client:
            client.mset(dict.fromkeys(KEYS, 1))
            client.save()
        assert call(node.port + 1, "FLUSHALL") == "+OK\r\n"
        node.kill()
        with at(node.start().port) as client:
            assert sorted(client.keys()) == keys_of(1, 2)


def test_each_keyspace_event_and_each_subscriber_is_at_one_shard(lone):
    channel = "__keyevent@0__:set"
    with ExitStack() as stack, at(lone.port) as client:
        client.config_set("notify-keyspace-events", "E$")
        stack.callback(call, lone.port, "CONFIG", "SET", "notify-keyspace-events", "")
        subscribers = [stack.enter_context(harness.Raw(port)) for port in shard_ports(lone, 3)]
        for raw in subscribers:
            raw.call("SUBSCRIBE", channel)
        assert all(call(port, "PUBSUB", "NUMSUB", channel).endswith(":1\r\n") for port in shard_ports(lone, 3))
        assert client.pubsub_numsub(channel) == [(channel, 3)]
        for _ in range(2):
            keys = [keys_of(shard, 3)[0] for shard in range(3)]
            for key in keys:
                client.set(key, 1)
            assert [raw.reply().split()[-1].decode() for raw in subscribers] == keys
        assert call(lone.port + 1, "PUBLISH", channel, "all") == ":3\r\n"
        assert all(raw.reply().endswith(b"\r\nall\r\n") for raw in subscribers)


def test_shard_channels_are_redirected_to_shard_ports(mixed):
    ranges, owner = slots(mixed.nodes[0].port), mixed.nodes[1].port + 2
    channel = next(key for key in KEYS if port_of(ranges, key) == owner)
    assert call(mixed.ports[0], "SSUBSCRIBE", channel).endswith(f":{owner}\r\n")
    with harness.Raw(owner) as subscriber, connect(mixed.nodes) as client:
        subscriber.call("SSUBSCRIBE", channel)
        assert client.spublish(channel, "hello") == 1
        assert subscriber.reply().endswith(b"\r\nhello\r\n")


def test_a_replica_port_serves_the_slots_of_announced_shards(mixed):
    ranges, key = slots(mixed.nodes[0].port), KEYS[0]
    assert call(port_of(ranges, key), "SET", key, "copied") == "+OK\r\n"
    [entry] = [entry for entry in ranges if entry[0] <= key_slot(key.encode()) <= entry[1]]
    with harness.Raw(entry[3][1]) as replica:
        replica.call("READONLY")
        harness.eventually("the replica has the value", lambda: replica.call("GET", key) == b"$6\r\ncopied\r\n")


def test_cluster_admin_counts_nodes_and_its_load_needs_no_redirection(mixed):
    addresses = sorted(node.address for node in mixed.nodes)
    by_shard_port = harness.Process("a shard", mixed.ports[1], mixed.nodes[0].directory, [])
    for node in mixed.nodes:
        call(node.port, "FLUSHALL")
    assert sorted(node["address"] for node in mixed.status(by_shard_port)["nodes"]) == addresses
    before = redirections(mixed.nodes)
    harness.admin(by_shard_port, "load", "--fill", "--keys", 500)
    assert sum(int(call(port, "DBSIZE")[1:]) for port in mixed.ports) == 500
    assert redirections(mixed.nodes) == before
    harness.admin(by_shard_port, "check")


def test_tls_clients_are_sent_to_the_shards_tls_ports(tmp_path):
    certificates = Certificates(tmp_path)
    tls = {
        "ssl": True,
        "ssl_ca_certs": certificates.ca,
        "ssl_certfile": certificates.cert,
        "ssl_keyfile": certificates.key,
    }
    tls_ports = [free_block(), free_block()]
    nodes = [announcing(tmp_path, 2, "--tls-port", port, *certificates.settings) for port in tls_ports]

    def check_redirections(ports):
        ranges = slots(tls_ports[0], **tls)
        assert ports_in(ranges) == set(ports)
        with at(ports[0], **tls) as client:
            for owner in ports[1:]:
                with pytest.raises(redis.ResponseError, match=f":{owner}$"):
                    client.get(next(key for key in KEYS if port_of(ranges, key) == owner))

    with ExitStack() as stack:
        started(stack, nodes[0])
        check_redirections([tls_ports[0] + 1, tls_ports[0] + 2])
        started(stack, nodes[1])
        # Naming a shard's port adds its node, under the node's own port.
        harness.admin(nodes[0], "create", nodes[0].address, f"{harness.HOST}:{nodes[1].port + 2}")
        for node in nodes:
            harness.eventually("all slots are served", lambda node=node: harness.is_whole(node))
        # It exits with 3 until the nodes have caught up.
        assert nodes[1].address in harness.eventually("all is well", lambda: harness.admin(nodes[0], "status"))
        check_redirections([port + shard for port in tls_ports for shard in (1, 2)])
        assert ports_in(slots(nodes[0].port)) == {port for node in nodes for port in shard_ports(node, 2)}


def test_mapped_ports_are_announced_and_ports_in_use_stop_the_start(tmp_path):
    with ExitStack() as stack:
        first = free_block()
        node = started(stack, announcing(tmp_path, 2, "--shard-port", first, "--cluster-announce-shard-port", 30_000))
        assert ports_in(slots(node.port)) == {30_000, 30_001}
        assert call(first, "GET", keys_of(1, 2)[0]).endswith(":30001\r\n")
        status, said = announcing(tmp_path, 2, "--shard-port", first + 1).refuses_to_start()
        assert status != 0 and f"port {first + 1} is in use" in said and "--shard-port" in said, said


def test_the_shard_ports_of_a_lone_node_follow_its_port(tmp_path):
    with ExitStack() as stack:
        node, port = started(stack, announcing(tmp_path, 2)), free_block()
        assert call(node.port, "CONFIG", "SET", "port", port) == "+OK\r\n"
        assert ports_in(slots(port)) == {port + 1, port + 2}
        assert "carousel_shard:1\r\n" in call(port + 2, "INFO", "server")


@pytest.mark.long
def test_writers_carry_on_through_a_move_a_failover_and_other_shard_counts(tmp_path):
    with ExitStack() as stack:
        cluster = create(stack, tmp_path, [announcing(tmp_path, 2) for _ in range(3)])
        first, second, third = cluster.nodes
        ports = {node: shard_ports(node, 2) for node in cluster.nodes}

        def await_map():
            wanted = {port for listed in ports.values() for port in listed}
            for node in cluster.nodes:
                harness.eventually(
                    f"{node.name} lists {wanted}", lambda node=node: ports_in(slots(node.port)) == wanted, 120
                )
            writers.await_progress()

        with Load([first], writers=2, keys=40) as writers:
            fourth = started(stack, announcing(tmp_path, 3))
            harness.admin(first, "add-node", fourth.address, "--rebalance", "--wait")
            cluster.nodes.append(fourth)
            ports[fourth] = shard_ports(fourth, 3)
            await_map()

            second.kill()
            writers.await_progress()
            second.argv += ["--shards", "4"]
            ports[second] = shard_ports(second.start(), 4)
            await_map()

            third.stop()
            third.argv += ["--announce-shards", "no"]
            ports[third] = [third.start().port]
            await_map()
        assert writers.violations(cluster.nodes) == []
        with connect(cluster.nodes) as client:
            assert sorted(client.scan_iter()) == sorted(key for writer in writers.writers for key in writer.keys)
        harness.admin(first, "check", "--deep")


def test_redis_cli_cannot_move_slots_of_shards_and_says_why(mixed):
    ranges = slots(mixed.nodes[0].port)
    ids = {entry[2][1]: entry[2][2] for entry in ranges}
    shard, other_shard, whole_node = ids[mixed.ports[0]], ids[mixed.ports[2]], ids[mixed.ports[-1]]
    for source, target in [(shard, other_shard), (shard, whole_node), (whole_node, shard)]:
        argv = ["redis-cli", "--cluster", "reshard", mixed.nodes[0].address, "--cluster-slots", 1, "--cluster-yes"]
        with pytest.raises(AssertionError, match=r"not to the shard endpoints.*Use cluster-admin"):
            harness.run_tool([*argv, "--cluster-from", source, "--cluster-to", target], seconds=120)
    assert "Use cluster-admin" in call(mixed.nodes[2].port, "CLUSTER", "FORGET", shard)
    assert "Use cluster-admin" in call(mixed.ports[0], "CLUSTER", "RESET")
    assert slots(mixed.nodes[0].port) == ranges
