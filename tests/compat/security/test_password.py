"""The password of `default` is a setting of the cluster, and admits nodes to the peer port."""

import shutil
import socket
import threading

import pytest

import harness
from conf_files import FileCluster
from harness import eventually
from ports import Client, ask

PASSWORDS = FIRST, SECOND, THIRD = ["first-secret", "second-secret", "third-secret"]


@pytest.fixture
def cluster():
    with FileCluster() as cluster:
        cluster.password = FIRST
        yield cluster


def line(password):
    return f"requirepass {password}\n"


def logins(node):
    return [word for word in PASSWORDS if ask(node.port, "AUTH", word) == "OK"]


def await_logins(cluster, *words):
    eventually(f"only {words}", lambda: all(logins(node) == list(words) for node in cluster.nodes if node.child))
    cluster.password = words[-1]


def lose_directory(node):
    node.kill()
    for path in node.directory.iterdir():
        if path.name not in ("VERSION", "node-id"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()


def test_a_replaced_password_opens_no_node(cluster):
    nodes = first, second, last = cluster.create_with(line(FIRST))
    assert cluster.ask(second, "ACL", "SETUSER", "default", "resetpass", f">{SECOND}") == "OK"
    await_logins(cluster, SECOND)
    last.stop()
    eventually("a config leader", lambda: cluster.ask(first, "CONFIG", "SET", "requirepass", THIRD) == "OK")
    last.start()
    await_logins(cluster, THIRD)
    cluster.await_value("requirepass", THIRD)
    eventually("the warning", lambda: "the requirepass in this node's flags or file is ignored" in last.log_tail())
    assert "is ignored" in cluster.try_admin("doctor").stdout

    for node in nodes:
        node.kill()
        for path in [node.log_path, *node.directory.rglob("*")]:
            assert not path.is_file() or THIRD.encode() not in path.read_bytes(), path
    last.start()
    assert logins(last) == [THIRD]
    assert cluster.values("requirepass") == ["(hidden)"]
    assert cluster.ask(last, "CONFIG", "REWRITE") == "OK"
    assert line(FIRST) in last.conf.read_text()
    # No node knows the text.
    harness.start_all(nodes)
    cluster.settled()
    cluster.add(text=line(THIRD))


def test_a_rotation_has_a_time_in_which_both_passwords_work(cluster):
    first, *_ = cluster.create_with(line(FIRST), "--standalone")
    cluster.admin("cli", "ACL", "SETUSER", "default", f">{SECOND}")
    await_logins(cluster, FIRST, SECOND)
    cluster.admin("config", "set", "requirepass", SECOND, "--rewrite")
    await_logins(cluster, SECOND)
    assert all(line(SECOND) in node.conf.read_text() for node in cluster.nodes)
    assert cluster.ask(first, "ACL", "SETUSER", "default", f">{THIRD}", f"<{SECOND}") == "OK"
    cluster.restart(first)
    await_logins(cluster, THIRD)


def test_a_line_closes_all_nodes_and_only_a_command_after_its_removal_opens_them(cluster):
    cluster.password = None
    first, *_ = cluster.create_with("", "--standalone")
    cluster.restart(first, line(FIRST))
    await_logins(cluster, FIRST)
    assert "file or flags have a password" in cluster.try_admin("config", "set", "requirepass", "").stderr
    # An operator who is locked out edits the line.
    cluster.admin("cli", "ACL", "SETUSER", "default", "resetpass", f">{SECOND}")
    cluster.restart(first, line(THIRD))
    await_logins(cluster, THIRD)
    cluster.restart(first, "")
    cluster.settled()
    await_logins(cluster, THIRD)
    cluster.admin("config", "set", "requirepass", "")
    assert [ask(node.port, "PING") for node in cluster.nodes] == ["PONG"] * 3


def test_a_lone_node_keeps_its_last_password(cluster):
    cluster.nodes = [node] = [cluster.new_node(line(FIRST)).start()]
    assert cluster.ask(node, "ACL", "SETUSER", "default", "nopass") == "OK"
    assert logins(node) == [FIRST]
    assert cluster.ask(node, "CONFIG", "SET", "requirepass", SECOND) == "OK"
    for text, expected in (line(FIRST), SECOND), (line(THIRD), THIRD), ("", THIRD):
        cluster.restart(node, text)
        assert logins(node) == [expected]
    cluster.restart(node, 'requirepass ""\n')
    assert ask(node.port, "PING") == "PONG"


def test_loading_or_restoring_users_keeps_the_password(cluster, tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("user reader on >reads +get ~*\n")
    cluster.password = None
    (node,) = cluster.form([cluster.new_node(settings=["--aclfile", users])], "--standalone").nodes
    cluster.admin("backup", tmp_path / "backup")
    cluster.admin("config", "set", "requirepass", FIRST)
    cluster.password = FIRST
    assert cluster.ask(node, "ACL", "LOAD") == "OK"
    cluster.admin("restore", tmp_path / "backup", "--users")
    assert logins(node) == [FIRST]


def test_a_user_who_may_not_use_config_set_cannot_change_the_password(cluster):
    node = cluster.new_node(line(FIRST) + "user watcher on >watch +carousel|settings\n").start()
    with Client(node.port) as client:
        assert client.call("AUTH", "watcher", "watch") == "OK"
        assert client.call("CAROUSEL", "SETTINGS", "SET", "requirepass", SECOND).text.startswith("NOPERM")
        assert "requirepass" not in client.call("CAROUSEL", "SETTINGS").split('"storable"')[0]


def test_only_a_server_with_the_password_takes_the_place_of_a_member(cluster):
    first, _, last = cluster.create_with(line(FIRST), "--standalone")
    assert cluster.ask(first, "SET", "card", "private") == "OK"
    for text in "", line(SECOND):
        stranger = cluster.new_node(text).start()
        assert "no password in common" in cluster.try_admin("add-node", stranger.address).stderr
    lose_directory(last)
    last.conf.write_text("")
    last.start()
    eventually("the refusal", lambda: "lacks the cluster secret, and does not get it" in first.log_tail())
    assert ask(last.port, "GET", "card") != "private"
    assert not (last.directory / "secret").exists()
    cluster.restart(last, line(FIRST))
    cluster.settled()
    assert cluster.ask(last, "GET", "card") == "private"


def test_a_member_sends_no_password_to_what_answers_at_an_address(cluster):
    cluster.form([cluster.new_node(line(FIRST) + f"masteruser node\nmasterauth {SECOND}\n")])
    received = bytearray()

    def pose(listener, replies):
        with listener.accept()[0] as connection:
            while data := connection.recv(65536):
                received.extend(data)
                connection.sendall(next(replies, b"+OK\r\n"))

    challenge = b'{"process":1,"number":1}'
    bulk = b"$%d\r\n%s\r\n" % (len(challenge), challenge)
    for first_reply in b"-NOAUTH log in\r\n", b"-ERR unknown command\r\n", bulk:
        with socket.create_server((harness.HOST, harness.free_port())) as listener:
            server = threading.Thread(target=pose, args=(listener, iter([first_reply])))
            server.start()
            assert cluster.try_admin("add-node", "{}:{}".format(*listener.getsockname())).returncode == 1
            server.join()
    assert b"NODECALL" in received and b"RESERVE" not in received
    assert FIRST.encode() not in received and SECOND.encode() not in received


def test_a_member_that_missed_a_rotation_gets_the_new_secret_only_with_the_password(cluster):
    first, _, last = cluster.create_with(line(FIRST), "--standalone")
    cluster.admin("rotate-secret")
    assert not any("cluster secret:" in node.log_tail() for node in cluster.nodes)
    last.stop()
    old = (last.directory / "secret").read_bytes()
    eventually("a config leader", lambda: cluster.try_admin("rotate-secret").returncode == 0)
    cluster.admin("config", "set", "requirepass", SECOND)
    cluster.password = SECOND
    last.start()
    eventually("the refusal", lambda: "lacks the cluster secret, and does not get it" in first.log_tail())
    assert (last.directory / "secret").read_bytes() == old
    cluster.restart(last, line(SECOND))
    cluster.settled()
    assert (last.directory / "secret").read_bytes() == (first.directory / "secret").read_bytes() != old
