"""A rule of prefixes spreads some keys of a database, and the others behave as on one server."""

import json
import os
import pty
import signal
import subprocess
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.crc import key_slot

import harness
import healing
from carousel_coordination import Coordinator
from deployment import databases, primary_of
from harness import admin, eventually
from moments import Program, refusal, report
from ports import Client, ask, info, multi

pytestmark = pytest.mark.usefixtures("stop_servers")
KEYS = 1_500
CLAIM = "local id = redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'RIGHT') redis.call('SET', 'job:' .. id, 1) return id"
ONLY_CACHE = ("database", "shard", 0, "--only", "cache:")
#: A spread key whose name has the slot of `lock`.
TWIN = "cache:{lock}"


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setenv("CAROUSEL_PLANTED_PIECES", "3")


def standalone(directory, count=3, **options):
    cluster = harness.Cluster(directory, proxy=True, **options).create(count, "--standalone")
    with Client(cluster.nodes[0].port) as client:
        for prefix in ("cache:", "session:"):
            assert set(client.pipeline(*(["SET", f"{prefix}{n}", f"{n:100}"] for n in range(KEYS)))) == {"OK"}
        assert client.call("RPUSH", "waiting", *range(5_000)) == 5_000
    return cluster


def scan(node, **options):
    with redis.Redis(harness.HOST, node.proxy_port, decode_responses=True) as client:
        return Counter(client.scan_iter(count=200, **options))


def assert_whole(node, others=1):
    found, port = scan(node), node.proxy_port
    assert (len(found), set(found.values()), ask(port, "DBSIZE")) == (2 * KEYS + others, {1}, 2 * KEYS + others)
    for prefix in ("cache:", "session:"):
        assert ask(port, "MGET", *(f"{prefix}{n}" for n in range(KEYS))) == [f"{n:100}" for n in range(KEYS)]


def keys_at_home(cluster):
    """The keys that are not spread, and the few that the home has by their names."""
    with Client(primary_of(cluster).port) as client:
        assert client.call("CLIENT", "FORWARD", "CLUSTER") == "OK"
        return client.call("CLUSTER", "COUNTKEYSINSLOT", databases(cluster.nodes[0])[0]["slot"])


def blocked_clients(cluster):
    return int(info(cluster.nodes[0], "clients")["blocked_clients"])


def copied_bytes(cluster):
    return sum(int(info(node, "stats")["transaction_copied_bytes"]) for node in cluster.nodes)


def test_a_script_keeps_its_keys_from_each_rule_to_the_next(tmp_path):
    cluster = standalone(tmp_path, shards=3)
    node = next(one for one in cluster.nodes if one is not primary_of(cluster))
    rules = [
        (["--only", "cache:"], {"only": ["cache:"]}, KEYS),
        (["--only", "session:", "--only", "cache:"], {"only": ["cache:", "session:"]}, 0),
        (
            ["--except", "cache:", "--except", "job:", "--except", "waiting", "--except", "active"],
            {"except": ["active", "cache:", "job:", "waiting"]},
            KEYS,
        ),
    ]
    claimed = []
    with Client(node.port) as client, ThreadPoolExecutor() as pool:
        for options, rule, kept in rules:
            change = pool.submit(admin, node, "database", "shard", 0, *options)
            while not change.done() and len(claimed) < 4_000:
                claimed.append(client.call("EVAL", CLAIM, 2, "waiting", "active"))
            assert "partly sharded" in change.result()
            assert (databases(node)[0]["mode"], databases(node)[0]["rule"]) == ("unsharded", rule)
            assert 0 <= keys_at_home(cluster) - (kept + len(claimed) + 2) < 5
            assert_whole(node, len(claimed) + 2)
    assert claimed == list(map(str, range(len(claimed)))) and copied_bytes(cluster) == 0
    assert "partly sharded: database 0 (except active cache: job: waiting)" in admin(node, "status")
    for action in (["shard", 0], ONLY_CACHE[1:], ["unshard", 0]):
        admin(node, "database", *action)
        assert_whole(node, len(claimed) + 2)
    assert "rule" not in databases(node)[0]
    assert "a change of mode is done, to partly sharded, only cache:" in healing.log(node)
    admin(node, "check", "--deep")


