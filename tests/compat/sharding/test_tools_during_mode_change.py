"""The tools work on a database that is changing its mode, or refuse before they change anything."""

from contextlib import contextmanager

import pytest

import harness
import importing
from bridging import Bridge
from harness import admin, eventually
from moments import Program, refusal, report
from ports import Client, ask
from test_mode_change_pieces import EARLY, KEYS, LATE, VALUE, half_sharded, scan, small_pieces

__all__ = ["small_pieces"]
pytestmark = pytest.mark.usefixtures("stop_servers")
MODES = pytest.mark.parametrize("mode", ["--standalone", "--unsharded"])


def filled(directory, mode):
    cluster = harness.Cluster(directory, shards=3, proxy=True).create(3, mode)
    with Client(cluster.nodes[0].proxy_port) as client:
        for first in range(0, KEYS, 200):
            assert set(client.pipeline(*(["SET", f"key:{n}", VALUE] for n in range(first, first + 200)))) == {"OK"}
    return cluster


@contextmanager
def mixed(directory, cluster):
    """Database 0 stays mixed, because a node is down. A flush would end the session that stops it at first."""
    node, _, last = cluster.nodes
    with half_sharded(directory, node) as command:
        last.stop()
        eventually("the session is closed", lambda: command.release() in (0, 1))
        yield node
        assert report(node, "database", "list")["mode_change"]["databases"] == [0]
        last.start()
        eventually("the change ends", lambda: "mode_change" not in report(node, "database", "list"))


@MODES
@pytest.mark.long
def test_a_restore_and_an_import_replace_the_keys_of_a_mixed_database(tmp_path, mode):
    cluster = filled(tmp_path, mode)
    backup, source = tmp_path / "backup", importing.source(tmp_path).start()
    admin(cluster.nodes[0], "backup", backup)
    importing.fill(source, 500)
    importing.call(source, "RPUSH", EARLY, *range(1000))
    with mixed(tmp_path, cluster) as node:
        assert "Nothing was written" in refusal(node, "restore", backup, "--replace", "--settings")
        assert len(scan(node)) == KEYS

        imported = report(node, "import", "--from", source.address, "--replace", "--verify")
        assert imported["keys_written"] == imported["verification"]["compared"] == 501
        assert ask(node.proxy_port, "MSET", f"{{{EARLY}}}new", 1, LATE, 1) == "OK"
        differences = report(node, "import", "--from", source.address, "--verify-only", code=3)["verification"]
        assert {one["key"] for one in differences["differences"]} == {f"{{{EARLY}}}new", LATE}

        admin(node, "restore", backup, "--replace")
        assert len(scan(node)) == KEYS
    assert ask(node.proxy_port, "DBSIZE") == KEYS


@MODES
def test_the_other_tools_read_load_and_lock_a_mixed_database(tmp_path, mode):
    node = filled(tmp_path, mode).nodes[0]
    with half_sharded(tmp_path, node):
        admin(node, "check", "--deep")
        assert report(node, "export", "--rdb", tmp_path / "dump.rdb")["keys"] == KEYS
        for name in (EARLY, f"{{{LATE}}}other"):
            assert "held" in admin(node, "lock", name, "--", "echo", "held")
        admin(node, "load", "--fill", "--keys", 500)
        admin(node, "load", "--verify", "--keys", 500)


@pytest.mark.long
def test_a_bridge_and_a_standby_that_begin_during_a_change_end_with_all_keys(tmp_path):
    node = filled(tmp_path, "--standalone").nodes[0]
    follower, standby = importing.source(tmp_path).start(), harness.Cluster(tmp_path, proxy=True).create(1).nodes[0]
    with half_sharded(tmp_path, node) as command:
        bridge = Bridge(tmp_path, node, "--to", follower.address)
        with (
            Program(tmp_path, node, *bridge.command, *bridge.arguments) as bridging,
            Program(tmp_path, standby, "standby", "--from", node.address) as following,
        ):
            # A bridge waits for the end of the change, but a standby follows it.
            bridging.says("mode")
            following.says("follows")
            assert len(ask(standby.proxy_port, "KEYS", "key:*")) == KEYS
            bridge.failure("--finish")
            assert ask(node.port, "SET", "key:0", "still writable") == "OK"
            command.release()
            bridging.says("the target follows")
            assert len(ask(follower.port, "KEYS", "key:*")) == KEYS
            eventually("the standby has followed the change", lambda: ask(standby.port, "DBSIZE") == KEYS)
            assert ask(standby.proxy_port, "GET", "key:0") == "still writable"
