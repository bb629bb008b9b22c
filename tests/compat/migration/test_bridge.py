"""Real Redis and Valkey servers follow a cluster through `cluster-admin bridge`, and end with exactly its data."""

import re
import shlex
from contextlib import ExitStack
from pathlib import Path

import pytest

import harness
import moments
from bridging import Bridge, Load, assert_no_errors, await_agreement, whole
from harness import eventually
from importing import LIBRARY, Running, call, fill, source, source_cluster
from ports import Client, ask, info

PAGE = (Path(__file__).parents[3] / "docs/start/moving-from-redis.md").read_text()
ROUNDS = harness.size(100, 1500)
pytestmark = pytest.mark.usefixtures("remove_nodes")


def disturb(cluster, load, bridges):
    """A restart copies all keys again, which would hide earlier faults. So it comes first."""
    for bridge in bridges:
        bridge.kill()
        load.go_on(10)
        bridge.start()
    load.go_on(ROUNDS)
    cluster.nodes[1].kill()
    load.go_on(30)
    cluster.nodes[1].start()
    cluster.settled(balanced=True)
    cluster.admin("set-weight", cluster.nodes[2].address, 150, "--wait")
    load.go_on(ROUNDS)


def three_nodes(directory):
    return harness.Cluster(directory, proxy=True, lease_ms=harness.SHORT_LEASE_MS).create(3)


@pytest.mark.long
def test_redis_and_valkey_follow_through_a_restart_a_kill_and_a_rebalance(tmp_path):
    cluster = three_nodes(tmp_path)
    cluster.admin("database", "unshard", 1)
    node = cluster.nodes[0]
    replicas = [source(tmp_path, program).start() for program in ("redis 8", "valkey")]
    with ExitStack() as stack, Load(node, databases=(0, 1)) as load:
        bridges = [stack.enter_context(Bridge(tmp_path, node, "--for", name)) for name in ("redis-8", "valkey-9")]
        for bridge, replica in zip(bridges, replicas, strict=True):
            bridge.attach(replica)
        disturb(cluster, load, bridges)
        for bridge in bridges:
            assert bridge.report("--finish")["state"] == "finished"
            assert bridge.exit_code() == 0
    assert_no_errors(*replicas)
    for replica in replicas:
        call(replica, "REPLICAOF", "NO", "ONE")
    await_agreement(node, *([replica] for replica in replicas))


@pytest.mark.long
def test_a_redis_cluster_follows_through_a_restart_a_kill_and_a_rebalance(tmp_path):
    cluster = three_nodes(tmp_path)
    node = cluster.nodes[0]
    targets = source_cluster(tmp_path, "redis 8")
    with Load(node) as load, Bridge(tmp_path, node, "--to", targets[0].address) as bridge:
        cluster.admin("database", "unshard", 0)
        disturb(cluster, load, [bridge])
        call(whole(node), "FUNCTION", "LOAD", LIBRARY.format("late"))
        bridge.report("--finish")
    assert_no_errors(*targets)
    await_agreement(node, targets)
    assert [call(target, "FCALL", "late", 0) for target in targets] == [b"late"] * 3


def test_a_target_stays_exact_through_lost_connections_and_its_own_restart(tmp_path):
    node = moments.lone(tmp_path)
    target = source(tmp_path, "valkey", "--rename-command", "REPLICAOF", "").start()
    with Load(node, databases=(0, 5)) as load, Bridge(tmp_path, node, "--to", target.address) as bridge:
        target.kill()
        target.start()
        bridge.program.says("all keys are copied again")
        for _ in range(2):
            call(target, "CLIENT", "KILL", "TYPE", "normal")
            load.go_on(ROUNDS)
        bridge.report("--finish")
    await_agreement(node, [target])


