"""`cluster-admin bridge` refuses what would lose or leak data, and says why."""

import shutil
import signal
from pathlib import Path

import pytest

import harness
import moments
from bridging import Bridge
from harness import eventually
from importing import call, following, source
from ports import Client, ask, info
from test_source_disasters import Source, empty_disk, rollback
from test_tls import Certificates

pytestmark = pytest.mark.usefixtures("remove_nodes")


@pytest.fixture
def node(tmp_path):
    node = moments.lone(tmp_path)
    call(node, "SET", "key", "first", "EX", 3600)
    return node


@pytest.fixture
def server(tmp_path):
    return source(tmp_path).start()


def takes_writes(node):
    return ask(node.port, "SET", "key", "later") == "OK"


@pytest.mark.parametrize(
    ("database", "write", "reason"),
    [
        (0, ["BF.ADD", "odd", 1], "cannot read Carousel's"),
        (0, ["JSON.SET", "odd", "$", 1], "--with json"),
        (0, ["HSETEX", "odd", "EX", 900, "FIELDS", 1, "f", 1], "cannot expire in Redis 7.0"),
        (4, ["SET", "odd", 1], "last database is 3"),
    ],
)
def test_a_value_that_does_not_fit_stops_the_bridge_or_is_counted(tmp_path, node, server, database, write, reason):
    with Bridge(tmp_path, node, "--databases", 4) as bridge:
        bridge.attach(server)
        call(node, *write, database=database)
        bridge.program.says(f'key "odd" in database {database}').says(reason)
        assert bridge.exit_code() == 1
        assert call(server, "KEYS", "*") == [b"key"]
        assert reason in bridge.refusal()
        bridge.start("--leave-out").attach(server)
        report = bridge.report("--finish", code=3)
        assert [refusal["key"] for refusal in report["left_out"]] == ["odd"]
        assert bridge.exit_code() == 3
    assert call(server, "EXISTS", "odd", database=database) == 0


def test_a_key_that_was_left_out_arrives_once_it_fits(tmp_path, node, server):
    call(node, "HSET", "hash", "a", 1, "b", 2)
    with Bridge(tmp_path, node, "--leave-out") as bridge:
        bridge.attach(server)
        call(node, "HEXPIRE", "hash", 900, "FIELDS", 1, "a")
        bridge.program.says('NOT copied: key "hash"')
        eventually("the replica has no outdated value", lambda: call(server, "EXISTS", "hash") == 0)
        call(node, "HDEL", "hash", "a")
        assert bridge.report("--finish")["keys_left_out"] == 0
    assert call(server, "HGETALL", "hash") == [b"b", b"2"]


@pytest.mark.parametrize("disaster", [rollback, empty_disk])
def test_a_source_that_has_lost_data_changes_no_follower(tmp_path, server, disaster):
    origin = Source(tmp_path, 1)
    target = source(tmp_path).start()
    steps = disaster(origin)
    next(steps)
    call(origin.node, "SET", "key", "the only copy")
    with (
        Bridge(tmp_path, origin.node) as listener,
        Bridge(tmp_path, origin.node, "--to", target.address, "--replace") as writer,
    ):
        listener.attach(server)
        next(steps, None)
        for bridge in (listener, writer):
            bridge.program.says("The followers keep their data")
            assert bridge.exit_code() == 1
            assert "The followers keep their data" in bridge.refusal()
    assert call(server, "GET", "key") == call(target, "GET", "key") == b"the only copy"


def test_to_refuses_its_source_other_keys_and_a_running_import(tmp_path, node, server):
    for port in (node.port, node.proxy_port):
        assert "is a Carousel node" in Bridge(tmp_path, node, "--to", f"{harness.HOST}:{port}").refusal("--replace")
    call(server, "SET", "other", 1, database=2)
    bridge = Bridge(tmp_path, node, "--to", server.address)
    assert "is not empty" in bridge.refusal()
    with following(moments.lone(tmp_path), server) as running:
        running.expect("in sync")
        assert "cluster-admin import" in bridge.refusal("--replace")
    assert call(server, "DBSIZE", database=2) == 1
    eventually("the import has left", lambda: info(server, "replication")["connected_slaves"] == "0")
    with bridge.start("--replace").program:
        assert call(server, "DBSIZE", database=2) == 0
        call(server, "SET", "foreign", 1)
        assert "has 1 key that the source does not have" in bridge.failure("--finish")
        call(server, "FLUSHALL")
        assert "has only 0 of 1 keys" in bridge.failure("--finish")
    assert takes_writes(node)