def test_requests_in_the_home_have_the_rules_of_one_server(tmp_path):
    cluster = standalone(tmp_path, shards=3)
    admin(cluster.nodes[0], *ONLY_CACHE)
    for index, name in (("local", "doc:"), ("wide", "cache:doc:")):
        assert ask(cluster.nodes[0].port, "FT.CREATE", index, "PREFIX", 1, name, "SCHEMA", "n", "NUMERIC") == "OK"
        assert ask(cluster.nodes[0].port, "HSET", f"{name}1", "n", 1) == 1
    for node in cluster.nodes:
        with Client(node.port) as client, Client(cluster.nodes[0].port) as subscriber:

            def script(text, *keys):
                return client.call("EVAL", f"redis.call('INCR', 'n') return redis.call({text})", len(keys), *keys)

            assert script("'KEYS', 'wait*'") == ["waiting"]
            assert script("'SCAN', 0, 'MATCH', 'wait*', 'COUNT', 100000") == ["0", ["waiting"]]
            assert script("'SORT', 'waiting', 'BY', 'session:*', 'LIMIT', 0, 0, 'ALPHA'") == []
            assert script("'FT.SEARCH', 'local', '*', 'NOCONTENT'") == [1, "doc:1"]
            assert "has spread keys" in script("'FT.SEARCH', 'wide', '*'").text
            assert client.pipeline(*multi(["KEYS", "wait*"], ["LLEN", "waiting"]))[-1] == [["waiting"], 5_000]
            assert client.call("FT.SEARCH", "wide", "*", "NOCONTENT", "INKEYS", 1, "cache:doc:1") == [1, "cache:doc:1"]
            subscriber.call("SUBSCRIBE", "news")
            client.pipeline(*multi(["INCR", "n"], ["PUBLISH", "news", 1]), ["PUBLISH", "news", 2])
            assert script("'PUBLISH', 'news', 3") >= 1 and client.call("PUBLISH", "news", 4) >= 1
            assert [message[2] for message in subscriber.replies(4)] == ["1", "2", "3", "4"]
    assert copied_bytes(cluster) == 0
    leaves_home = "redis.call('INCR', 'left') return redis.call(unpack(ARGV))"
    for command in (["KEYS", "*"], ["DBSIZE"]):
        assert "cannot run this command on all keys" in ask(node.port, "EVAL", leaves_home, 0, *command).text
    assert [ask(node.port, "EVAL", leaves_home, 0, "STRLEN", "cache:1"), ask(node.port, "GET", "left")] == [100, "1"]

    workers = [Client(node.port) for node in cluster.nodes * 2]
    for count, worker in enumerate(workers, 1):
        worker.send(["BLPOP", "urgent", "jobs", 0])
        eventually("it waits", lambda count=count: blocked_clients(cluster) == count)
        assert ask(cluster.nodes[(count - 1) % 3].port, "LLEN", "jobs") == 0
    with Client(cluster.nodes[1].port) as client:
        assert client.call("RPUSH", "jobs", *range(6)) == 6
        assert [worker.reply()[1] for worker in workers] == list("012345")
        # With a spread key, a request is a transaction across nodes.
        assert client.call("EVAL", "return redis.call('GET', 'cache:1')", 0) == f"{1:100}"
        script = "redis.call('INCR', KEYS[1]) return redis.call('DEL', KEYS[2])"
        assert client.call("EVAL", script, 2, "n", "cache:2") == 1
        assert client.pipeline(["RENAME", "cache:3", "moved"], ["EXISTS", "cache:3", "moved"]) == ["OK", 1]
        assert client.pipeline(["FLUSHDB"], ["DBSIZE"]) == ["OK", 0]


def test_locks_stay_in_the_home_and_a_session_serves_spread_keys_too(tmp_path):
    cluster = standalone(tmp_path)
    node, other, _ = cluster.nodes
    assert key_slot(TWIN.encode()) == key_slot(b"lock")
    with Coordinator(redis.Redis(harness.HOST, other.port), ttl=30) as coordinator, coordinator.lock("lock") as lock:
        assert "spreads the lock or tracked key 'lock'" in refusal(node, "database", "shard", 0, "--except", "waiting")
        for count, action in enumerate((ONLY_CACHE[1:], ["shard", 0], ONLY_CACHE[1:]), 1):
            admin(node, "database", *action)
            lock.execute(["INCR", TWIN])
            for key in ("{lock}count", TWIN):
                coordinator.once(["INCR", key])
            assert ask(node.port, "MGET", "{lock}count", TWIN) == [str(count), str(2 * count)]
        with Client(node.port) as client:
            session = client.call("CO.OPEN", TWIN, 10_000)
            for request in (["CO.LOCK", TWIN, session, 1], ["CO.PUT", TWIN], ["CO.WATCH", TWIN, 0]):
                assert client.call(*request).text.startswith("SPREAD")
            batch = ["CO.EXEC", TWIN, "IF", TWIN, "VALUE", 6, "DO", 2, "INCR", TWIN, "DO", 2, "GET", "{lock}count"]
            assert [client.call(*batch), client.call(*batch)] == [[1, 0, [7, "3"]], [0, 0]]


