"""`redis-cli --cluster` and the slot commands of Valkey manage a cluster, and lose no key and no copy."""

import contextlib
import json
import subprocess
import time
from pathlib import Path

import pytest
import redis
from redis.crc import key_slot

import harness
from load import Load, connect

REDIS_7 = "redis-cli"
REDIS_8 = Path(harness.REDIS_8).with_name("redis-cli")
VALKEY = Path(harness.VALKEY).with_name("valkey-cli")
TOOLS = {"redis 7": REDIS_7, "redis 8": REDIS_8, "valkey": VALKEY}
SLOTS = 16_384
#: The tools take the lowest slots of a node first, so these have a key each.
LOW_KEYS = list(
    {key_slot(key.encode()): key for key in map("low:{}".format, range(60_000)) if key_slot(key.encode()) < 40}.values()
)
KEYS = LOW_KEYS + [f"key:{n}" for n in range(1_000)]
#: Of slot 0.
BIG_KEY = "{06S}big"
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"


def each_tool(*default):
    """All tools; those that are not named run with the long tests."""
    cases = [
        pytest.param(tool, id=name, marks=[] if tool in default else pytest.mark.long) for name, tool in TOOLS.items()
    ]
    return pytest.mark.parametrize("tool", cases)


def manage(tool, *arguments):
    output = harness.run_tool([tool, "--cluster", *arguments, "--cluster-yes"], seconds=1_800)
    assert "[ERR]" not in output and "failed" not in output, output
    return output


def refusal(tool, *arguments):
    argv = [str(word) for word in (tool, "--cluster", *arguments, "--cluster-yes")]
    done = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
    assert done.returncode != 0, done.stdout
    return done.stdout


def ask(node, *request):
    """The reply as lists and text, or the error's text."""
    with redis.Redis(harness.HOST, node.port, decode_responses=True, protocol=2, socket_timeout=120) as client:
        client.response_callbacks.clear()
        try:
            return client.execute_command(*request)
        except redis.ResponseError as error:
            return str(error)


def id_of(node):
    return ask(node, "CLUSTER", "MYID")


def primaries(node):
    """The port of each slot's primary."""
    return [primary[1] for first, last, primary in ask(node, "CLUSTER", "SLOTS") for _ in range(first, last + 1)]


def await_primaries(nodes, expected):
    """A node that was not asked may learn of a move after the reply."""
    harness.eventually("all nodes show the move", lambda: all(primaries(node) == expected for node in nodes))


def copies(node):
    """The number of copies on each member, by address."""
    return {
        member["address"]: member["slots"] for member in json.loads(harness.admin(node, "status", "--json"))["nodes"]
    }


def fill(nodes):
    with connect(nodes) as client, client.pipeline() as pipe:
        for key in KEYS:
            pipe.set(key, key.upper(), ex=100_000)
        assert all(pipe.execute())


def assert_intact(nodes, deep=False):
    with connect(nodes) as client, client.pipeline() as pipe:
        for key in KEYS:
            pipe.get(key).ttl(key)
        replies = pipe.execute()
    assert replies[0::2] == [key.upper() for key in KEYS] and min(replies[1::2]) > 90_000
    held = copies(nodes[0])
    assert set(held) == {node.address for node in nodes} and sum(held.values()) == 3 * SLOTS
    assert "All 16384 slots covered" in manage(REDIS_7, "check", nodes[0].address)
    if deep:
        assert json.loads(harness.admin(nodes[0], "check", "--deep", "--json"))["deep"]["slots_identical"] == SLOTS


def reshard(tool, source, target, count, *options):
    ends = ["--cluster-from", id_of(source), "--cluster-to", id_of(target)]
    return manage(tool, "reshard", source.address, *ends, "--cluster-slots", count, *options)


def migrations(node):
    return [dict(zip(entry[0::2], entry[1::2], strict=True)) for entry in ask(node, "CLUSTER", "GETSLOTMIGRATIONS")]


def outcome(node):
    """The latest migration from the node, once it has ended."""
    return harness.eventually(
        "the migration ends", lambda: next((m for m in migrations(node)[:1] if m["state"] != "replicating"), None)
    )


@contextlib.contextmanager
def starter():
    """A function that starts lone nodes."""
    with harness.Workspace() as path:
        yield lambda count, **options: [
            harness.carousel(path, port, **options).start() for port in harness.free_ports(count)
        ]


@pytest.fixture
def start():
    with starter() as start:
        yield start


@pytest.fixture(scope="module")
def formed():
    """Three nodes with keys and a function. The tests leave the slots where `create` has put them."""
    with starter() as start:
        nodes = start(3, shards=2)
        manage(REDIS_7, "create", *(node.address for node in nodes))
        fill(nodes)
        assert ask(nodes[0], "FUNCTION", "LOAD", LIBRARY) == "lib"
        yield nodes


