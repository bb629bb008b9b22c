"""A change of rule does what its operator has meant, and leaves the home alone."""

import json
import os
import pty
import shutil
import subprocess
from pathlib import Path

import pytest

import harness
from deployment import databases
from harness import admin, eventually
from moments import Program, report
from ports import Client, ask, multi
from test_prefixes import ONLY_CACHE, assert_whole, blocked_clients, standalone

pytestmark = pytest.mark.usefixtures("stop_servers")
ONLY_SESSION = ("database", "shard", 0, "--only", "session:")


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setenv("CAROUSEL_PLANTED_PIECES", "3")


def at_terminal(node, answer, *arguments):
    """The exit code of a command that gets this answer, and what it has asked."""
    keyboard, terminal = pty.openpty()
    os.write(keyboard, answer + b"\n")
    argv = harness.admin_argv(node, *arguments)
    code = subprocess.run(argv, stdin=terminal, stderr=terminal, timeout=120, check=False).returncode
    asked = os.read(keyboard, 65_536).decode()
    for descriptor in (keyboard, terminal):
        os.close(descriptor)
    return code, asked


def test_a_prefix_without_keys_gets_a_warning_whatever_the_present_rule(tmp_path):
    cluster = standalone(tmp_path, shards=3)
    for node, rule in zip(cluster.nodes, (["unshard", 0], ONLY_CACHE[1:], ["shard", 0]), strict=True):
        admin(node, "database", *rule)
        for number in (0, 1):
            for option, prefix, hint in [
                ("--only", "cache:*", ". A prefix is not a pattern"),
                ("--except", "cache:,session:", ". A comma does not separate prefixes"),
                ("--only", "cache:typo:", "\n"),
            ]:
                said = admin(node, "database", "shard", number, option, prefix, "--dry-run")
                assert f"warning: in database {number}, no key has the prefix '{prefix}'{hint}" in said
        assert "no key has" not in admin(node, *ONLY_CACHE, "--dry-run")


def test_a_command_that_brings_keys_back_says_how_much_and_asks_at_a_terminal(tmp_path):
    cluster = standalone(tmp_path, shards=3)
    first, second, third = cluster.nodes
    assert "would return" not in admin(first, *ONLY_CACHE)
    estimate = report(second, *ONLY_SESSION, "--dry-run")["estimate"]
    assert 0.4 < estimate["returning_bytes"] / estimate["moved_bytes"] < 0.6
    for command in (ONLY_SESSION, ("database", "unshard", 0), ("mode", "standalone")):
        assert " KiB of database 0 would return to one node" in admin(second, *command, "--dry-run")
        code, asked = at_terminal(third, b"n", *command)
        assert code == 1 and "Bring these keys back?" in asked
    assert databases(first)[0]["rule"] == {"only": ["cache:"]}
    assert at_terminal(first, b"y", *ONLY_SESSION)[0] == 0
    assert at_terminal(second, b"n", *ONLY_CACHE, "--yes")[0] == 0
    assert "would return" in admin(third, "database", "unshard", 0)
    assert_whole(first)


def test_a_cancel_of_the_second_change_restores_the_rule_from_before_the_command(tmp_path):
    cluster = standalone(tmp_path, shards=3)
    first, second, third = cluster.nodes
    admin(first, *ONLY_CACHE)
    # These make several pieces, so that the second change still runs when it is cancelled.
    filler = [f"session:filler:{n}" for n in range(4_000)]
    with Client(second.port) as client:
        assert set(client.pipeline(*(["SET", name, "x" * 9_000] for name in filler))) == {"OK"}
        with Program(tmp_path, first, *ONLY_SESSION) as command:
            while "session:" not in client.call("CAROUSEL", "DATABASE", "CHANGE"):
                assert command.child.poll() is None, command.output()
            cancelled = json.loads(client.call("CAROUSEL", "DATABASE", "CANCEL"))
            assert cancelled["databases"][0]["rule"] == {"only": ["cache:"]} and not cancelled.get("mode_change")
            assert command.says("the mode that they had").child.wait(timeout=60) == 1
        assert client.call("DEL", *filler) == len(filler)
    assert_whole(third)


