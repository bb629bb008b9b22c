"""A backup is of one moment, and has the users and settings."""

import time

import pytest

import harness
import moments
from harness import admin, eventually
from moments import Load, proxy, refusal, report

pytestmark = pytest.mark.usefixtures("stop_servers")
BACKUPS = [2, pytest.param(20, marks=pytest.mark.long)]


def back_up(node, directory):
    """Returns the directory, and the times between which its moment lies."""
    began = time.time()
    moment = report(node, "backup", directory)["moment_ms"] / 1000
    assert began <= moment <= time.time()
    return directory, began, moment


def check_all(load, backups, target):
    for directory, began, moment in backups:
        admin(target, "restore", directory, "--replace")
        load.check(target, began, moment)


@pytest.mark.parametrize("count", BACKUPS)
@pytest.mark.long
def test_backups_have_the_exact_total_through_a_kill_and_a_rebalance(tmp_path, count):
    source, backups = harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3), []
    first = source.nodes[0]
    assert source.node_of("a") is not source.node_of("b")
    source.add()
    with Load(source.nodes) as load:
        for number in range(count):
            if number == count // 4:
                source.nodes[1].kill()
            if number == count // 2:
                source.nodes[1].start()
                eventually("the first node finds all healthy", lambda: source.status(first))
                rebalance = moments.Program(tmp_path, first, "rebalance")
            backups.append(back_up(first, tmp_path / f"backup-{number}"))
            load.await_writes()
        assert rebalance.child.wait(timeout=300) == 0, rebalance.output()
    source.stop()
    check_all(load, backups, moments.lone(tmp_path))


@pytest.mark.parametrize("count", BACKUPS)
@pytest.mark.parametrize("appendonly", [True, False])
def test_backups_of_a_lone_node_with_two_shards_have_the_exact_total(tmp_path, count, appendonly):
    source = moments.lone(tmp_path, shards=2, appendonly=appendonly)
    with Load([source]) as load:
        backups = [back_up(source, tmp_path / f"backup-{number}") for number in range(count)]
    check_all(load, backups, source)


def test_users_settings_and_modes_are_restored_on_request(tmp_path):
    source, target = (harness.Cluster(tmp_path, proxy=True).create(1).nodes[0] for _ in range(2))
    admin(source, "config", "set", "maxmemory-policy", "volatile-ttl")
    admin(source, "database", "unshard", 3)
    proxy(source, db=3).mset({"x": 1, "y": 2})
    proxy(source).execute_command("ACL", "SETUSER", "app", "on", ">secret", "~x", "+get", "+select", "(~y +get)")
    admin(source, "backup", tmp_path / "b")

    def definitions(node):
        modes = [database["mode"] for database in report(node, "database", "list")["databases"]]
        # ACL SETUSER ... reset adds this flag, which has no effect.
        users = [line.replace(" sanitize-payload", "") for line in proxy(node).acl_list()]
        return users, proxy(node).config_get("maxmemory-policy"), modes

    before = definitions(target)
    admin(target, "restore", tmp_path / "b")
    assert definitions(target) == before != definitions(source)
    admin(target, "restore", tmp_path / "b", "--replace", "--users", "--settings")
    assert definitions(target) == definitions(source)
    assert proxy(target, db=3, username="app", password="secret").get("y") == b"2"
    admin(source, "backup", tmp_path / "each", "--each-slot")
    assert "has no settings" in refusal(target, "restore", tmp_path / "each", "--replace", "--settings")