def test_the_operator_is_warned_before_sharding_slows_a_script_down(tmp_path):
    cluster = standalone(tmp_path, admin=True)
    node = next(one for one in cluster.nodes if one is not primary_of(cluster))
    assert "suggested" not in report(node, "database", "shard", 0, "--dry-run")
    popping = "redis.call('SET', 'job:' .. redis.call('LPOP', KEYS[1]), 1)"
    assert ask(node.port, "EVAL", popping, 1, "waiting") is None
    assert ask(node.port, "MGET", "cache:1", "cache:2")
    suggested = ["database", "shard", "0", "--only", "cache:", "--only", "session:"]
    for command in (["database", "shard", 0, "--dry-run"], ["mode", "sharded", "--dry-run"], ["doctor"]):
        assert json.loads(harness.try_admin(node, *command, "--json").stdout)["suggested"] == suggested
        said = harness.try_admin(node, *command).stdout
        assert "'waiting', 'job:' would slow down" in said and " ".join(suggested) in said
    assert "warning" not in admin(node, *suggested, "--dry-run")
    assert "no key has the prefix 'cahce:'" in admin(node, "database", "shard", 0, "--only", "cahce:", "--dry-run")
    assert "prefixes of database 0: session: " in admin(node, "database", "list")
    sizes = json.load(urllib.request.urlopen(f"http://{node.admin_address}/api/prefixes", timeout=20))
    assert {one["prefix"]: one["keys"] for one in sizes[0]["prefixes"]}["cache:"] == KEYS
    assert ask(node.port, "ACL", "SETUSER", "viewer", "on", ">secret", "+@all", "~cache:*") == "OK"
    with Client(node.port) as client:
        assert client.pipeline(["AUTH", "viewer", "secret"], ["CAROUSEL", "PREFIXES"])[1].text.startswith("NOPERM")

    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"n\n")
    argv = harness.admin_argv(node, "database", "shard", 0)
    assert subprocess.run(argv, stdin=terminal, stderr=terminal, timeout=60, check=False).returncode == 1
    assert b"Shard anyway?" in os.read(keyboard, 4096) and databases(node)[0]["mode"] == "unsharded"
    for descriptor in (keyboard, terminal):
        os.close(descriptor)
    assert "warning: in database 0, scripts on" in admin(node, "database", "shard", 0)
    assert databases(node)[0]["mode"] == "sharded"


def test_the_operator_is_warned_of_a_rule_that_parts_the_keys_of_a_script(tmp_path):
    node = standalone(tmp_path, 1).nodes[0]
    reads_first = "redis.call('GET', 'cfg:a') return redis.call('DEL', 'cache:' .. redis.call('LPOP', KEYS[1]))"
    assert ask(node.port, "EVAL", reads_first, 1, "waiting") == 1
    assert ask(node.port, "SET", "job:{u}", "x" * 10_000) == "OK"
    assert ask(node.port, "EVAL", "redis.call('INCR', KEYS[1]) return redis.call('DEL', 'job:{u}')", 1, "q:{u}") == 1
    for prefix in ("cache:", "job:", "q:"):
        assert f"'{prefix}' would slow down" in admin(node, "database", "shard", 0, "--only", prefix, "--dry-run")
    assert "'q:' would slow down" not in admin(node, "database", "shard", 0)
    said = admin(node, "database", "shard", 0, "--except", "q:", "--except", "typo:", "--dry-run")
    assert "one hash tag" in said and "prefix 'typo:'" in said and "prefix 'q:'" not in said


