"""With `server-scope cluster`, settings, the password and monitoring cover all nodes."""

import json
import signal

import pytest

import harness
from harness import eventually
from ports import Client, Error, ask, command_stats, info, multi

SCOPED = ["--standalone", "--server-scope", "cluster"]
AS_NODE = ["CLIENT", "FORWARD", "CLUSTER"]
PASSWORDS = FIRST, SECOND, THIRD = ["first-secret", "second-secret", "third-secret"]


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


def values(nodes, name):
    return [ask(node.port, "CONFIG", "GET", name)[1] for node in nodes]


def logins(node):
    return [word for word in PASSWORDS if ask(node.port, "AUTH", word) == "OK"]


def with_file(node, path, text):
    path.write_text(text)
    node.argv.insert(1, str(path))
    return node


def test_the_scope_is_the_node_until_it_is_switched(cluster):
    nodes = cluster.create(3, "--standalone").nodes

    def is_suggested():
        notes = json.loads(harness.try_admin(nodes[0], "doctor", "--json").stdout)["notes"]
        return any("server-scope cluster" in note for note in notes)

    assert is_suggested()
    assert ask(nodes[0].port, "CONFIG", "SET", "timeout", 700) == "OK"
    assert values(nodes, "timeout") == ["700", "0", "0"]
    assert "not a cluster-wide" in ask(nodes[0].port, "CAROUSEL", "SETTINGS", "SET", "timeout", 1).text
    with Client(nodes[1].port) as other:
        assert other.call("CONFIG", "SET", "requirepass", FIRST) == "OK"
        assert "differ in requirepass" in ask(nodes[0].port, "CONFIG", "SET", "server-scope", "cluster").text
        assert other.call("CONFIG", "SET", "requirepass", "") == "OK"
    cluster.admin("config", "set", "server-scope", "cluster")
    assert not is_suggested()
    assert ask(nodes[0].port, "CONFIG", "SET", "timeout", 800) == "OK"
    cluster.admin("config", "set", "server-scope", "node")
    assert ask(nodes[0].port, "CONFIG", "SET", "timeout", 900) == "OK"
    assert values(nodes, "timeout") == ["900", "800", "800"]


def test_a_cluster_takes_the_scope_from_its_nodes_settings(cluster):
    cluster.form([cluster.new_node(proxy=True, settings=["--server-scope", "cluster"]) for _ in range(2)])
    first, _ = cluster.nodes
    eventually("the stored scope", lambda: "server-scope" in ask(first.port, "CAROUSEL", "SETTINGS"))
    assert ask(first.proxy_port, "CONFIG", "SET", "timeout", 700) == "OK"
    assert ask(first.port, "CONFIG", "SET", "timeout", 800) == "OK"
    eventually("both values", lambda: values(cluster.nodes, "timeout") == ["800", "700"])


@pytest.mark.remote_reads
def test_settings_and_a_rewrite_reach_a_node_that_returns(cluster, tmp_path):
    files = [tmp_path / f"{number}.conf" for number in range(3)]
    cluster.form([with_file(cluster.new_node(), path, "appendfsync always\n") for path in files], *SCOPED)
    first, _, last = cluster.nodes
    last.stop()
    change = ["CONFIG", "SET", "maxmemory", "1gb", "appendfsync", "no"]
    eventually("a config leader", lambda: ask(first.port, *change) == "OK")
    assert ask(first.port, "CONFIG", "REWRITE") == "OK"
    last.start()
    eventually("all files", lambda: all("maxmemory 1073741824" in path.read_text() for path in files))
    assert values(cluster.nodes, "appendfsync") == ["no"] * 3
    cluster.admin("config", "set", "maxmemory", "0")
    stored = json.loads(ask(first.port, "CAROUSEL", "SETTINGS"))["stored"]
    assert stored == {"appendfsync": "no", "maxmemory": "0", "server-scope": "cluster"}


def test_a_value_that_one_node_rejects_changes_none(cluster):
    strict = cluster.new_node(settings=["--user", "default", "on", "nopass", "~*", "&*", "+@all", "-lolwut"])
    nodes = cluster.form([cluster.new_node(), strict], *SCOPED).nodes
    for name, value, reason in [
        ("requirepass", FIRST, strict.address),
        ("maxmemory", "much", "memory value"),
        ("port", 1, "cluster-admin config set port"),
        ("masterauth", FIRST, "cluster-admin config set masterauth"),
        ("save", "100 1 " * 1000, "at most 4096 bytes"),
    ]:
        assert reason in ask(nodes[0].port, "CONFIG", "SET", "timeout", 700, name, value).text
        assert values(nodes, "timeout") == ["0", "0"]


def test_a_replaced_password_opens_no_node(cluster, monkeypatch):
    nodes = first, second, last = cluster.create(3, "--standalone").nodes
    cluster.admin("config", "set", "requirepass", FIRST)
    monkeypatch.setenv("CAROUSEL_PASSWORD", FIRST)
    cluster.admin("config", "set", "server-scope", "cluster")

    def has_only(word):
        texts = (after(["AUTH", word], node, "CONFIG", "GET", "requirepass")[1] for node in nodes)
        return all(logins(node) == [word] for node in nodes) and set(texts) == {word}

    assert has_only(FIRST)
    assert after(["AUTH", FIRST], second, "ACL", "SETUSER", "default", "resetpass", f">{SECOND}") == "OK"
    eventually("the second password", lambda: has_only(SECOND))
    last.stop()
    with Client(first.port) as operator:
        assert operator.call("AUTH", SECOND) == "OK"
        eventually("a config leader", lambda: operator.call("CONFIG", "SET", "requirepass", THIRD) == "OK")
    last.argv += ["--requirepass", FIRST]
    last.spawn()
    eventually("the third password", lambda: has_only(THIRD))
    monkeypatch.setenv("CAROUSEL_PASSWORD", THIRD)
    eventually("the warning", lambda: "the requirepass in this node's flags or file is ignored" in last.log_tail())
    assert f"file of {last.address} is ignored" in harness.try_admin(first, "doctor").stdout
    new = cluster.new_node(settings=["--requirepass", THIRD])
    new.spawn()
    eventually("the new node", lambda: after(["AUTH", THIRD], new, "PING") == "PONG")
    cluster.admin("add-node", new.address, node=last)
    new.kill()

    for node in nodes:
        node.kill()
        for path in [node.log_path, *node.directory.rglob("*")]:
            assert not path.is_file() or THIRD.encode() not in path.read_bytes(), path
    last.spawn()
    assert FIRST not in eventually("a login without the cluster", lambda: logins(last))
    assert ask(last.port, "PING").text.startswith("NOAUTH")


def test_loading_or_restoring_users_keeps_the_password(cluster, tmp_path, monkeypatch):
    users = tmp_path / "users.acl"
    users.write_text("user reader on >reads +get ~*\n")
    (node,) = cluster.form([cluster.new_node(settings=["--aclfile", users])], *SCOPED).nodes
    cluster.admin("backup", tmp_path / "backup")
    cluster.admin("config", "set", "requirepass", FIRST)
    monkeypatch.setenv("CAROUSEL_PASSWORD", FIRST)
    assert after(["AUTH", FIRST], node, "ACL", "LOAD") == "OK"
    assert logins(node) == [FIRST]
    cluster.admin("restore", tmp_path / "backup", "--users")
    assert logins(node) == [FIRST]
    cluster.admin("config", "set", "requirepass", "")
    assert ask(node.port, "PING") == "PONG"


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
