"""With `server-scope cluster`, monitoring covers all nodes."""

import json
import signal

import pytest

import harness
from harness import eventually
from ports import Client, Error, ask, command_stats, info, multi

SCOPED = ["--standalone"]
AS_NODE = ["CLIENT", "FORWARD", "CLUSTER"]


@pytest.fixture(scope="module")
def trio():
    with harness.Cluster(shards=2) as cluster:
        yield cluster.create(3, *SCOPED)


@pytest.fixture
def cluster():
    with harness.Cluster(shards=1) as cluster:
        yield cluster


def after(first, node, *request):
    with Client(node.port) as client:
        assert client.call(*first) == "OK"
        return client.call(*request)


def test_a_standalone_cluster_covers_all_nodes_until_its_scope_is_switched(cluster):
    nodes = cluster.create(3, "--standalone").nodes

    def is_suggested():
        notes = json.loads(harness.try_admin(nodes[0], "doctor", "--json").stdout)["notes"]
        return any("server-scope cluster" in note for note in notes)

    for node in nodes:
        ask(node.port, "ECHO", "counted")
    eventually("all counts", lambda: command_stats(nodes[0])["echo"]["calls"] == 3)
    assert not is_suggested()
    cluster.admin("config", "set", "server-scope", "node")
    assert command_stats(nodes[0])["echo"]["calls"] == 1
    assert is_suggested()


def test_a_cluster_takes_the_scope_from_its_nodes_settings(cluster):
    cluster.form([cluster.new_node(settings=["--server-scope", "cluster"]), cluster.new_node()])
    assert [ask(node.port, "CONFIG", "GET", "server-scope")[1] for node in cluster.nodes] == ["cluster"] * 2


def test_counters_do_not_fall_when_a_node_hangs_or_restarts(cluster):
    nodes = first, _, last = cluster.create(3, *SCOPED).nodes

    def echoes(node):
        return command_stats(node).get("echo", {}).get("calls")

    for node in nodes:
        ask(node.port, "ECHO", "counted")
    eventually("all counts", lambda: [echoes(node) for node in nodes] == [3] * 3)
    last.suspend()
    assert echoes(first) == 3
    last.child.send_signal(signal.SIGCONT)
    last.kill()
    assert echoes(first) == 3
    last.start()
    ask(last.port, "ECHO", "counted")
    assert eventually("counters", lambda: echoes(last)) == 4
    eventually("the new count", lambda: echoes(first) == 4)
    assert ask(first.port, "CONFIG", "RESETSTAT") == "OK"
    eventually("the reset", lambda: not any(map(echoes, nodes)))


def test_info_counts_everything_once_and_keeps_its_fields(trio):
    first, second, last = trio.nodes
    with Client(second.port) as worker:
        worker.send(["BLPOP", "jobs", 0])
        for node in trio.nodes:
            assert ask(node.port, "GET", "missing") is None
        assert ask(last.port, "SET", "brief", 1, "PX", 50) == "OK"
        expected = {"blocked_clients": "1", "keyspace_misses": "3", "expired_keys": "1"}.items()
        eventually("the sums", lambda: all(expected <= info(node, "all").items() for node in trio.nodes))
        assert "blocked_clients:0" in after(AS_NODE, first, "INFO")
    request = ["INFO", "server", "clients", "memory", "persistence", "stats", "cpu"]
    texts = after(AS_NODE, first, *request), ask(first.port, *request)
    own, merged = ([line.split(":")[0] for line in text.split("\r\n")] for text in texts)
    assert own == merged


def plain_info(client):
    return dict(line.split(":", 1) for line in client.call("INFO").splitlines() if ":" in line)


