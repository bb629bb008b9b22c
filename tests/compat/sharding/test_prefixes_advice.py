"""The advice on sharding sees real requests at every node, keeps what it has seen, and says what it does not know."""

import itertools
import json
import string

import pytest

import harness
from deployment import failed, primary_of
from harness import admin, eventually
from moments import report
from ports import Client, ask, multi

pytestmark = pytest.mark.usefixtures("stop_servers")
CLAIM = "local id = redis.call('LPOP', KEYS[1]) redis.call('HSET', ARGV[1] .. id, 'state', 'active') return id"
READ_BOTH = "redis.call('EXISTS', KEYS[1]) return redis.call('EXISTS', KEYS[2])"


def standalone(directory, **options):
    return harness.Cluster(directory, shards=3, **options).create(3, "--standalone")


def fill(node, pattern, count, size):
    with Client(node.port) as client:
        for first in range(0, count, 50):
            requests = (["SET", pattern.format(n), "x" * size] for n in range(first, min(first + 50, count)))
            assert set(client.pipeline(*requests)) == {"OK"}


def claim(node, queue, jobs):
    """Runs a script that writes, and then uses an undeclared key. Its queue is large enough to be worth a warning."""
    assert ask(node.port, "RPUSH", queue, 7, "x" * 5000) == 2
    assert ask(node.port, "EVAL", CLAIM, 1, queue, jobs) == "7"
    assert ask(node.port, "DEL", queue) == 1


def advice(node, *options):
    return report(node, "database", "shard", 0, *options, "--dry-run")["advice"][0]


def uses(node):
    return {one["prefix"]: one["uses"] for one in json.loads(ask(node.port, "CAROUSEL", "PREFIXES"))[0]["prefixes"]}


def seen(node, prefix, request):
    """Repeats a request until its prefix has a use, because a frequent kind can hide another for a second."""

    def is_seen():
        request()
        return any(uses(node).get(prefix, {}).values())

    eventually(f"{prefix} is seen", is_seen)


def names(count):
    return [
        "".join(letters) for letters in itertools.islice(itertools.product(string.ascii_lowercase, repeat=3), count)
    ]


def test_commands_on_several_keys_and_free_locks_are_seen_beside_frequent_ones(tmp_path):
    cluster = standalone(tmp_path)
    for name, node in zip("abc", cluster.nodes, strict=True):
        with Client(node.port) as client:
            assert client.call("SADD", f"{name}tag:1", *range(2_000)) == 2_000
            session = client.call("CO.OPEN", "busy:lock", 60_000)
            busy = [["MGET", "busy:1", "busy:2"], ["CO.LOCK", "busy:lock", session, 1]] * 20
            busy.append(["CO.UNLOCK", "busy:lock", session, 1])
            lock = [[command, f"{name}cron:lock", session, 1] for command in ("CO.LOCK", "CO.UNLOCK")]
            for prefix, requests in [
                ("cache:", [["MGET", f"{name}cache:1", f"{name}cache:2"]]),
                ("tag:", [["SINTERSTORE", f"{name}tag:both", f"{name}tag:1", f"{name}tag:2"]]),
                ("cron:", lock),
            ]:
                seen(node, name + prefix, lambda client=client, all=busy + requests: client.pipeline(*all))
            assert client.call("CO.CLOSE", "busy:lock", session) == 1
    found = uses(cluster.nodes[0])
    for name in "abc":
        assert found[f"{name}cache:"]["commands"] == {"MGET": False}
        assert found[f"{name}tag:"]["commands"] == {"SINTERSTORE": True}
        assert found[f"{name}cron:"]["has_locks"]
    commands, locks = advice(cluster.nodes[0], "--except", "busy:")["warnings"]
    assert commands.startswith("SINTERSTORE on") and all(f"'{name}tag:'" in commands for name in "abc")
    assert locks.startswith("locks") and all(f"'{name}cron:'" in locks for name in "abc")


def test_all_keys_of_a_script_are_measured_before_it_deletes_them(tmp_path):
    cluster = standalone(tmp_path)
    declared = "return redis.call('UNLINK', unpack(KEYS))"
    undeclared = "for n = 0, 299 do redis.call('UNLINK', ARGV[1] .. n) end return 300"
    for name, node in zip("abc", cluster.nodes, strict=True):
        fill(node, name + "page:{}", 300, 1_000)
        fill(node, name + "part:{}", 300, 1_000)
        assert ask(node.port, "EVAL", f"{declared} -- {name}", 300, *(f"{name}page:{n}" for n in range(300))) == 300
        assert ask(node.port, "EVAL", f"{undeclared} -- {name}", 0, f"{name}part:") == 300
    found = uses(cluster.nodes[0])
    assert len(found) == 6 and all(300_000 < one["copied_bytes"] < 400_000 for one in found.values()), found

    node = cluster.nodes[0]
    fill(node, "big:{}", 140, 500_000)
    assert ask(node.port, "EVAL", declared, 140, *(f"big:{n}" for n in range(140))) == 140
    [warning] = advice(node, "--only", "big:")["warnings"]
    assert "'big:' would fail with LIMIT" in warning


def test_a_rule_that_parts_a_hash_tag_is_judged_by_what_its_scripts_would_copy(tmp_path):
    cluster = standalone(tmp_path)
    put = "redis.call('ZADD', KEYS[2], 1, 'a') return redis.call('HSET', KEYS[1], 'a', 1)"
    assert ask(cluster.nodes[0].port, "HSET", "cache:users", "large", "x" * 2**20) == 1
    for node in cluster.nodes:
        assert ask(node.port, "EVAL", put, 2, "cache:users", "timeouts:{cache:users}") in (0, 1)
        for prefix in ("cache:", "timeouts:"):
            parted = advice(node, "--only", prefix)
            assert parted["affects_scripts"] and "between nodes: up to 1." in parted["warnings"][0]
        assert advice(node)["warnings"] == advice(node, "--only", "cache:", "--only", "timeouts:")["warnings"] == []