@pytest.fixture
def newcomer(formed, start):
    """A fourth member without copies. It gives back its slots and is removed afterwards."""
    (node,) = start(1)
    manage(REDIS_7, "add-node", node.address, formed[0].address)
    yield node
    if node.address in copies(formed[0]):
        if count := primaries(node).count(node.port):
            reshard(REDIS_7, node, formed[0], count)
        manage(REDIS_7, "del-node", formed[0].address, id_of(node))
    assert_intact(formed)


@contextlib.contextmanager
def slow_slot(node):
    """Slot 0 gets a value that takes minutes to copy until the block ends."""
    assert ask(node, "RPUSH", BIG_KEY, *(f"{n:01000}" for n in range(300))) == 300
    ask(node, "CAROUSEL", "BANDWIDTH", 1_024)
    try:
        yield
    finally:
        ask(node, "CAROUSEL", "BANDWIDTH", 0)
    with connect([node]) as client:
        harness.eventually("the slot is served", lambda: client.llen(BIG_KEY) == 300)
        client.delete(BIG_KEY)


def thirds(nodes):
    return [node.port for node, count in zip(nodes, (5_461, 5_462, 5_461), strict=True) for _ in range(count)]


def test_create_gives_each_node_its_range_and_each_slot_three_copies(formed):
    assert [primaries(node) for node in formed] == [thirds(formed)] * 3
    assert_intact(formed)


@each_tool(REDIS_8)
def test_a_node_is_added_gets_slots_and_is_removed(formed, start, tool):
    first, (new,) = formed[0], start(1)
    manage(tool, "add-node", new.address, first.address)
    assert ask(new, "FCALL", "one", 0) == 1
    reshard(tool, first, new, 10)
    expected = [new.port] * 10 + thirds(formed)[10:]
    assert [primaries(node) for node in [*formed, new]] == [expected] * 4
    assert ask(new, "DBSIZE") == sum(key_slot(key.encode()) < 10 for key in KEYS)
    assert "leads slots" in ask(first, "CLUSTER", "FORGET", id_of(new))
    assert "cluster-admin remove-node" in ask(new, "CLUSTER", "RESET")

    # The weights are the shares of `create`, and nothing for the new node.
    weights = [f"{id_of(node)}={weight}" for node, weight in zip([*formed, new], (5_461, 5_462, 5_461, 0), strict=True)]
    manage(tool, "rebalance", first.address, "--cluster-weight", *weights)
    assert primaries(first) == thirds(formed)
    manage(tool, "del-node", first.address, id_of(new))
    assert_intact(formed)
    assert "empty data directory" in ask(new, "CLUSTER", "MEET", harness.HOST, first.port)


def test_del_node_moves_the_replicas_of_the_node_and_no_primary(formed, newcomer):
    first, second, _ = formed
    reshard(REDIS_7, first, newcomer, 5)
    # The second node has a copy already, so the newcomer keeps its own.
    reshard(REDIS_7, newcomer, second, 5)
    assert copies(first)[newcomer.address] == 5
    before = primaries(first)
    manage(REDIS_7, "del-node", first.address, id_of(newcomer))
    assert primaries(first) == before
    assert_intact(formed)
    reshard(REDIS_7, second, first, 5)


@each_tool(REDIS_7)
def test_fix_completes_an_interrupted_reshard_and_closes_a_slot_that_was_only_opened(formed, newcomer, tool):
    first = formed[0]
    assert ask(newcomer, "CLUSTER", "SETSLOT", 7, "IMPORTING", id_of(first)) == "OK"
    assert "slots are open: 7" in refusal(tool, "check", first.address)
    manage(tool, "fix", first.address)
    assert primaries(first) == thirds(formed)

    with slow_slot(first):
        argv = [
            tool,
            "--cluster",
            "reshard",
            first.address,
            "--cluster-from",
            id_of(first),
            "--cluster-to",
            id_of(newcomer),
        ]
        with subprocess.Popen(
            [*argv, "--cluster-slots", "5", "--cluster-yes"], stdout=subprocess.DEVNULL
        ) as interrupted:
            try:
                harness.eventually("slot 0 is open", lambda: "[0->-" in ask(first, "CLUSTER", "NODES"))
            finally:
                interrupted.kill()
        assert "slots are open: 0" in refusal(tool, "check", first.address)
        fix = subprocess.Popen([tool, "--cluster", "fix", first.address], stdout=subprocess.PIPE, text=True)
        harness.eventually(
            "fix waits for the move", lambda: ask(first, "CLIENT", "LIST").count("cmd=cluster|setslot") == 2
        )
    assert "Case 1: Moving slot 0" in fix.communicate(timeout=120)[0] and fix.returncode == 0
    assert primaries(first) == [newcomer.port, *thirds(formed)[1:]]
    assert_intact([*formed, newcomer])