def test_finish_needs_every_follower(tmp_path, node, server):
    second = source(tmp_path).start()
    with Bridge(tmp_path, node) as bridge:
        assert "another bridge uses" in bridge.refusal()
        assert "is not the cluster" in moments.refusal(moments.lone(tmp_path), *bridge.command, "--finish")
        assert "no follower is connected" in bridge.failure("--finish")
        bridge.attach(server, second)
        assert all(follower["lag_seconds"] > 0 for follower in bridge.report("--status")["followers"])
        second.suspend()
        assert "behind. Nothing was changed" in bridge.failure("--finish", "--timeout", "2s")
        second.kill()
        bridge.kill()
        bridge.start().attach(server)
        assert f"{second.address} is missing" in bridge.failure("--finish")
        assert takes_writes(node)
        bridge.report("--finish", "--without", second.address)
    assert call(server, "GET", "key") == b"later" and not takes_writes(node)


def test_finish_refuses_a_replica_that_is_not_what_the_options_say(tmp_path, node, server):
    old = source(tmp_path, "redis 7").start()
    with Bridge(tmp_path, node, "--for", "redis-8", "--with", "json") as bridge:
        bridge.attach(server)
        call(old, "REPLICAOF", harness.HOST, bridge.port)
        bridge.program.says("check that it is Redis 8 or later")
        old.kill()
        call(node, "JSON.SET", "document", "$", 1)
        assert "failed to execute commands" in bridge.failure("--finish", "--without", old.address)
    assert takes_writes(node)


def test_finish_must_see_that_a_replica_has_all_keys(tmp_path, node, server):
    with Bridge(tmp_path, node) as bridge, Client(server.port) as client:
        bridge.attach(server)
        client.pipeline(["CONFIG", "SET", "replica-read-only", "no", "requirepass", "secret"], ["DEL", "key"])
        assert "CAROUSEL_TO_PASSWORD" in bridge.failure("--finish")
        assert "has only 0 of 1 keys" in bridge.failure("--finish", "--to-password", "secret")
        bridge.report("--finish", "--no-check")


@pytest.mark.parametrize("is_running", [True, False])
def test_force_ends_a_bridge_whose_source_is_down(tmp_path, node, server, is_running):
    with Bridge(tmp_path, node, "--to", server.address) as bridge:
        node.stop()
        assert "use --force" in bridge.failure("--finish")
        if not is_running:
            bridge.program.stop()
        assert "may lack writes" in bridge.report("--finish", "--force", code=3)["problem"]
        assert bridge.exit_code() == 0
    node.start()
    assert "has finished" in bridge.refusal()
    assert "may lack writes" in bridge.failure("--finish")


def test_a_running_bridge_keeps_the_keys_of_another_server_at_its_targets_address(tmp_path, node, server):
    with Client(server.port) as client:
        client.pipeline(["SET", "other", 1], ["SAVE"], ["DEL", "other"])
    with Bridge(tmp_path, node, "--to", server.address) as bridge:
        server.kill()
        server.start()
        bridge.program.says('such as "other"')
        assert bridge.exit_code() == 1
    assert "is not empty" in bridge.refusal()
    assert call(server, "KEYS", "*") == [b"other"]


@pytest.mark.long
def test_redis_gets_no_library_that_only_valkey_loads(tmp_path, node, server):
    call(node, "FUNCTION", "LOAD", "#!lua name=mine\nserver.register_function('f', function() return 1 end)")
    export = ["export", "--rdb", tmp_path / "dump.rdb", "--for"]
    assert moments.report(node, *export, "valkey-8")["libraries"] == 1
    assert moments.report(node, *export, "redis-8", code=3)["libraries"] == 0
    assert "name=mine" in Bridge(tmp_path, node).refusal()
    with Bridge(tmp_path, node, "--leave-out") as bridge:
        bridge.attach(server)
        assert bridge.report("--finish", code=3)["keys_left_out"] == 1


