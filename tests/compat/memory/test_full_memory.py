"""Full nodes: fragmentation, eviction across shards and nodes, catching up, repair and growth."""

import time

import pytest

import harness
import healing
from deployment import databases
from full_memory import (
    MIB,
    assert_equal_copies,
    fill,
    limited,
    lose_disk,
    number,
    peaks,
    promised_bytes,
    resident_bytes,
    send,
)
from harness import eventually
from ports import SHARDS, Client, ask


def keys_in(node, database=0):
    with Client(node.proxy_port) as client:
        return client.pipeline(["SELECT", database], ["DBSIZE"])[1]


def waste(node):
    return number(node, "allocator_frag_bytes")


def fragment(node, sizes, mib):
    """Leaves one in eight values of each size: strings, and items of one hash and one sorted set."""
    for size in sizes:
        names = [f"{size}:{n}".ljust(size) for n in range(mib * MIB // 3 // size)]
        writes = (it for name in names for it in (["SET", name, 1], ["HSET", "h", name, 1], ["ZADD", "z", 1, name]))
        assert not send(node, writes, size)
        del names[::8]
        deletes = (it for name in names for it in (["DEL", name], ["HDEL", "h", name], ["ZREM", "z", name]))
        assert not send(node, deletes, size)


@pytest.mark.long
def test_primaries_and_replicas_defragment_once_that_is_turned_on():
    with limited(3, 0, "noeviction", "--activedefrag", "no") as nodes:
        healing.form(nodes)
        fragment(nodes[0], [1100], 40)
        # Small records in the backlog cannot move, and would keep their pages. Large ones displace them.
        assert not send(nodes[0], (["SET", f"large{n % 100}", b"v" * 64_000] for n in range(2_500)), 64_000)
        for node in nodes:
            eventually("it is fragmented", lambda node=node: waste(node) > 20 * MIB)
            assert number(node, "active_defrag_hits") == 0
            before = waste(node)
            assert ask(node.port, "CONFIG", "SET", "activedefrag", "yes") == "OK"
            eventually("it is compact", lambda node=node, before=before: waste(node) < before / 3)
            eventually("it stops", lambda node=node: number(node, "active_defrag_running") == 0)
            assert number(node, "active_defrag_key_hits") > 0
        assert_equal_copies(nodes)


@pytest.mark.long
def test_drifting_sizes_keep_the_promise_also_while_loading():
    with limited(1, 80, "noeviction", "--auto-aof-rewrite-percentage", "0") as (node,), peaks([node]) as highest:
        fragment(node.start(), [1100, 1700, 2200, 3500], 40)
        keys = keys_in(node)
        node.kill()
        node.start()
        eventually("it has loaded", lambda: keys_in(node) == keys)
        assert highest[node] < promised_bytes(80 * MIB, SHARDS)
        eventually("it settles", lambda: resident_bytes(node) < 60 * MIB)


@pytest.mark.plain
@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru", "allkeys-lru"])
def test_status_says_when_writes_get_oom(policy):
    with limited(3, 16, policy) as nodes:
        first = healing.form(nodes)[0]
        is_refused = bool(fill(first, "k", 4_500, 4_000))
        assert is_refused == (policy != "allkeys-lru")
        eventually("it agrees", lambda: ("get OOM" in harness.try_admin(first, "status").stdout) == is_refused)
        assert not is_refused or harness.try_admin(first, "status").returncode == healing.FOUND_A_PROBLEM
        assert not send(first, [["FLUSHALL"]], 0)
        eventually("the note is gone", lambda: "get OOM" not in harness.admin(first, "status"))


@pytest.mark.plain
def test_status_and_doctor_say_that_a_lone_node_is_full():
    with limited(1, 16, "noeviction") as (node,):
        assert fill(node.start(), "k", 4_500, 4_000)
        for command in ("status", "doctor"):
            done = harness.try_admin(node, command)
            assert done.returncode == healing.FOUND_A_PROBLEM, done.stdout
            assert "get OOM" in done.stdout and "docs/operate/memory.md" in done.stdout


def test_large_writes_wait_for_the_eviction_of_small_keys():
    with limited(1, 16, "allkeys-lru") as (node,):
        assert not fill(node.start(), "small", 100_000, 100)
        with Client(node.port) as client:
            for first in range(0, 100, 20):
                writes = [["SET", n, b"v" * 500_000] for n in range(first, first + 20)]
                assert client.pipeline(*writes) == ["OK"] * 20
                assert number(node, "used_memory_dataset") < 18 * MIB


@pytest.mark.plain
@pytest.mark.parametrize("policy", ["volatile-lru", "allkeys-lru"])
def test_one_database_takes_the_memory_of_an_idle_one(policy):
    with limited(3, 32, policy) as nodes:
        healing.form(nodes, "--unsharded")
        assert not fill(nodes[0], "page", 8_000, 4_000, "EX", 9_000, database=1)
        # LRU counts seconds, and a difference of one means nothing.
        time.sleep(3)
        assert not fill(nodes[0], "job", 4_500, 4_000)
        assert keys_in(nodes[0]) >= 4_300 and keys_in(nodes[0], 1) > 500
        if policy == "volatile-lru":
            errors = fill(nodes[0], "more", 4_000, 4_000)
            assert errors and all(error.text.startswith("OOM") for error in errors)
            assert (keys_in(nodes[0]), keys_in(nodes[0], 1)) == (8_500 - len(errors), 0)


@pytest.mark.parametrize(
    "has_log", [pytest.param(True, marks=pytest.mark.long), False], ids=["from the log", "by a transfer"]
)
@pytest.mark.long
def test_a_big_slot_catches_up_without_a_second_copy(has_log):
    # Each value takes 16 KiB, so two copies alone would reach the bound.
    keys, size, bound = 6_400, 16_000, promised_bytes(128 * MIB, SHARDS)
    with limited(3, 128, "noeviction") as nodes:
        healing.form(nodes, "--unsharded")
        (primary,) = (node for node in nodes if node.address == databases(nodes[0])[0]["primary"])
        other, replica = (node for node in nodes if node is not primary)
        assert not fill(primary, "k", keys, size)
        harness.settled(nodes, balanced=True)
        replica.stop()
        assert not fill(primary, "k", 500, 15_000)
        if not has_log:
            # Another number of shards rewrites the logs.
            healing.kill([primary, other])
            for node in (primary, other):
                node.argv += ["--shards", "3"]
            harness.start_all([primary, other])
            healing.write(primary, {"k0": "new"})
        with peaks([replica]) as highest:
            replica.start()
            assert_equal_copies(nodes)
            assert (number(primary, "log_catch_ups") > 0) == has_log
            # Now its log has both copies.
            replica.kill()
            replica.start()
            assert_equal_copies(nodes)
        assert highest[replica] < bound and keys_in(replica) == keys


@pytest.mark.long
def test_a_database_that_has_shrunk_catches_up_before_one_that_has_grown():
    with limited(3, 128, "noeviction") as nodes:
        first, _, away = healing.form(nodes, "--unsharded")
        assert not fill(first, "k", 6_000, 16_000, database=1)
        away.stop()
        # So that the shrinking takes longer to replay than the growth.
        assert not fill(first, "k", 6_000, 16_000, database=1)
        assert not send(first, (["DEL", f"k{n}"] for n in range(5_500)), 0, database=1)
        assert not fill(first, "k", 5_500, 16_000)
        with peaks([away]) as highest:
            away.start()
            assert_equal_copies(nodes)
        assert highest[away] < promised_bytes(128 * MIB, SHARDS) and keys_in(away) == 5_500


@pytest.mark.parametrize(("emptied", "filled"), [(1, 0), pytest.param(0, 1, marks=pytest.mark.long)])
def test_nothing_is_evicted_for_stale_copies(emptied, filled):
    with limited(3, 128, "allkeys-lru") as nodes:
        first, _, away = healing.form(nodes)
        harness.admin(first, "database", "unshard", "1")
        assert not fill(first, "k", 6_000, 16_000, database=emptied)
        harness.settled(nodes, balanced=True)
        away.stop()
        assert not send(first, [["FLUSHDB"]], 0, database=emptied)
        assert not fill(first, "k", 6_000, 16_000, database=filled)
        with peaks([away]) as highest:
            away.start()
            assert_equal_copies(nodes)
        assert keys_in(first, filled) == 6_000 and highest[away] < promised_bytes(128 * MIB, SHARDS)


@pytest.mark.plain
@pytest.mark.long
def test_a_node_that_returns_with_a_lower_limit_costs_only_the_difference():
    with limited(3, 64, "allkeys-lru") as nodes:
        first, _, away = healing.form(nodes, "--unsharded")
        assert not fill(first, "old", 7_000, 8_000)
        away.stop()
        # More than the slot's size, so it gets a transfer.
        assert not fill(first, "new", 15_000, 8_000)
        away.argv += ["--maxmemory", "52mb"]
        away.start()
        eventually("the copy fits", lambda: keys_in(first) < 6_000)
        assert_equal_copies(nodes)
        assert keys_in(first) > 4_800


@pytest.mark.plain
@pytest.mark.parametrize(
    ("policy", "options"),
    [
        pytest.param("allkeys-lru", [], marks=pytest.mark.long),
        pytest.param("noeviction", [], marks=pytest.mark.long),
        ("allkeys-lru", ["--unsharded"]),
    ],
)
def test_a_full_cluster_replaces_a_node_by_an_equal_one_but_not_by_a_smaller(policy, options):
    with limited(3, 32, policy) as nodes:
        first, _, victim = healing.form(nodes, *options)
        assert bool(fill(first, "k", 9_000, 4_000)) == (policy == "noeviction")
        keys = keys_in(first)
        lose_disk(victim)
        healing.await_primaries(first, nodes[:2])
        assert ask(victim.start().port, "CONFIG", "SET", "maxmemory", "24mb") == "OK"
        replace = ["add-node", victim.address, "--replace", victim.id, "--wait"]
        assert "maxmemory" in harness.try_admin(first, *replace).stderr
        assert victim.id in [member["id"] for member in healing.status(first)["nodes"]]
        assert ask(victim.port, "CONFIG", "SET", "maxmemory", "32mb") == "OK"
        done = harness.try_admin(first, *replace)
        assert done.returncode == 0 and "nearly full" in done.stdout + done.stderr, done
        assert_equal_copies(nodes)
        assert keys_in(first) >= keys * (1 if policy == "noeviction" else 0.85)


@pytest.mark.plain
def test_growth_and_draining_spread_unsharded_databases():
    with limited(5, 32, "noeviction") as nodes:
        first = healing.form(nodes[:4])[0]
        harness.admin(first, "database", "unshard", "0", "1", "2", "3")
        for database in range(4):
            assert not fill(first, "k", 1_600, 4_000, database=database)

        def copies(node):
            return number(node, "used_memory_dataset") // (1_600 * 4_096)

        def await_copies(members, counts):
            eventually(f"the nodes have {counts} databases", lambda: sorted(map(copies, members)) == counts)

        nodes[4].start()
        harness.admin(first, "reconcile", *(node.address for node in nodes))
        await_copies(nodes, [2, 2, 2, 3, 3])
        # A node with three copies can give one to each node with two. One with two may find only full takers.
        *staying, leaving = sorted(nodes[1:], key=copies)
        harness.admin(first, "remove-node", leaving.address, "--wait")
        await_copies([first, *staying], [3, 3, 3, 3])
        assert not fill(first, "more", 600, 4_000)
        refused = harness.try_admin(first, "remove-node", staying[0].address)
        assert "maxmemory" in refused.stderr and not healing.status(first)["rebalance"]
