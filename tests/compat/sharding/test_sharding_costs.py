"""The metrics, `database list` and `doctor` show what spread prefixes cost."""

import re
import shlex
import urllib.request
from collections import Counter

import pytest

import harness
from harness import admin
from moments import report
from ports import ask

pytestmark = pytest.mark.usefixtures("stop_servers")
SAMPLE = re.compile(r'^carousel_(\w+)_total\{db="db0"\} (\d+)$', re.MULTILINE)
WRITE_BOTH = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])"


def metrics(cluster):
    """The sums over all nodes, by name."""
    sums = Counter()
    for node in cluster.nodes:
        text = urllib.request.urlopen(f"http://{node.admin_address}/metrics", timeout=20).read().decode()
        assert "tags:" not in text, "the metrics show a part of a key's name"
        for name, value in SAMPLE.findall(text):
            sums[name] += int(value)
    return sums


def costly(node):
    return [note for note in report(node, "doctor")["notes"] if "costly" in note]


def test_a_costly_prefix_is_counted_and_named_and_the_command_brings_it_back(tmp_path):
    cluster = harness.Cluster(tmp_path, shards=3, admin=True).create(3, "--standalone")
    node = cluster.nodes[0]
    admin(node, "database", "shard", 0)
    assert ask(node.port, "SADD", "tags:1", "x" * 10_000) == 1
    for one in cluster.nodes:
        assert ask(one.port, "GET", "cache:1") is None
        assert ask(one.port, "MGET", "cache:1", "cache:2") == [None, None]
        assert ask(one.port, "SUNIONSTORE", "tags:2", "tags:1", "tags:3") == 1
    assert costly(node) == []

    assert ask(node.port, "SETRANGE", "job:large", 65 << 20, "x") > 0
    assert ask(node.port, "EVAL", WRITE_BOTH, 1, "queue:{a}", "job:large").text.startswith("LIMIT ")
    assert ask(node.port, "DEL", "job:large") == 1
    counted = metrics(cluster)
    assert (counted["cross_slot_requests"], counted["cross_slot_limit_errors"]) == (7, 1)
    assert 50_000 < counted["cross_slot_copied_bytes"] < 51_000
    listed = {cost["prefix"]: cost for cost in report(node, "database", "list")["costs"]}
    assert (listed["cache:"]["requests"], listed["job:"]["limit_errors"]) == (3, 1)
    assert (listed["cache:"]["copied_bytes"], listed["queue:"]["limit_errors"]) == (0, 1)
    assert 50_000 < listed["tags:"]["copied_bytes"] < 51_000
    assert re.search(r"tags: +3 +0 +4\d\.\d KiB +0", admin(node, "database", "list"))

    (note,) = costly(node)
    assert "'queue:' has had 1 LIMIT error" in note and "cache:" not in note
    command = shlex.split(re.search(r"run 'cluster-admin (.*)'", note)[1])
    assert command == ["database", "shard", "0", "--except", "job:", "--except", "queue:"]
    admin(node, *command)
    for number, one in enumerate(cluster.nodes, 1):
        assert ask(one.port, "EVAL", WRITE_BOTH, 1, "queue:{a}", "job:1") == number
    assert metrics(cluster)["cross_slot_scripts"] == 1
    assert costly(node) == []
