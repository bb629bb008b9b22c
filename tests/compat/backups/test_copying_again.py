"""A bridge or a standby that reads slots again never deletes a key that its source has had all along."""

import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import harness
import moments
from bridging import Bridge, Load, assert_no_errors, await_agreement, whole
from harness import eventually
from importing import source as redis_server
from moments import Program, proxy, report
from ports import command_stats
from test_standby import await_moment

pytestmark = pytest.mark.usefixtures("remove_nodes")
LONG = pytest.mark.long
GAP = "copied again, because the source's feed has a gap"


def cluster_node(directory, mode):
    cluster = harness.Cluster(directory, proxy=True).create(1, *["--standalone"] * (mode == "standalone"))
    proxy(cluster.nodes[0]).config_set("feed-backlog", "64kb")
    return cluster.nodes[0]


def names(prefix, count):
    return [f"{prefix}{number}" for number in range(count)]


def fill(node, keys, value):
    with proxy(node) as client:
        for first in range(0, len(keys), 100):
            client.mset(dict.fromkeys(keys[first : first + 100], value))


def overflow_backlogs(node):
    for _ in range(3):
        fill(node, names("noise", 40), "n" * 20_000)


@contextmanager
def stalled(*programs):
    for program in programs:
        program.child.send_signal(signal.SIGSTOP)
    yield
    for program in programs:
        program.child.send_signal(signal.SIGCONT)


@contextmanager
def never_missing(standby, keys):
    def watch():
        with proxy(standby) as client:
            while not done.wait(0.01):
                assert client.exists(*keys) == len(keys)

    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        watcher = pool.submit(watch)
        try:
            yield
        finally:
            done.set()
        watcher.result()


@pytest.mark.parametrize(
    ("mode", "cause", "reason"),
    [
        ("standalone", "stall", GAP),
        ("standalone", "shard", "copied again, because a database has changed its mode"),
        ("standalone", "shard unshard", ""),
        pytest.param("standalone", "crash", GAP, marks=LONG),
        pytest.param("sharded", "stall", GAP, marks=LONG),
        pytest.param("sharded", "unshard shard", "", marks=LONG),
    ],
)
def test_followers_of_a_bridge_get_only_what_differs(tmp_path, mode, cause, reason):
    node = cluster_node(tmp_path, mode)
    target, replica = followers = [redis_server(tmp_path).start() for _ in range(2)]
    kept = names("kept", 200) + names("{changed}", 100)
    fill(node, [*kept, "gone", "changed", "expiring"], "old")
    proxy(node).sadd("{changed}big", *names("member", 2000))
    if cause not in ("stall", "crash"):
        proxy(node).config_set("feed-backlog", "64mb")
    with Bridge(tmp_path, node, "--to", target.address) as writer, Bridge(tmp_path, node) as listener:
        listener.attach(replica)
        with harness.Raw(target.port) as at_target, harness.Raw(replica.port) as at_replica:
            for watcher in (at_target, at_replica):
                watcher.call("WATCH", *kept, "{changed}big")
            with stalled(writer.program, listener.program):
                proxy(node).pipeline().delete("gone").mset({"changed": 1, "new": 1}).expire("expiring", 9000).execute()
                if cause == "stall":
                    overflow_backlogs(node)
                elif cause == "crash":
                    node.kill()
                    node.start()
                    eventually("the node serves", lambda: harness.is_whole(node))
                else:
                    for change in cause.split():
                        harness.admin(node, "database", change, 0)
            for bridge in (writer, listener):
                bridge.program.says(reason)
            await_agreement(node, [target], [replica])
            for watcher in (at_target, at_replica):
                watcher.call("MULTI")
                assert watcher.call("EXEC") == b"*0\r\n", "an unchanged key was written or deleted"
    assert_no_errors(*followers)


@LONG
def test_a_restarted_bridge_says_why_it_copies_and_deletes_only_what_is_gone(tmp_path):
    node, target = moments.lone(tmp_path), redis_server(tmp_path).start()
    fill(node, names("key", 50), "old")
    with Bridge(tmp_path, node, "--to", target.address) as bridge:
        assert "copied again" not in bridge.program.output()
        bridge.kill()
        proxy(node).delete("key0")
        bridge.start().program.says("copied again, because the bridge has restarted")
    assert command_stats(target)["del"]["calls"] == 1


