"""A request that removes a range of a sorted set makes a short record, unless a reader needs the members."""

import json
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

import harness
from deployment import failed, primary_of
from harness import eventually
from moments import Program
from ports import Client, ask, info

pytestmark = pytest.mark.usefixtures("stop_servers")


def name(number):
    return f"{number:04}".ljust(1000, "x")


def fill(client, count):
    assert client.call("ZADD", "jobs", *(word for n in range(count) for word in (n // 4, name(n)))) == count


def test_replicas_and_a_restarted_primary_remove_the_same_members_by_short_records(tmp_path):
    cluster = harness.Cluster(tmp_path, shards=3, lease_ms=harness.SHORT_LEASE_MS).create(3, "--standalone")
    primary = primary_of(cluster)
    other = next(node for node in cluster.nodes if node is not primary)
    with Client(other.port) as client:
        fill(client, 2000)
        before = int(info(primary, "persistence")["aof_current_size"])
        removals = [["ZREMRANGEBYSCORE", "jobs", "-inf", "(100"], ["ZREMRANGEBYRANK", "jobs", 1, 601]]
        assert client.pipeline(*removals) == [400, 601]
        assert len(client.call("ZPOPMAX", "jobs", 498)) == 2 * 498
        assert 0 < int(info(primary, "persistence")["aof_current_size"]) - before < 200_000
    expected = [name(400), *map(name, range(1002, 1502))]
    with failed(cluster, primary):
        eventually("a replica serves", lambda: ask(other.port, "ZRANGE", "jobs", 0, -1) == expected)
    cluster.admin("check", "--deep")


def test_a_lone_node_makes_a_short_record_on_each_thread(tmp_path):
    node = harness.carousel(tmp_path, shards=3).start()
    with ExitStack() as stack:
        for client in [stack.enter_context(Client(node.port)) for _ in range(6)]:
            fill(client, 2000)
            before = int(info(node, "persistence")["aof_current_size"])
            assert client.call("ZREMRANGEBYRANK", "jobs", 0, -2) == 1999
            assert int(info(node, "persistence")["aof_current_size"]) - before < 200_000
            assert client.call("DEL", "jobs") == 1


def test_a_reader_of_the_feed_gets_the_members(tmp_path):
    node, cursor = harness.Cluster(tmp_path).create(3, "--standalone").nodes[0], tmp_path / "cursor"
    with Client(node.port) as client, Program(tmp_path, node, "changes", "--cursor-file", cursor) as reader:
        fill(client, 20)
        eventually("the feed has begun", cursor.exists)
        assert client.call("ZREMRANGEBYRANK", "jobs", 0, 9) == 10
        eventually("the change", lambda: "zrem" in reader.output() and reader.output().endswith("\n"))
        (line,) = (json.loads(line) for line in reader.output().splitlines() if "zrem" in line)
    assert line["arguments"] == [name(number) for number in range(10)]


def test_a_stored_log_with_ranges_opens(tmp_path):
    """`small` had the members 0 to 9 and `big` 0 to 299, scored by their numbers. The ranks 2 to -3 were removed."""
    node = harness.carousel(tmp_path, shards=1)
    shutil.unpack_archive(Path(__file__).parents[2] / "fixtures/ranges/lone.tar.xz", node.directory, filter="data")
    with Client(node.start().port) as client:
        assert client.call("ZRANGE", "small", 0, -1) == ["0", "1", "8", "9"]
        assert client.call("ZRANGE", "big", 0, -1) == ["0", "1", "298", "299"]
