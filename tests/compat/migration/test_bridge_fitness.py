"""`bridge --finish` says "safe to switch" only if the followers can work as primaries."""

import subprocess
from contextlib import contextmanager

import pytest

import harness
from bridging import Bridge
from front import front
from harness import eventually
from importing import call, source
from ports import info
from test_bridge_guards import node, server, takes_writes
from test_platform import MIB, with_cgroup_limit

__all__ = ["node", "server"]
pytestmark = pytest.mark.usefixtures("remove_nodes")

CREATE = "FT.CREATE items SCHEMA t TAG"


def watch(directory, server):
    """A Sentinel whose quorum allows no failover."""
    port = harness.free_port()
    path = directory / "sentinel.conf"
    path.write_text(
        f"bind {harness.HOST}\nport {port}\ndir {directory}\nsentinel monitor shop {harness.HOST} {server.port} 2\n"
    )
    sentinel = harness.Process("sentinel", port, directory / "sentinel", [harness.VALKEY, path, "--sentinel"]).start()
    eventually("Sentinel watches", lambda: call(server, "PUBSUB", "CHANNELS"))
    return sentinel


def assert_refused(bridge, cause, *arguments):
    refusal = bridge.failure("--finish", *arguments)
    assert cause in refusal and "Nothing was changed" in refusal
    assert takes_writes(bridge.node)


def test_a_replica_is_refused_while_sentinel_watches_it(tmp_path, node, server):
    sentinel = watch(tmp_path, server)
    with Bridge(tmp_path, node) as bridge:
        bridge.attach(server)
        bridge.program.says(f"warning: the follower {server.address} is watched by Sentinel")
        assert "Sentinel" in bridge.report("--status")["warnings"][0]
        assert_refused(bridge, "SENTINEL REMOVE")
        assert bridge.program.output().count("warning:") == 1
        call(sentinel, "SENTINEL", "REMOVE", "shop")
        eventually("the warning ends", lambda: not bridge.report("--status")["warnings"])
        assert bridge.report("--finish")["warnings"] == []


def test_sentinel_is_named_when_its_replica_has_gone(tmp_path, node, server):
    watch(tmp_path, server)
    with Bridge(tmp_path, node) as bridge:
        bridge.attach(server)
        bridge.program.says("Sentinel")
        call(server, "REPLICAOF", "NO", "ONE")
        assert_refused(bridge, "Sentinel")
        bridge.report("--finish", "--force", code=3)


def test_a_target_may_have_a_sentinel_but_must_take_writes(tmp_path, node, server):
    watch(tmp_path, server)
    with Bridge(tmp_path, node, "--to", server.address) as bridge:
        call(server, "CONFIG", "SET", "min-replicas-to-write", 1)
        assert "min-replicas-to-write" in bridge.failure("--finish")
        call(server, "CONFIG", "SET", "min-replicas-to-write", 0)
        assert bridge.report("--finish")["warnings"] == []


@pytest.mark.parametrize(
    ("program", "setting", "bad", "good", "write"),
    [
        ("redis 8", "maxmemory", "2mb", "100mb", ["SET", "big"]),
        ("valkey", "min-replicas-to-write", 1, 0, ["SET", "big"]),
        ("valkey", "proto-max-bulk-len", "1mb", "4mb", ["SET", "big"]),
        ("redis 7", "client-query-buffer-limit", "1mb", "4mb", ["HSET", "big", "field"]),
        ("redis 8", "maxmemory-clients", "1mb", 0, ["RPUSH", "big"]),
    ],
)
def test_a_limit_that_a_replica_ignores_is_named(tmp_path, node, program, setting, bad, good, write):
    replica = source(tmp_path, program, f"--{setting}", bad).start()
    call(node, *write, b"x" * 3_000_000)
    with Bridge(tmp_path, node) as bridge:
        bridge.attach(replica)
        bridge.program.says(setting)
        assert_refused(bridge, setting)
        call(replica, "CONFIG", "SET", setting, good)
        assert bridge.report("--finish")["warnings"] == []
    call(replica, "REPLICAOF", "NO", "ONE")
    call(replica, *write, b"y" * 3_000_000)