def test_new_prefixes_displace_old_ones_and_a_displaced_script_is_not_called_safe(tmp_path):
    cluster = standalone(tmp_path)
    first, second, third = cluster.nodes
    fill(first, "cache:{}", 200, 1_000)
    fill(first, "old:{}", 200, 1_000)
    fill(first, "jobs:{}:data", 200, 1_000)
    claim(first, "old:waiting", "old:job")
    assert ask(second.port, *["MSET", *(word for name in names(400) for word in (f"{name}:page", 1))]) == "OK"
    claim(third, "jobs:waiting", "jobs:job")
    found = advice(first)
    assert found["is_incomplete"] and found["suggested"][3:] == ["--only", "cache:"]
    assert "'old:'" in found["warnings"][0] and "'jobs:'" in found["warnings"][0]

    eventually("time has passed", lambda: advice(first)["watched_s"] > found["watched_s"] + 1)
    assert ask(second.port, "EVAL", "return 1", 400, *(f"new{name}:page" for name in names(400))) == 1
    eventually("all nodes have forgotten it", lambda: not uses(third)["old:"]["scripts"])
    assert advice(third)["suggested"][3:] == ["--only", "cache:"]
    assert "unknown whether scripts or locks use 'old:'" in advice(first, "--only", "old:")["warnings"][0]


def test_the_advice_outlasts_a_failover_and_a_rolling_restart(tmp_path):
    cluster = standalone(tmp_path, lease_ms=harness.SHORT_LEASE_MS)
    fill(cluster.nodes[0], "cache:{}", 200, 1_000)
    eventually("the primary has watched", lambda: advice(cluster.nodes[0])["watched_s"] >= 2)
    claim(cluster.nodes[0], "jobs:waiting", "jobs:job")

    def knows(node):
        [found] = json.loads(ask(node.port, "CAROUSEL", "PREFIXES"))
        return found["watched_s"] >= 2 and uses(node)["jobs:"]["scripts"]

    def wait_for_sharing():
        """The nodes tell each other once a second. No command shows what a single node knows."""
        watched_s = eventually("it is known", lambda: advice(cluster.nodes[0])["watched_s"])
        eventually("time has passed", lambda: advice(cluster.nodes[0])["watched_s"] > watched_s + 2)

    wait_for_sharing()
    primary = primary_of(cluster)
    with failed(cluster, primary):
        assert knows(next(node for node in cluster.nodes if node is not primary))
    for node in cluster.nodes:
        node.stop()
        node.start()
        cluster.settled()
    for node in cluster.nodes:
        assert knows(node)
    assert "Do not shard all keys of database 0" in harness.try_admin(cluster.nodes[0], "doctor").stdout


@pytest.mark.plain
def test_a_short_watch_is_named_and_doctor_does_not_recommend_all_keys_after_it(tmp_path):
    cluster = standalone(tmp_path, settings=["--maxmemory", "64mb"])
    node = cluster.nodes[0]
    fill(node, "cache:{}", 370, 100_000)
    doctor = json.loads(harness.try_admin(node, "doctor", "--json").stdout)
    [note] = [note for note in doctor["notes"] if "time to add nodes" in note]
    assert "run 'cluster-admin database shard 0 --dry-run'" in note and "requests of the last" in note
    assert ask(node.port, "FLUSHDB") == ask(node.port, "SET", "cache:1", 1) == "OK"
    said = admin(node, "database", "shard", 0)
    assert "requests of the last" in said and "warning" not in said


def test_small_requests_get_a_warning_only_if_they_are_frequent(tmp_path):
    cluster = standalone(tmp_path)
    script = ["EVAL", READ_BOTH, 2, "limit:user", "limit:address"]
    requests = [script, *multi(["INCR", "account:1"], ["DECR", "account:2"])]
    for node in cluster.nodes:
        with Client(node.port) as client:
            client.pipeline(*requests)
    assert uses(node)["limit:"]["scripts"] and uses(node)["account:"]["commands"]
    assert advice(node)["warnings"] == []
    with Client(node.port) as client:
        eventually("both matter", lambda: client.pipeline(*requests * 300) and len(advice(node)["warnings"]) == 2)


def test_a_script_beside_most_of_the_data_does_not_keep_that_at_home(tmp_path):
    cluster = standalone(tmp_path)
    fill(cluster.nodes[0], "shop:page:{}", 300, 1_000)
    fill(cluster.nodes[1], "shop:{}", 100, 1_000)
    claim(cluster.nodes[2], "shop:mail", "shop:mail:")
    suggested = advice(cluster.nodes[0])["suggested"]
    assert suggested == ["database", "shard", "0", "--only", "shop:page:"]
    assert "warning" not in admin(cluster.nodes[0], *suggested)
    for node in cluster.nodes:
        claim(node, "shop:mail", "shop:mail:")


def test_keys_without_a_common_prefix_get_a_rule_with_exceptions(tmp_path):
    cluster = standalone(tmp_path)
    fill(cluster.nodes[0], "{:08}", 300, 1_000)
    for name in names(100):
        fill(cluster.nodes[1], name + ":{}", 2, 1_000)
    claim(cluster.nodes[2], "queue:waiting", "job:")
    suggested = advice(cluster.nodes[0])["suggested"]
    assert suggested == ["database", "shard", "0", "--except", "job:", "--except", "queue:"]
    assert "warning" not in admin(cluster.nodes[0], *suggested)
    for node in cluster.nodes:
        claim(node, "queue:waiting", "job:")
