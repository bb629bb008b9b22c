"""A password reaches nobody who should not have it, and lets nobody in where it should not."""

from pathlib import Path

import pytest

import harness
import healing
from harness import admin
from moments import Program
from ports import Client, Error, ask

pytestmark = pytest.mark.usefixtures("remove_nodes")


def lone_with(tmp_path, *settings):
    node = healing.lone(tmp_path, *settings)
    node.answers = lambda: " is ready at " in node.log_tail()
    return node.start()


def logged_in(node, login, *requests):
    """The replies to AUTH and to the requests."""
    with Client(node.port) as client:
        return client.pipeline(["AUTH", *login], *requests)


def test_the_process_list_shows_no_password(tmp_path):
    user = ["--user", "shop", "on", ">secret-2"]
    node = lone_with(tmp_path, "--requirepass", "secret-1", *user, "--masterauth secret-3")
    arguments = Path(f"/proc/{node.child.pid}/cmdline").read_text().split("\0")[:-1]
    changed = {given: shown for given, shown in zip(node.argv, arguments, strict=True) if given != shown}
    assert set(changed) == {"secret-1", "shop", "on", ">secret-2", "--masterauth secret-3"}
    assert "secret" not in "".join(changed.values())
    assert logged_in(node, ["secret-1"]) == logged_in(node, ["shop", "secret-2"]) == ["OK"]


def test_only_a_user_who_may_change_passwords_sees_them(tmp_path):
    node = lone_with(tmp_path, "--requirepass", "secret")
    for name, rights, sees in [("doctor", [], False), ("setter", ["+config|set"], True), ("boss", ["+acl"], True)]:
        rules = ["on", ">own", "+config|get", "+acl|getuser", *rights]
        assert logged_in(node, ["secret"], ["ACL", "SETUSER", name, *rules]) == ["OK", "OK"]
        requests = [["CONFIG", "GET", "requirepass"], ["CONFIG", "GET", "masterauth"], ["ACL", "GETUSER", name]]
        _, password, unset, user = logged_in(node, [name, "own"], *requests)
        assert password == ["requirepass", "secret" if sees else "(hidden)"]
        assert unset == ["masterauth", ""]
        [password_hash] = user[3]
        assert (password_hash != "(hidden)") == sees


def test_a_restore_keeps_the_password_of_its_target(tmp_path, monkeypatch):
    source, open_target = lone_with(tmp_path), lone_with(tmp_path)
    closed_target = lone_with(tmp_path, "--requirepass", "of-the-target")
    assert ask(source.port, "ACL", "SETUSER", "shop", "on", ">of-the-shop") == "OK"
    assert ask(source.port, "ACL", "SETUSER", "default", ">of-the-source") == "OK"
    admin(source, "--password", "of-the-source", "backup", tmp_path / "backup")

    admin(open_target, "restore", tmp_path / "backup", "--users")
    assert ask(open_target.port, "PING").text.startswith("NOAUTH")
    monkeypatch.setenv("CAROUSEL_PASSWORD", "of-the-target")
    assert "default is not restored" in admin(closed_target, "restore", tmp_path / "backup", "--users")
    assert isinstance(logged_in(closed_target, ["of-the-source"])[0], Error)
    assert logged_in(closed_target, ["of-the-target"]) == logged_in(closed_target, ["shop", "of-the-shop"]) == ["OK"]


def test_an_archive_whose_password_was_replaced_exits(tmp_path):
    node, *_, other = healing.form(healing.prepare(tmp_path))
    assert ask(node.port, "ACL", "SETUSER", "backup", "on", ">old", "~*", "+@all") == "OK"
    archive = tmp_path / "archive"
    with Program(tmp_path, node, "archive", archive, "--user", "backup", "--password", "old") as program:
        harness.eventually("the archive has begun", (archive / "archive.json").exists)
        assert ask(node.port, "ACL", "SETUSER", "backup", "resetpass", ">new") == "OK"
        other.stop()
        other.start()
        assert program.child.wait(timeout=60) == 1
        assert "WRONGPASS" in program.output()


def test_a_watch_whose_password_was_replaced_exits(tmp_path):
    node = lone_with(tmp_path)
    assert ask(node.port, "ACL", "SETUSER", "viewer", "on", ">old", "~*", "+@all") == "OK"
    with Program(tmp_path, node, "watch", "key", "--user", "viewer", "--password", "old") as program:
        program.says("snapshot")
        assert ask(node.port, "ACL", "SETUSER", "viewer", "resetpass", ">new") == "OK"
        assert ask(node.port, "CLIENT", "KILL", "USER", "viewer") > 0
        assert program.child.wait(timeout=60) == 1
        assert "WRONGPASS" in program.output()