def test_a_finished_bridge_never_writes_again(tmp_path, node, server):
    with Bridge(tmp_path, node, "--to", server.address, "--replace") as bridge:
        assert bridge.report("--finish") == bridge.report("--finish")
        assert bridge.exit_code() == 0
    call(server, "SET", "key", "newer")
    assert "has finished" in bridge.refusal()
    assert "a switch has stopped" in Bridge(tmp_path, node, *bridge.arguments).refusal()
    harness.admin(node, "standby", "--promote")
    assert takes_writes(node)
    assert "has finished" in bridge.refusal()
    assert "takes writes again" in bridge.failure("--finish")
    assert call(server, "GET", "key") == b"newer"


def test_the_first_version_of_the_state_opens_and_a_damaged_one_is_refused(tmp_path, node):
    bridge = Bridge(tmp_path, node)
    shutil.copytree(Path(__file__).parents[2] / "fixtures/bridge-1", bridge.directory)
    assert "has finished" in bridge.refusal()
    assert bridge.report("--status", code=3)["left_out"][0]["key"] == "filter"
    (bridge.directory / "bridge.json").write_text("")
    assert "is damaged" in bridge.refusal()


def test_the_listener_has_a_password_and_tls(tmp_path, node):
    exposed = ["bridge", "--dir", tmp_path / "b", "--listen", f"0.0.0.0:{harness.free_port()}"]
    assert "CAROUSEL_LISTEN_PASSWORD" in moments.refusal(node, *exposed)
    with Bridge(tmp_path, node, "--listen-password", "secret") as bridge, Client(bridge.port) as client:
        replies = client.pipeline(["AUTH", "wrong"], ["SYNC"], ["PSYNC", "?", -1], ["INFO"])
        assert [reply.text.split()[0] for reply in replies] == ["WRONGPASS", "NOAUTH", "NOAUTH", "NOAUTH"]
        assert "role:master" in client.pipeline(["AUTH", "secret"], ["INFO"])[1]
    certificates = Certificates(tmp_path)
    tls = [*certificates.settings, "--tls-replication", "yes"]
    replica = source(tmp_path, "redis 7", *tls, "--masterauth", "secret").start()
    files = ["--listen-cert", certificates.node[0], "--listen-key", certificates.node[1]]
    with Bridge(tmp_path, node, "--listen-password", "secret", *files) as bridge:
        bridge.attach(replica)
    assert call(replica, "GET", "key") == b"first"


def test_a_replica_that_does_not_read_is_dropped_and_later_gets_a_snapshot(tmp_path, node, server):
    with Bridge(tmp_path, node, "--backlog", "8mb") as bridge:
        bridge.attach(server)
        server.suspend()
        for number in range(12):
            offset = int(info(bridge, "replication")["master_repl_offset"]) + (4 << 20)
            call(node, "SET", "key", f"{number:04}" * (1 << 20))
            eventually("it is sent", lambda o=offset: int(info(bridge, "replication")["master_repl_offset"]) > o)
            if "is dropped" in bridge.program.output():
                break
        bridge.program.says("is dropped: it is further behind than --backlog")
        server.child.send_signal(signal.SIGCONT)
        eventually("the replica has caught up", lambda: ask(server.port, "GETRANGE", "key", 0, 3) == f"{number:04}")


def test_a_replica_sees_its_link_down_while_the_source_gives_no_moment(tmp_path, node, server):
    with Bridge(tmp_path, node) as bridge:
        bridge.attach(server)
        node.stop()
        eventually("the link is down", lambda: info(server, "replication")["master_link_status"] == "down")
        assert bridge.report("--status", code=3)["state"] == "stalled"
        assert takes_writes(node.start())
        eventually("the replica goes on", lambda: ask(server.port, "GET", "key") == "later")
        assert bridge.program.output().count("gets a snapshot") == 1


def test_the_rules_of_the_manual_are_enough_for_both_users(tmp_path, node, server):
    page = (Path(__file__).parents[3] / "docs/reference/migration.md").read_text()
    rules = [line.split() for line in page.splitlines() if line.strip().startswith("ACL SETUSER bridge")]
    for one, rule in zip((node, server), rules, strict=True):
        call(one, *rule)
    call(node, "RPUSH", "list", 1)
    login = ["--user", "bridge", "--password", "secret"]
    with Bridge(tmp_path, node, *login, "--to", f"redis://bridge:secret@{server.address}") as bridge:
        call(node, "RPUSH", "list", 2)
        bridge.report("--finish", *login)
    assert call(server, "LLEN", "list") == 2 and call(server, "ACL", "LOG") == []