def test_migrations_are_listed_cancelled_and_fail_without_memory(formed, newcomer):
    first, second, _ = formed
    migrate = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"]
    assert "not served by this node" in ask(second, *migrate, 0, 0, "NODE", id_of(newcomer))
    assert "Unknown node" in ask(first, *migrate, 1, 1, "NODE", id_of(newcomer), "SLOTSRANGE", 2, 2, "NODE", "nobody")
    with slow_slot(first):
        assert ask(first, *migrate, 0, 0, "NODE", id_of(newcomer)) == "OK"
        assert "already migrating slot 0" in ask(first, *migrate, 0, 1, "NODE", id_of(second))
        assert ask(first, "CLUSTER", "CANCELSLOTMIGRATIONS") == "OK"
        assert outcome(first)["state"] == "cancelled"
    assert ask(first, "CLUSTER", "CANCELSLOTMIGRATIONS") == "No migrations ongoing"

    reshard(REDIS_7, first, newcomer, 1)
    assert ask(newcomer, "CONFIG", "SET", "maxmemory", 1) == "OK"
    harness.eventually("the limit applies", lambda: "maxmemory" in str(ask(newcomer, "SET", BIG_KEY, "v", "XX")))
    assert "maxmemory" in ask(first, "CLUSTER", "SETSLOT", 1, "MIGRATING", id_of(newcomer))
    assert ask(newcomer, "CONFIG", "SET", "maxmemory", 0) == "OK"
    assert primaries(first)[1:] == thirds(formed)[1:]

    assert "via atomic slot migration" in reshard(VALKEY, first, newcomer, 19, "--cluster-use-atomic-slot-migration")
    done = outcome(first)
    assert (done["state"], done["slot_ranges"], done["target_node"]) == ("success", "1-19", id_of(newcomer))
    await_primaries([*formed, newcomer], [newcomer.port] * 20 + thirds(formed)[20:])
    assert_intact([*formed, newcomer])
    assert ask(newcomer, *migrate, 0, 9, 10, 19, "NODE", id_of(first)) == "OK"
    assert outcome(newcomer)["state"] == "success"
    await_primaries([*formed, newcomer], thirds(formed))


def test_setslot_node_alone_moves_a_slot_whichever_node_gets_it(formed):
    first, second, third = formed
    for asked, owner in ((third, second), (first, first)):
        assert ask(asked, "CLUSTER", "SETSLOT", 3, "NODE", id_of(owner)) == "OK"
        assert primaries(asked)[3] == owner.port
        await_primaries(formed, primaries(asked))


def test_slot_stats_count_the_keys_of_the_slots_that_a_node_leads(formed):
    counts = [0] * SLOTS
    for key in KEYS:
        counts[key_slot(key.encode())] += 1
    led = [[slot, ["key-count", counts[slot]]] for slot in range(5_461)]
    stats = ["CLUSTER", "SLOT-STATS"]
    assert ask(formed[0], *stats, "SLOTSRANGE", 5, 6_000) == led[5:]
    assert ask(formed[0], *stats, "ORDERBY", "KEY-COUNT") == sorted(led, key=lambda row: -row[1][1])[:16]
    assert (
        ask(formed[0], *stats, "ORDERBY", "KEY-COUNT", "LIMIT", 3, "ASC") == sorted(led, key=lambda row: row[1][1])[:3]
    )
    with harness.Raw(formed[0].port) as raw:
        raw.call("HELLO", 3)
        assert (
            raw.call(*stats, "SLOTSRANGE", 0, 0) == b"*1\r\n*2\r\n:0\r\n%%1\r\n$9\r\nkey-count\r\n:%d\r\n" % counts[0]
        )


@pytest.mark.parametrize("name", TOOLS)
def test_import_moves_the_keys_of_a_standalone_server(formed, workspace, name):
    program = {"redis 7": "redis-server", "redis 8": harness.REDIS_8, "valkey": harness.VALKEY}[name]
    with harness.reference(workspace, program).start() as source:
        ask(source, "SET", "imported:string", "v", "EX", 1_000)
        ask(source, "HSET", "imported:hash", "f", "v")
        ask(source, "ZADD", "imported:zset", 1.5, "m")
        manage(TOOLS[name], "import", formed[0].address, "--cluster-from", source.address)
        assert ask(source, "DBSIZE") == 0
    with connect(formed) as client:
        assert client.get("imported:string") == "v" and 900 < client.ttl("imported:string") <= 1_000
        assert (client.hgetall("imported:hash"), client.zscore("imported:zset", "m")) == ({"f": "v"}, 1.5)
        assert client.delete("imported:string", "imported:hash", "imported:zset") == 3