def test_the_default_flavour_serves_every_server_also_after_flushes_and_swaps(tmp_path):
    node = moments.lone(tmp_path)
    replicas = [source(tmp_path, program).start() for program in ("redis 7", "redis 8", "valkey")]
    call(node, "FUNCTION", "LOAD", LIBRARY.format("early"))
    with Load(node, databases=(0, 1, 2), has_field_expiry=False) as load, Bridge(tmp_path, node) as bridge:
        bridge.attach(*replicas)
        assert ask(replicas[0].port, "FUNCTION", "LIST")[0][1] == "early"
        call(node, "FUNCTION", "FLUSH")
        call(node, "SWAPDB", 0, 1)
        call(node, "FLUSHDB", database=2)
        # A big value that changes its slot is copied under a temporary name.
        call(node, "SADD", "big", *range(20_000))
        call(node, "RENAME", "big", "bigger")
        load.go_on(ROUNDS)
        ask(replicas[0].port, "CLIENT", "KILL", "TYPE", "master")
        bridge.program.says(f"{replicas[0].address} continues from the backlog")
        load.go_on(ROUNDS)
        bridge.report("--finish")
    assert_no_errors(*replicas)
    await_agreement(node, *([replica] for replica in replicas))
    assert call(replicas[0], "FUNCTION", "LIST") == []


def test_a_replica_always_shows_one_moment_also_when_a_database_changes_its_mode(tmp_path):
    cluster = harness.Cluster(tmp_path, proxy=True).create(3)
    replica = source(tmp_path).start()
    with moments.Load(cluster.nodes) as load, Bridge(tmp_path, cluster.nodes[0]) as bridge:
        bridge.attach(replica)

        def has_number(number):
            *balances, a, b = map(int, call(replica, "MGET", *moments.ACCOUNTS, "a", "b"))
            if sum(balances) != moments.BALANCE * len(balances) or a < b:
                pytest.fail(f"the cluster never had {balances}, {a} and {b}")
            return a > number

        for mode in ("unshard", "shard"):
            cluster.admin("database", mode, 0)
            number = len(load.sent)
            eventually("the replica has later writes", lambda number=number: has_number(number))
        bridge.report("--finish")
    await_agreement(cluster.nodes[0], [replica])


def test_locks_and_ephemeral_keys_stay_behind(tmp_path):
    node = moments.lone(tmp_path)
    replica = source(tmp_path).start()
    session = call(node, "CO.OPEN", "{a}", 600_000)
    call(node, "CO.LOCK", "{a}early", session, 1)
    with Bridge(tmp_path, node) as bridge:
        bridge.attach(replica)
        call(node, "CO.LOCK", "{a}late", session, 2)
        call(node, "CO.PUT", "{a}instance", "VALUE", "up", "SESSION", session)
        call(node, "CO.PUT", "{a}config", "VALUE", "v1")
        bridge.report("--finish")
    assert call(replica, "KEYS", "*") == [b"{a}config"]


def test_documents_and_indexes_are_sent_to_a_server_with_those_modules(tmp_path):
    """No such server is at hand, so this reads the stream."""
    node = moments.lone(tmp_path)
    create = ["FT.CREATE", "i", "ON", "JSON", "SCHEMA", "$.n", "AS", "n", "NUMERIC"]
    call(node, *create)
    call(node, "JSON.SET", "document", "$", '{"n":1}')
    with Bridge(tmp_path, node, "--with", "json,search") as bridge, harness.Raw(bridge.port) as raw:
        raw.socket.sendall(harness.encode(["SYNC"]))
        length = next(line for line in raw.file if line.strip())
        assert b'{"n":1}' in raw.file.read(int(length[1:]))
        assert [raw.reply(), raw.reply()] == [harness.encode(["SELECT", 0]), harness.encode(create)]
        call(node, "JSON.NUMINCRBY", "document", "$.n", 1)
        restore = harness.encode(["RESTORE", "document", 0, call(node, "DUMP", "document"), "REPLACE", "ABSTTL"])
        call(node, "FT.DROPINDEX", "i")
        awaited = {restore, harness.encode(["FT.DROPINDEX", "i"])}
        eventually("both changes arrive", lambda: awaited.discard(raw.reply()) or not awaited)