def test_a_stored_directory_with_a_change_in_both_directions_opens(tmp_path):
    """Its rule has changed from `--only cache:` to `--only session:`."""
    shutil.unpack_archive(Path(__file__).parents[2] / "fixtures/prefixes/course.tar.xz", tmp_path, filter="data")
    node = harness.carousel(tmp_path, shards=2)
    shutil.copytree(tmp_path / "stored", node.directory, dirs_exist_ok=True)
    harness.settled([node.start()])
    assert databases(node)[0]["rule"] == {"only": ["session:"]}
    assert ask(node.port, "MGET", "cache:1", "session:1") == ["a", "b"]


def test_watches_and_blocked_workers_in_the_home_are_undisturbed(tmp_path):
    cluster = standalone(tmp_path, shards=3)

    def watching(key):
        clients = [Client(node.port) for node in cluster.nodes]
        assert [client.call("WATCH", key) for client in clients] == ["OK"] * 3
        return clients

    def commits(clients):
        return [client.pipeline(*multi(["INCR", "queue:child"]))[-1] is not None for client in clients]

    workers = [Client(node.port) for node in cluster.nodes * 3]
    readers = [Client(node.port) for node in cluster.nodes]
    for round_number, change in enumerate((ONLY_CACHE, ONLY_SESSION, ("database", "unshard", 0)), 1):
        untouched, touched = watching("queue:parent"), watching("queue:other")
        moving = watching("cache:1" if change == ONLY_CACHE else "session:1")
        for count, worker in enumerate(workers, 1):
            pop = (
                ["BLPOP", "queue:jobs", 0] if count % 2 else ["BLMOVE", "queue:jobs", "queue:taken", "LEFT", "LEFT", 0]
            )
            worker.send(pop, ["STRLEN", "cache:1"])
            eventually("it waits", lambda count=count: blocked_clients(cluster) == count)
            assert ask(cluster.nodes[(count - 1) % 3].port, "LLEN", "queue:jobs") == 0
        for reader in readers:
            reader.send(["XREAD", "BLOCK", 0, "STREAMS", "queue:events", "$"])
        eventually("all wait", lambda: blocked_clients(cluster) == len(workers + readers))

        admin(cluster.nodes[0], *change)
        assert ask(cluster.nodes[0].port, "INCR", "queue:other") == round_number
        assert (commits(untouched), commits(touched), commits(moving)) == ([True] * 3, [False] * 3, [False] * 3)
        assert ask(cluster.nodes[1].port, "RPUSH", "queue:jobs", *range(9)) == 9
        for number, worker in enumerate(workers):
            job, length = worker.replies(2)
            assert (job[-1], length) == (str(number), 100)
        event = ask(cluster.nodes[2].port, "XADD", "queue:events", "*", "a", 1)
        assert [reader.reply() for reader in readers] == [[["queue:events", [[event, ["a", "1"]]]]]] * 3


def test_workers_in_the_home_get_each_job_once_during_changes(tmp_path):
    cluster = standalone(tmp_path, shards=3)
    workers = [Client(node.port) for node in cluster.nodes]
    pushed = 0
    with Client(cluster.nodes[0].port) as client:
        for change in (ONLY_CACHE, ONLY_SESSION):
            with Program(tmp_path, cluster.nodes[0], *change) as command:
                while command.child.poll() is None:
                    for worker in workers:
                        worker.send(["BLPOP", "queue:jobs", 0])
                    jobs = range(pushed, pushed + len(workers))
                    pushed += len(workers)
                    assert isinstance(client.call("RPUSH", "queue:jobs", *jobs), int)
                    assert sorted(int(worker.reply()[1]) for worker in workers) == list(jobs)
                assert command.child.returncode == 0, command.output()