def test_bad_prefixes_are_refused_by_name(tmp_path):
    node = standalone(tmp_path, 1).nodes[0]
    for options, why in [
        (["--only", ""], "cannot be empty"),
        (["--only", "a:", "--only", "a:"], "'a:' is named twice"),
        (["--except", "a:", "--except", "a:b"], "'a:b' is already covered by 'a:'"),
        (["--only", "a:", "--except", "b:"], "cannot be used with"),
        (["--only", "x" * 129], "longer than 128 bytes"),
        ([word for n in range(65) for word in ("--only", f"{n}:")], "at most 64 prefixes"),
    ]:
        assert why in refusal(node, "database", "shard", 0, *options)
    for words in (["ONLY", 2, "a"], ["ONLY", 0], ["ONLY"], ["ONLY", 1, ""], ["ONLY", 1, "a", "EXCEPT", 1, "b"]):
        assert ask(node.port, "CAROUSEL", "DATABASE", "SHARD", 0, *words).text.startswith("ERR")
    assert "rule" not in databases(node)[0]


def test_a_change_of_rule_goes_on_after_ctrl_c_and_a_restart_and_can_be_cancelled(tmp_path):
    cluster = standalone(tmp_path, 2)
    node, other = cluster.nodes
    admin(node, *ONLY_CACHE)
    with Client(node.port) as client:
        # These make several pieces, so that the lock is taken before the change reaches the last slots.
        filler = [f"filler:{n}" for n in range(4_000)]
        assert set(client.pipeline(*(["SET", name, "x" * 9_000] for name in filler))) == {"OK"}
        # A session with a lock in another slot stops a change that spreads all keys.
        late, later = [name for name in map(str, range(10_000)) if key_slot(name.encode()) > 16_300][:2]
        session = client.call("CO.OPEN", late, 600_000)
        with Program(tmp_path, node, "database", "shard", 0) as command:
            while client.call("CLIENT", "FORWARD", "SLOT") is not None:
                assert command.child.poll() is None, command.output()
            assert isinstance(token := client.call("CO.LOCK", later, session, 1), int), token
            command.says("it waits").child.send_signal(signal.SIGINT)
            assert command.says("database cancel").child.wait(timeout=60) == 130
        assert set(client.pipeline(*(["DEL", name] for name in filler))) == {1}
    cluster.stop()
    harness.start_all(cluster.nodes)
    cluster.settled()
    assert_whole(other, 2)
    assert sum(one["keys"] for one in cluster.status()["nodes"]) == 2 * KEYS + 2
    with Program(tmp_path, other, "database", "cancel") as cancel:
        eventually("it is cancelled", lambda: report(node, "database", "list")["mode_change"]["is_cancelled"])
        assert ask(node.port, "CO.CLOSE", late, session) == 1
        assert cancel.says("partly sharded (only cache:)").child.wait(timeout=60) == 0
    assert_whole(node)


@pytest.mark.parametrize(("policy", "subcommand", "value"), [("lru", "IDLETIME", 5_000), ("lfu", "FREQ", 200)])
def test_a_change_keeps_what_eviction_knows_of_a_key(tmp_path, policy, subcommand, value):
    node = standalone(tmp_path, 2, settings=["--maxmemory-policy", f"allkeys-{policy}"]).nodes[0]
    names = [f"cache:old:{n}" for n in range(20)]
    with redis.Redis(harness.HOST, node.port) as client:
        payload = client.dump("cache:1")
        for name in names:
            client.execute_command("RESTORE", name, 0, payload, subcommand, value)
        for action in (ONLY_CACHE[1:], ["unshard", 0]):
            admin(node, "database", *action)
            found = [client.execute_command("OBJECT", subcommand, name, infotype="") for name in names]
            assert all(abs(int(one) - value) < value / 10 for one in found), found


@pytest.mark.plain
def test_a_small_full_cache_can_begin_if_it_may_evict(tmp_path):
    node = standalone(tmp_path, 2, settings=["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru"]).nodes[0]
    fill = "for i = ARGV[1], ARGV[1] + 199 do redis.call('SET', 'page:' .. i, string.rep('x', 1000)) end"
    for first in range(0, 32_000, 200):
        assert ask(node.port, "EVAL", fill, 0, first) is None
    assert "--evict" in refusal(node, "database", "shard", 0, "--dry-run")
    assert "can begin" in admin(node, "database", "shard", 0, "--evict", "--dry-run")