def test_a_plain_info_counts_the_earlier_commands_of_its_connection(cluster):
    def errors(fields):
        return int(fields.get("errorstat_ERR", "count=0").removeprefix("count="))

    for number, node in enumerate(cluster.create(3, *SCOPED).nodes):
        with Client(node.port) as client:
            before = plain_info(client)
            assert client.pipeline(["GET", "missing"], ["SET", f"key:{number}", 1]) == [None, "OK"]
            after_writes = plain_info(client)
            assert int(after_writes["keyspace_misses"]) == int(before["keyspace_misses"]) + 1
            assert after_writes["db0"].startswith(f"keys={number + 1},")
            assert isinstance(client.call("NOSUCHCOMMAND"), Error)
            client.pipeline(*[["PING"]] * 50)
            after_pings = plain_info(client)
            assert errors(after_pings) == errors(after_writes) + 1
            assert int(after_pings["total_commands_processed"]) > int(after_writes["total_commands_processed"]) + 50
            assert list(after_pings) == list(info(node, "default"))


def test_plain_infos_share_their_calls_to_other_nodes_and_named_ones_do_not(cluster):
    first, second, _ = cluster.create(3, *SCOPED).nodes

    def bytes_sent():
        fields = after(AS_NODE, second, "INFO", "stats").splitlines()
        return int(next(line for line in fields if line.startswith("total_net_repl_output_bytes")).split(":")[1])

    def cost_of(*request):
        before = bytes_sent()
        with Client(first.port) as client:
            client.pipeline(*[request] * 100)
        return bytes_sent() - before

    assert 4 * cost_of("INFO") < cost_of("INFO", "default")
    with Client(first.port) as client:
        misses = int(plain_info(client)["keyspace_misses"])
        assert ask(second.port, "GET", "missing") is None
        assert int(info(first, "stats")["keyspace_misses"]) == misses + 1
        assert ask(second.port, "GET", "missing") is None
        eventually("another client's miss", lambda: int(plain_info(client)["keyspace_misses"]) == misses + 2)


@pytest.mark.parametrize("protocol", [2, 3])
def test_the_logs_cover_all_nodes_also_in_a_transaction(trio, protocol):
    with Client(trio.nodes[0].port) as client:
        client.call("HELLO", protocol)
        setup = multi(["CONFIG", "SET", "slowlog-log-slower-than", 0], ["SLOWLOG", "RESET"], ["ACL", "LOG", "RESET"])
        assert client.pipeline(*setup)[-1] == ["OK"] * 3
        for node in trio.nodes:
            ask(node.port, "ECHO", "slow")
            ask(node.port, "AUTH", f"user-{node.port}", "wrong")
        eventually("all entries", lambda: str(client.call("SLOWLOG", "GET", -1)).count("ECHO") == 3)
        entries = client.call("SLOWLOG", "GET", -1)
        assert len({entry[0] for entry in entries}) == len(entries)
        assert len(client.call("SLOWLOG", "GET", 2)) == 2
        assert isinstance(client.call("SLOWLOG", "GET", "some"), Error)
        users = sorted(f"user-{node.port}" for node in trio.nodes)
        eventually("all denials", lambda: sorted(entry[9] for entry in client.call("ACL", "LOG")) == users)


def test_bgsave_saves_every_node(trio):
    def saves(node):
        return int(after(AS_NODE, node, "INFO", "persistence").split("rdb_saves:")[1].split()[0])

    before = {node: saves(node) for node in trio.nodes}
    assert ask(trio.nodes[0].port, "BGSAVE", "SCHEDULE").startswith("Background saving")
    eventually("all saves", lambda: all(saves(node) > count for node, count in before.items()))


def test_monitor_shows_each_command_once_until_reset(trio):
    with Client(trio.nodes[0].port) as monitor:
        for word in "before", "after":
            assert monitor.call("MONITOR") == "OK"
            for node in trio.nodes:
                ask(node.port, "SET", word, node.port)
                assert monitor.reply().endswith(f'"SET" "{word}" "{node.port}"')
            assert monitor.call("RESET") == "RESET"


def test_a_slow_monitor_is_disconnected(cluster):
    first, second = cluster.create(2, *SCOPED).nodes
    assert ask(first.port, "CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0") == "OK"
    with Client(first.port) as monitor, Client(second.port) as busy:
        assert monitor.call("MONITOR") == "OK"

        def is_gone():
            busy.call("ECHO", "\0" * 100_000)
            return "flags=O" not in ask(first.port, "CLIENT", "LIST")

        eventually("the disconnect", is_gone)