def test_nodes_with_keys_or_of_another_cluster_are_refused(formed, start):
    holder, other, member = start(3)
    # The tools look only at database 0.
    with harness.Raw(holder.port) as raw:
        assert [raw.call("SELECT", 1), raw.call("SET", "k", "v")] == [b"+OK\r\n"] * 2
        harness.admin(member, "create", member.address)
        assert "holds keys" in refusal(REDIS_7, "add-node", holder.address, formed[0].address)
        assert "is a member of cluster" in refusal(REDIS_7, "add-node", member.address, formed[0].address)
        assert "is not empty" in refusal(REDIS_7, "create", other.address, holder.address, formed[0].address)
        assert "holds keys" in refusal(REDIS_7, "create", other.address, holder.address, member.address)
        assert "assigned already" in refusal(REDIS_7, "create", member.address, other.address, holder.address)
        assert "assigned already" in refusal(REDIS_7, "add-node", other.address, formed[0].address)
        assert raw.call("GET", "k") == b"$1\r\nv\r\n"
    assert [ask(node, "CLUSTER", "NODES").count("\n") for node in (holder, other, member, formed[0])] == [1, 1, 1, 3]


def test_subcommands_without_a_meaning_name_the_command_to_use(formed):
    for request, command in [
        (["FAILOVER"], "failover"),
        (["COUNT-FAILURE-REPORTS", id_of(formed[0])], "status"),
        (["MIGRATION", "STATUS", "ALL"], "migrate"),
        (["ADDSLOTS", 9_000], "migrate"),
        (["DELSLOTS", 0], "migrate"),
        (["FLUSHSLOTS"], "migrate"),
        (["RESET", "HARD"], "remove-node"),
    ]:
        assert f"'cluster-admin {command}" in ask(formed[0], "CLUSTER", *request), request


@each_tool()
def test_create_with_replicas_and_add_node_as_a_replica(start, tool):
    *nodes, late = start(7)
    manage(tool, "create", *(node.address for node in nodes), "--cluster-replicas", 1)
    assert primaries(nodes[0]) == thirds(nodes[:3])
    assert sorted(copies(nodes[0])[node.address] for node in nodes[3:]) == [5_461, 5_461, 5_462]
    fill(nodes)
    manage(tool, "add-node", late.address, nodes[0].address, "--cluster-slave", "--cluster-master-id", id_of(nodes[1]))
    assert copies(late)[late.address] == 5_462
    assert_intact([*nodes, late], deep=True)


@pytest.mark.long
def test_a_script_forms_a_cluster_with_ranges_of_its_choice(start):
    nodes = start(3)
    for node, ranges in zip(nodes, ([10_000, 16_383], [0, 99, 200, 9_999], [100, 199]), strict=True):
        assert ask(node, "CLUSTER", "ADDSLOTSRANGE", *ranges) == "OK"
    for node in nodes[1:]:
        assert ask(nodes[0], "CLUSTER", "MEET", harness.HOST, node.port) == "OK"
    first, second, third = (node.port for node in nodes)
    assert primaries(nodes[2]) == [second] * 100 + [third] * 100 + [second] * 9_800 + [first] * 6_384
    assert sum(copies(nodes[0]).values()) == 3 * SLOTS


@pytest.mark.long
def test_a_thousand_slots_move_under_load_and_stay_after_a_restart(start):
    *nodes, new = start(4)
    manage(REDIS_8, "create", *(node.address for node in nodes))
    fill(nodes)
    with Load(nodes, writers=1) as load:
        manage(REDIS_8, "add-node", new.address, nodes[0].address)
        began = time.monotonic()
        reshard(REDIS_8, nodes[0], new, 1_000)
        print(f"1,000 slots in {time.monotonic() - began:.1f} s")
        load.await_progress()
    nodes.append(new)
    assert load.errors() == [] and load.violations(nodes) == []
    expected = [new.port] * 1_000 + thirds(nodes[:3])[1_000:]
    new.kill()
    harness.eventually("its slots fail over", lambda: new.port not in primaries(nodes[0]))
    new.start()
    harness.eventually(
        "its slots return", lambda: all(primaries(node) == expected and harness.is_whole(node) for node in nodes), 120
    )
    assert_intact(nodes, deep=True)


@pytest.mark.long
def test_del_node_refuses_to_leave_slots_with_fewer_copies(cluster):
    first, second, _ = cluster.nodes
    led = [(low, high) for low, high, primary in ask(first, "CLUSTER", "SLOTS") if primary[1] == first.port]
    assert ask(first, "CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", *sum(led, ()), "NODE", id_of(second)) == "OK"
    assert outcome(first)["state"] == "success"
    assert "fewer copies" in refusal(REDIS_7, "del-node", second.address, id_of(first))
    assert list(copies(second).values()) == [SLOTS] * 3
