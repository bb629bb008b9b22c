"""Backups, archives, standbys, bridges, imports and the change feed follow a rule of prefixes."""

import shutil
from pathlib import Path

import pytest

import bridging
import harness
import importing
import moments
import test_archive
import test_standby
from deployment import databases
from harness import admin
from moments import Program, report
from ports import Client, ask
from test_prefixes import ONLY_CACHE, assert_whole, standalone

pytestmark = pytest.mark.usefixtures("stop_servers")


def empty(directory, *options):
    return harness.Cluster(directory, proxy=True).create(1, *options).nodes[0]


def test_a_backup_restores_into_each_mode_and_can_bring_its_rule(tmp_path):
    source = standalone(tmp_path, 2).nodes[0]
    admin(source, *ONLY_CACHE)
    assert ask(source.port, "CO.PUT", "session:1")[0] == 1
    admin(source, "backup", tmp_path / "backup")
    unsharded, sharded, other_rule = empty(tmp_path, "--standalone"), empty(tmp_path), empty(tmp_path, "--standalone")
    admin(other_rule, "database", "shard", 0, "--only", "session:")
    for target, says in [
        (moments.lone(tmp_path), "keys"),
        (unsharded, "loaded as an unsharded one. To keep its mode, run `cluster-admin database shard 0 --only cache:`"),
        (sharded, "loaded as a sharded one"),
        (other_rule, "spreads 1 tracked key"),
    ]:
        assert says in admin(target, "restore", tmp_path / "backup")
        assert_whole(target)
    admin(other_rule, "restore", tmp_path / "backup", "--replace", "--settings")
    assert databases(other_rule)[0]["rule"] == {"only": ["cache:"]}
    assert_whole(other_rule)

    admin(unsharded, "import", "--from", source.address, "--replace")
    assert_whole(unsharded)


@pytest.mark.long
def test_an_archive_a_standby_and_a_bridge_follow_changes_of_rule(tmp_path):
    source, standby = standalone(tmp_path, 2).nodes[0], empty(tmp_path, "--standalone")
    archive, replica = tmp_path / "archive", importing.source(tmp_path).start()
    with (
        Program(tmp_path, source, "archive", archive) as archiver,
        Program(tmp_path, standby, "standby", "--from", source.address) as follower,
        bridging.Bridge(tmp_path, source) as bridge,
    ):
        follower.says("follows")
        bridge.attach(replica)
        for count, prefix in enumerate(("cache:", "session:"), 1):
            admin(source, "database", "shard", 0, "--only", prefix)
            assert ask(source.port, "MSET", "cache:new", count, "session:new", count) == "OK"
            test_standby.await_moment(standby)
            assert ask(standby.port, "MGET", "cache:new", "session:new") == [str(count)] * 2
            assert databases(standby)[0]["rule"] == {"only": [prefix]}
            bridging.await_agreement(source, [replica])
        test_archive.await_moment(archive)
        archiver.stop()
        assert "copied again" not in follower.output()
        report(standby, "standby", "--promote")
    target = moments.lone(tmp_path)
    admin(target, "restore", archive)
    for node in (standby, target):
        assert_whole(node, 3)


def test_the_change_feed_has_spread_keys_and_those_of_the_home(tmp_path):
    node = standalone(tmp_path, 2).nodes[0]
    admin(node, *ONLY_CACHE)
    with Program(tmp_path, node, "changes") as feed, Client(node.port) as client:

        def has_both():
            assert client.pipeline(["INCR", "cache:fed"], ["INCR", "at-home"])
            return "cache:fed" in feed.output() and "at-home" in feed.output()

        harness.eventually("both keys are reported", has_both)


def test_a_stored_directory_and_a_stored_archive_with_rules_open(tmp_path):
    """Both have the keys of `standalone`, and the rule `--only cache:`."""
    stored = tmp_path / "stored"
    shutil.unpack_archive(Path(__file__).parents[2] / "fixtures/prefixes/stored.tar.xz", stored, filter="data")
    node, target = harness.carousel(tmp_path, shards=2, proxy=True), empty(tmp_path, "--standalone")
    shutil.copytree(stored / "node", node.directory, dirs_exist_ok=True)
    harness.settled([node.start()])
    admin(target, "restore", stored / "archive", "--settings")
    for one in (node, target):
        assert databases(one)[0]["rule"] == {"only": ["cache:"]}
        assert_whole(one)