@pytest.mark.parametrize(
    ("program", "flavour"), [("redis 7", "redis-7.0"), ("redis 8", "redis-7.4"), ("valkey", "valkey-9")]
)
def test_each_server_loads_its_export_and_the_dump_of_its_own_client(tmp_path, program, flavour):
    node = moments.lone(tmp_path)
    with Load(node, databases=(0, 3), has_field_expiry=program != "redis 7") as load:
        load.go_on(40)
    exported, dumped = source(tmp_path, program), source(tmp_path, program)
    harness.admin(node, "export", "--rdb", exported.directory / "dump.rdb", "--for", flavour)
    with Bridge(tmp_path, node, "--for", flavour) as bridge:
        cli = dumped.argv[0].removesuffix("server") + "cli"
        harness.run_tool([cli, "-h", harness.HOST, "-p", bridge.port, "--rdb", dumped.directory / "dump.rdb"])
        assert bridge.report("--status", code=3)["followers"] == []
    await_agreement(node, [exported.start()], [dumped.start()])


def test_an_export_names_the_keys_that_its_server_cannot_hold(tmp_path):
    node = moments.lone(tmp_path)
    with Client(node.port) as client:
        client.pipeline(["SET", "s", 1], ["HSETEX", "h", "EX", 900, "FIELDS", 1, "f", 1], ["JSON.SET", "j", "$", 1])
    server = source(tmp_path, "valkey")
    export = ["export", "--rdb", server.directory / "dump.rdb"]
    assert "--for valkey-9" in harness.admin(node, *export)
    assert moments.report(node, *export, "--for", "valkey-9", "--with", "json")["keys"] == 3
    report = moments.report(node, *export, "--for", "valkey-8", code=3)
    assert sorted(refusal["key"] for refusal in report["left_out"]) == ["h", "j"]
    assert call(server.start(), "KEYS", "*") == [b"s"]


def test_the_steps_of_the_manual_lead_there_and_back(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    node = harness.Cluster(tmp_path, proxy=True).create(3, "--standalone").nodes[0]
    origin = source(tmp_path).start()
    port = harness.free_port()
    names = {
        "carousel-1:6379": node.address,
        "redis-1:6379": origin.address,
        "bridge-1": harness.HOST,
        "6400": str(port),
    }
    names |= {"$ cluster-admin": f"$ {harness.BIN_DIR}/cluster-admin", "$ export": "$"}

    def steps(heading):
        """Each command of a section, with the start of its last line of output."""
        text = PAGE.split(f"## {heading}\n")[1].split("\n## ")[0]
        text = re.sub("|".join(map(re.escape, names)), lambda found: names[found[0]], text)
        for step in "".join(re.findall(r"```console\n(.*?)```", text, re.DOTALL)).split("$ ")[1:]:
            command, *output = step.strip().splitlines()
            yield shlex.split(command), re.split(r"\d\.\d s|\d+,\d+ keys", output[-1].strip())[0] if output else ""

    def run(argv, output):
        assert output in harness.run_tool(argv)

    fill(origin, 2000)
    (follow, in_sync), pause, verify = steps("Move a running server")
    with Running([*follow, "--json"]) as running:
        running.expect(in_sync)
        run(*pause)
        running.await_safe()
        running.finish()
    run(*verify)

    ([variable], _), (listen, ready), *attach, status = steps("Keep a way back")
    monkeypatch.setenv(*variable.split("="))
    with Load(node) as load, Running(listen) as running:
        running.expect(ready)
        for step in attach:
            run(*step)
        running.expect("follows the cluster")
        load.go_on(20)
        run(*status)
        for step in steps("Go back"):
            run(*step)
        assert running.wait() == 0
    await_agreement(node, [origin])
    assert info(origin, "replication")["role"] == "master" and ask(origin.port, "SET", "back", 1) == "OK"