def test_a_replica_that_cannot_save_is_refused_unless_checks_are_off(tmp_path, node, server):
    with Bridge(tmp_path, node) as bridge:
        bridge.attach(server)
        call(server, "CONFIG", "SET", "save", "3600 1", "replica-ignore-disk-write-errors", "yes")
        (server.directory / "dump.rdb").unlink()
        (server.directory / "dump.rdb").mkdir()
        call(server, "BGSAVE")
        eventually("the save fails", lambda: info(server, "persistence")["rdb_last_bgsave_status"] == "err")
        assert_refused(bridge, "stop-writes-on-bgsave-error")
        bridge.report("--finish", "--no-check")


def test_finish_checks_with_its_own_login_and_needs_only_info(tmp_path, node, server):
    call(server, "ACL", "SETUSER", "checker", "on", ">secret", "+info")
    call(server, "ACL", "SETUSER", "default", "-info")
    call(server, "CONFIG", "SET", "min-replicas-to-write", 1)
    login = ["--to-user", "checker", "--to-password", "secret"]
    with Bridge(tmp_path, node) as bridge:
        bridge.attach(server)
        bridge.program.says("cannot be checked")
        assert_refused(bridge, "INFO")
        assert_refused(bridge, "min-replicas-to-write", *login)
        call(server, "CONFIG", "SET", "min-replicas-to-write", 0)
        pubsub, config = bridge.report("--finish", *login)["warnings"]
        assert "PUBSUB" in pubsub and "CONFIG GET" in config


@contextmanager
def with_index(directory, node, server, form, answers):
    """A bridge for an index of three documents. `answers` stands in for the follower's search module."""
    call(node, *CREATE.replace("SCHEMA", "SKIPINITIALSCAN SCHEMA").split())
    for number in range(3):
        call(node, "HSET", f"item:{number}", "t", number)
    # The target refuses any other definition.
    answers[CREATE] = "OK"
    with front(server, answers) as address:
        to = ["--to", address] if form == "to" else []
        with Bridge(directory, node, "--with", "search", *to) as bridge:
            if not to:
                call(server, "CONFIG", "SET", "replica-announce-port", address.split(":")[1])
                call(server, "REPLICAOF", harness.HOST, bridge.port)
                eventually("FT.CREATE arrives", lambda: info(server, "stats")["unexpected_error_replies"] == "1")
                call(server, "CONFIG", "RESETSTAT")
            yield bridge


@pytest.mark.parametrize(
    ("form", "reply", "cause"),
    [
        ("listen", ["num_docs", 1, "indexing", 0], 'only 1 of 3 documents in the search index "items"'),
        ("to", ["num_docs", b"3", "indexing", b"1"], "still indexing"),
    ],
)
def test_an_incomplete_index_is_refused(tmp_path, node, server, form, reply, cause):
    answers = {"FT.INFO items": reply}
    with with_index(tmp_path, node, server, form, answers) as bridge:
        assert_refused(bridge, cause)
        bridge.program.says(cause)
        answers["FT.INFO items"] = ["num_docs", 3, "indexing", 0]
        assert bridge.report("--finish")["warnings"] == []


def test_a_hidden_ft_info_gives_a_warning(tmp_path, node, server):
    with with_index(tmp_path, node, server, "to", {}) as bridge:
        assert "FT.INFO fails there" in bridge.report("--finish")["warnings"][0]


def test_the_bridge_needs_room_for_the_data_in_its_cgroup(tmp_path, node):
    call(node, "SET", "big", b"x" * 3 * MIB)
    eventually("the node reports the data", lambda: int(info(node, "memory")["used_memory_dataset"]) > 3 * MIB)
    bridge = Bridge(tmp_path, node)
    argv = [*with_cgroup_limit(MIB), *harness.admin_argv(node, *bridge.command, *bridge.arguments)]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 1 and "of memory for one copy of the data" in done.stderr
