"""Users are stored once for the cluster, and `cluster-admin config` covers all nodes."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import harness
from harness import Raw, eventually, try_admin
from test_acl import OK, define, is_closed, loaded, login, start, user


def users_of(node, name="default", password="any"):
    with login(node, name, password) as raw:
        return raw.call("ACL", "LIST")


def test_one_command_reaches_every_node(trio):
    first, second, third = trio.nodes
    define(first, "app", "+@all -@dangerous ~app:* &news")
    with redis.RedisCluster(harness.HOST, third.port, username="app", password="pw") as client:
        for n in range(20):
            assert client.set(f"app:{n}", n)
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.get(f"other:{n}")
    with login(third, "app", "pw") as idle, login(first, "app", "pw") as subscriber, Raw(second.port) as admin:
        assert idle.call("CAROUSEL", "STATUS").startswith(b"-NOPERM")
        subscriber.call("SUBSCRIBE", "news")
        assert admin.call("ACL", "SETUSER", "app", "resetchannels", "-ping") == OK
        assert idle.call("PING").startswith(b"-NOPERM") and is_closed(subscriber)
        assert admin.call("ACL", "DELUSER", "app") == b":1\r\n"
        assert is_closed(idle)


def test_a_command_that_is_sent_to_every_node_counts_once(trio):
    define(trio.nodes[0], "repeated", "")
    for node in trio.nodes:
        assert harness.call(node.port, "ACL", "SETUSER", "repeated", "<pw", ">new", "(+get ~a)") == OK
    assert all(users_of(node).count(b"(~a ") == 1 for node in trio.nodes)


def test_changes_through_several_nodes_at_once_are_all_kept(trio):
    def add_patterns(node):
        with Raw(node.port) as raw:
            return [raw.call("ACL", "SETUSER", "shared", f"~{node.port}:{n}") for n in range(5)]

    with ThreadPoolExecutor(3) as pool:
        assert list(pool.map(add_patterns, trio.nodes)) == [[OK] * 5] * 3
    for node in trio.nodes:
        assert harness.call(node.port, "ACL", "GETUSER", "shared").count(b"~") == 15


def test_config_covers_all_nodes_and_shows_differences(trio):
    first, second, third = trio.nodes
    assert (
        harness.admin(first, "config", "set", "timeout", "500", "acllog-max-len", "7")
        == "set timeout, acllog-max-len on 3 nodes\nstored timeout, acllog-max-len, for nodes that restart or join\n"
    )
    assert harness.admin(second, "config", "get", "timeout") == "timeout  500  (stored in the cluster)\n"
    harness.call(third.port, "CONFIG", "SET", "timeout", 600, "masterauth", "hunter2")
    assert f"600 on {third.address}" in harness.admin(first, "config", "get", "timeout")
    found = json.loads(harness.admin(first, "config", "get", "--diff", "--json"))["settings"]
    assert [(one["value"], one["nodes"]) for one in found["timeout"]] == [
        ("500", sorted([first.address, second.address])),
        ("600", [third.address]),
    ]
    assert "acllog-max-len" not in found and [one["value"] for one in found["masterauth"]] == ["", "(redacted)"]
    for bad in (["set", "timeout", "soon"], ["set", "timeout", "1", "port"], ["get", "nope"]):
        assert try_admin(first, "config", *bad).returncode == 1
    third.kill()
    assert try_admin(first, "config", "get", "timeout").returncode == 3
    assert "nothing was changed" in try_admin(first, "config", "set", "masteruser", "one").stderr
    eventually("a config leader", lambda: try_admin(first, "config", "set", "timeout", "0").returncode == 0)
    assert try_admin(first, "config", "get", "timeout").stdout == "timeout  0  (stored in the cluster)\n"
    third.start()


@pytest.fixture
def nodes():
    with harness.Workspace() as path:
        yield [harness.carousel(path, port) for port in harness.free_ports(4)]


@pytest.mark.long
def test_nodes_join_as_their_own_user_when_default_is_off(nodes):
    seeds = ",".join(node.address for node in nodes[:3])
    for node in nodes:
        node.argv += ["--join", seeds, "--masteruser", "node", "--masterauth", "pw", "--user", "default", "off"]
        node.argv += ["--user", "node", "on", ">pw", "+carousel|addnode", "+carousel|create", "+acl", "+cluster"]

    def ask(node, *request):
        with login(node, "node", "pw") as raw:
            return raw.call(*request)

    for node in nodes[:3]:
        start(node)
        harness.eventually("the node has started", lambda node=node: ask(node, "CAROUSEL", "PROBE").startswith(b"$"))
    harness.admin(nodes[0], "--user", "node", "--password", "pw", "create", *seeds.split(","))
    start(nodes[3])
    harness.eventually("the fourth node joins", lambda: b"cluster_known_nodes:4" in ask(nodes[3], "CLUSTER", "INFO"))
    with login(nodes[3], "node", "pw") as raw:
        assert raw.call("ACL", "SETUSER", "app") == OK
    for node in nodes:
        assert b"user app off" in users_of(node, "node", "pw") and b"user default off" in users_of(node, "node", "pw")
        assert not (node.directory / "users-not-merged").exists()


def test_founders_bring_their_users_and_later_nodes_take_the_clusters(nodes):
    *founders, late = (node.start() for node in nodes)
    define(founders[1], "admin", "+@all ~* &*")
    stranger, anonymous = user(late, "stranger", "+@all"), Raw(late.port)
    harness.admin(founders[0], "create", *(node.address for node in founders))
    with login(founders[2], "admin", "pw") as admin, stranger, anonymous:
        assert admin.call("ACL", "SETUSER", "default", "off") == OK
        harness.admin(founders[0], "--user", "admin", "--password", "pw", "add-node", late.address)
        assert is_closed(stranger) and is_closed(anonymous)
        expected = admin.call("ACL", "LIST")
    assert b"stranger" not in expected and users_of(late, "admin", "pw") == expected
    assert "user stranger on" in (late.directory / "users-not-merged").read_text()

    # A node that is down misses a change, and gets it when it is back.
    late.kill()
    with login(founders[0], "admin", "pw") as admin:
        assert admin.call("ACL", "SETUSER", "missed", "on") == OK
        expected = admin.call("ACL", "LIST")
    start(late)
    harness.eventually("the node has the new user", lambda: users_of(late, "admin", "pw") == expected)

    # A node enforces the users from its first moment, without the others.
    for node in nodes:
        harness.eventually(
            "the copy is written", lambda node=node: b"missed" in (node.directory / "users").read_bytes()
        )
        node.kill()
    with Raw(start(late).port) as raw:
        assert raw.call("CONFIG", "GET", "port").startswith(b"-NOAUTH")
    assert users_of(late, "admin", "pw") == expected

    # A new line in one node's settings reaches all.
    founders[0].argv += ["--user", "rescue", "on", ">pw", "+@all"]
    for node in founders:
        start(node)
    harness.eventually("the line is applied", lambda: b"user missed" in users_of(late, "rescue", "pw"))
    with login(late, "rescue", "pw") as raw:
        assert loaded(raw).call("ACL", "DELUSER", "missed") == b":1\r\n"


def test_removing_lines_of_one_member_neither_opens_the_cluster_nor_deletes_its_users(nodes):
    first, second = nodes[:2]
    plain = list(second.argv)
    second.argv += ["--user", "app", "on", ">own"]
    define(first.start(), "app", "+@all ~* &*")
    harness.admin(first, "create", first.address)
    harness.admin(first, "add-node", second.start().address)
    harness.eventually("the user is set aside", lambda: (second.directory / "users-not-merged").exists())
    for step, lines in enumerate((["--user", "app", "on", ">own", "--user", "default", "off"], [])):
        second.kill()
        second.argv = [*plain, *lines, "--user", f"step{step}", "off"]
        start(second)
        harness.eventually("the lines are applied", lambda step=step: b"step%d" % step in users_of(first, "app", "pw"))
    assert b"user default off" in users_of(first, "app", "pw")