@pytest.mark.parametrize("mode", ["standalone", pytest.param("sharded", marks=LONG)])
def test_all_types_are_exact_after_gaps_under_writes(tmp_path, mode):
    node, standby, target = cluster_node(tmp_path, mode), cluster_node(tmp_path, mode), redis_server(tmp_path).start()
    with (
        Program(tmp_path, standby, "standby", "--from", node.address) as follower,
        Bridge(tmp_path, node, "--to", target.address) as bridge,
    ):
        with Load(node, databases=(0, 1)) as load:
            follower.says("follows")
            for _ in range(harness.size(1, 8)):
                await_moment(standby)
                with stalled(follower, bridge.program):
                    load.go_on(30)
                    overflow_backlogs(node)
            follower.says(GAP)
        copy = whole(standby)
        copy.name = standby.name
        await_agreement(node, [copy], [target])


@pytest.mark.parametrize(
    ("mode", "limit"),
    [
        ("standalone", "38mb"),
        pytest.param("standalone", "56mb", marks=LONG),
        pytest.param("sharded", "38mb", marks=LONG),
    ],
)
def test_a_standby_without_memory_for_both_copies_is_overwritten_in_place(tmp_path, mode, limit):
    """The standby holds 45 MB. With the lower limit, it is full until it has deleted what the source no longer has."""
    node, standby = cluster_node(tmp_path, mode), cluster_node(tmp_path, mode)
    kept, gone, new = names("kept", 2000), names("gone", 2500), names("new", 200)
    fill(node, kept + gone, "a" * 10_000)
    with Program(tmp_path, standby, "standby", "--from", node.address) as follower:
        follower.says("follows")
        with never_missing(standby, kept[::40]):
            with stalled(follower):
                proxy(standby).config_set("maxmemory", limit)
                proxy(node).delete(*gone)
                fill(node, kept + new, "b" * 10_000)
            follower.says(GAP)
            eventually("it has the new keys", lambda: proxy(standby).exists(*new) == len(new))
            eventually("it has a whole moment", lambda: moments.run(standby, "standby", "--status")[0] == 0)
            await_moment(standby)
    assert proxy(standby).dbsize() == len(kept + new)
    assert set(proxy(standby).mget(kept[::10] + new)) == {b"b" * 10_000}


def test_a_user_who_may_not_read_the_standby_gets_a_warning_and_a_copy(tmp_path):
    node, standby = cluster_node(tmp_path, "standalone"), cluster_node(tmp_path, "standalone")
    proxy(standby).execute_command("ACL", "SETUSER", "default", "-carousel|readslot")
    with Program(tmp_path, standby, "standby", "--from", node.address) as follower:
        follower.says("follows")
        with stalled(follower):
            overflow_backlogs(node)
            proxy(node).set("last", 1)
        follower.says("+carousel|readslot")
        eventually("it has the last key", lambda: proxy(standby).exists("last"))


@LONG
def test_an_interrupted_copy_of_a_large_database_keeps_all_keys(tmp_path):
    node, standby = cluster_node(tmp_path, "standalone"), cluster_node(tmp_path, "standalone")
    keys, command = names("key", 20_000), (tmp_path, standby, "standby", "--from", node.address)
    fill(node, keys, "a" * 10_000)
    with Program(*command) as follower:
        follower.says("follows").stop()
    fill(node, keys, "b" * 10_000)

    def letters():
        return {value[:1] for value in proxy(standby).mget(keys[::200])}

    with never_missing(standby, keys[::200]):
        with Program(*command):
            eventually("the copy has begun", lambda: b"b" in letters())
        is_interrupted = b"a" in letters() and "no whole moment" in moments.run(standby, "standby", "--status")[1]
        assert proxy(standby).dbsize() == len(keys)
        with Program(*command) as follower:
            follower.says("follows")
            assert not is_interrupted or "because the standby holds no whole moment" in follower.output()
            assert letters() == {b"b"} and report(standby, "standby", "--status")["state"] == "standby"
