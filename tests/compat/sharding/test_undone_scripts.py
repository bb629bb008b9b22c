"""A script that needs a second slot is undone and runs on copies. One that stays in its slot needs none."""

import itertools
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import harness
import test_javascript
from harness import admin
from ports import Client, Error, ask, multi

CLAIM = "local id = redis.call('LPOP', KEYS[1]) if id then redis.call('SET', ARGV[1] .. id, 1) end return id"
LIMITER = """local function hit(key)
    local count = redis.call('INCR', key)
    if count == 1 then redis.call('EXPIRE', key, 600) end
    return count
end
return hit(KEYS[1])"""
#: With an argument, it needs a second slot after its write.
RARE = "local n = redis.call('INCR', KEYS[1]) if ARGV[1] then redis.call('INCR', ARGV[1]) end return n"
#: Changes its keys in many ways, works for ARGV[2] microseconds, and then needs the key ARGV[1].
BUSY = """local job = redis.call('LPOP', KEYS[1])
redis.call('RPUSH', KEYS[1] .. ':ready', job)
redis.call('SET', KEYS[1] .. ':last', job)
redis.call('PUBLISH', 'jobs', job)
local function now() local time = redis.call('TIME') return time[1] * 1e6 + time[2] end
local deadline = now() + ARGV[2]
while now() < deadline do end
return redis.call('APPEND', ARGV[1], job)"""


def sharded(directory=None):
    cluster = harness.Cluster(directory, shards=3).create(3, "--standalone")
    cluster.admin("database", "shard", 0)
    cluster.settled()
    return cluster


@pytest.fixture(scope="module")
def cluster():
    with sharded() as cluster:
        yield cluster


@pytest.fixture
def clients(cluster):
    """One at each node, so that a key gets direct requests and relayed ones."""
    with ExitStack() as stack:
        yield [stack.enter_context(Client(node.port)) for node in cluster.nodes]


def costs(cluster):
    return json.loads(ask(cluster.nodes[0].port, "CAROUSEL", "TOP", "COSTS"))


def runs_on_copies(cluster, prefix):
    return sum(cost["scripts"] for cost in costs(cluster)["costs"] if cost["prefix"].startswith(prefix))


def test_a_queue_loses_no_job(clients):
    for queue in ["queue:waiting", "{queue}waiting"]:
        claim = ["EVAL", CLAIM, 1, queue, f"job:{queue.strip('{')}:"]
        clients[0].call("RPUSH", queue, *range(150))
        with ThreadPoolExecutor() as pool:
            claimed = list(pool.map(Client.pipeline, clients, *[[claim] * len(clients)] * 50))
        assert sorted(int(job) for jobs in claimed for job in jobs) == list(range(150))
        assert clients[0].call("EXISTS", *(f"{claim[-1]}{job}" for job in range(150))) == 150


def test_a_rare_branch_of_a_script_or_a_function_runs_once(cluster, clients):
    library = f"#!lua name=rare\nredis.register_function('rare', function(KEYS, ARGV) {RARE} end)"
    assert clients[0].call("FUNCTION", "LOAD", library) == "rare"
    for number, client in enumerate(clients * 2):
        call = [["EVAL", RARE], ["FCALL", "rare"]][number % 2]
        assert client.pipeline(*[[*call, 1, "rare:n"]] * 49)[-1] == 50 * number + 49
        assert client.call(*call, 1, "rare:n", "rare:other") == 50 * number + 50
    assert (clients[0].call("GET", "rare:other"), runs_on_copies(cluster, "rare:")) == ("6", 6)


@pytest.mark.parametrize("work_us", [0, 50_000], ids=["quick", "busy"])
def test_nobody_learns_of_a_script_that_meets_a_limit(cluster, clients, work_us):
    """A busy script has let go of its shard before it is undone."""
    settings = ["notify-keyspace-events", "KA", "busy-reply-threshold", 10]
    clients[0].pipeline(["SETRANGE", "large", 65 << 20, "x"], ["RPUSH", "{q}", "job"], ["SET", "{q}:last", "none"])
    assert clients[0].call("CONFIG", "SET", *settings) == "OK"
    with ExitStack() as stack:
        subscriber, blocked, watcher, cache = (stack.enter_context(Client(cluster.nodes[1].port)) for _ in range(4))
        subscriber.call("PSUBSCRIBE", "*")
        blocked.send(["BLPOP", "{q}:ready", 0])
        watcher.call("WATCH", "{q}:last")
        cache.pipeline(["HELLO", 3], ["CLIENT", "TRACKING", "ON"], ["GET", "{q}:last"])
        for client in clients:
            assert client.call("EVAL", BUSY, 1, "{q}", "large", work_us).text.startswith("LIMIT ")
        assert watcher.pipeline(*multi(["LRANGE", "{q}", 0, -1], ["GET", "{q}:last"]))[-1] == [["job"], "none"]
        assert clients[0].call("PUBLISH", "end", 1) == 1
        assert subscriber.reply() == ["pmessage", "*", "end", "1"]
        assert not blocked.has_input() and not cache.has_input()

        assert clients[0].call("EVAL", BUSY, 1, "{q}", "{q}:log", work_us) == 3
        assert blocked.reply() == ["{q}:ready", "job"]
        harness.eventually("the cache is told", cache.has_input)
    clients[0].pipeline(["DEL", "large", "{q}:log"], ["CONFIG", "SET", settings[0], "", settings[2], 5000])
    cluster.admin("check", "--deep")


def test_a_script_after_a_write_or_a_message_may_use_another_slot(cluster, clients):
    with Client(cluster.nodes[0].port) as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        for number, client in enumerate(clients, 1):
            script = "return redis.call('INCR', ARGV[1])"
            requests = multi(["INCR", "late:n"], ["EVAL", script, 1, "late:n", "late:other"])
            assert client.pipeline(*requests)[-1] == [number, 2 * number - 1]
            script = "redis.call('PUBLISH', 'news', ARGV[2]) return redis.call('INCR', ARGV[1])"
            assert client.call("EVAL", script, 1, "late:n", "late:other", number) == 2 * number
            assert subscriber.reply() == ["message", "news", str(number)]


def test_an_undone_transaction_keeps_its_watch_and_does_not_trip_it(clients):
    for number, client in enumerate(clients):
        requests = multi(["EVAL", RARE, 1, f"watched:{number}", "watched:other"])
        assert client.call("WATCH", f"watched:{number}") == "OK"
        clients[number - 1].call("SET", f"watched:{number}", 10)
        assert client.pipeline(*requests)[-1] is None
        assert client.pipeline(["WATCH", f"watched:{number}"], *requests)[-1] == [11]


def test_a_command_on_all_keys_after_a_write_changes_nothing(clients):
    for client in clients:
        refused = client.call("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('KEYS', '*')", 1, "listing:n")
        assert "cannot run this command on all keys" in refused.text
        assert client.call("EXISTS", "listing:n") == 0


def test_a_script_that_stays_in_its_slot_needs_no_copies(cluster, clients):
    for number, client in enumerate(clients * 2, 1):
        assert client.call("EVAL", LIMITER, 1, "free:n") == number
        assert client.call("EVAL", "return redis.call('GET', ARGV[1])", 1, "free:n", "free:n") == str(number)
    assert runs_on_copies(cluster, "free:") == 0


def test_bullmq_with_a_hash_tag_runs_no_script_on_copies(cluster):
    before = runs_on_copies(cluster, "")
    done = subprocess.run(
        ["node", "bullmq_load.mjs", "mail", "video"],
        input="working\n",
        cwd=test_javascript.SCRIPTS,
        env=test_javascript.environment(cluster.nodes[0]),
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0 and done.stdout.startswith("progress\njobs "), done.stdout + done.stderr
    assert runs_on_copies(cluster, "") == before


def test_a_script_may_coordinate_only_while_it_stays_in_its_slot(clients):
    script = "redis.call('INCR', KEYS[1]) redis.call('CO.GET', KEYS[1]) return redis.call('INCR', ARGV[1])"
    for number, client in enumerate(clients, 1):
        assert client.call("EVAL", script, 1, "tracked:n", "tracked:n") == 2 * number
        assert "Nothing was changed" in client.call("EVAL", script, 1, "tracked:n", "tracked:other").text
    assert clients[0].call("MGET", "tracked:n", "tracked:other") == ["6", None]


def test_only_a_script_that_leaves_its_slot_meets_a_limit_and_it_changes_nothing(cluster, clients):
    assert clients[0].call("SETRANGE", "big:1", 65 << 20, "x") == (65 << 20) + 1
    append = "redis.call('APPEND', KEYS[1], 'x') return redis.call('APPEND', ARGV[1], 'x') - 65 * 2^20"
    assert [client.call("EVAL", append, 1, "big:1", "big:1") for client in clients] == [3, 5, 7]
    for client in clients:
        assert client.call("EVAL", append, 1, "big:1", "small:1").text.startswith("LIMIT ")
        refused = client.pipeline(*multi(["DEL", "small:1"], ["EVAL", append, 1, "small:1", "big:1"]))[-1]
        assert refused.text.startswith("LIMIT ")
    assert clients[0].pipeline(["STRLEN", "big:1"], ["EXISTS", "small:1"]) == [(65 << 20) + 7, 0]
    clients[0].call("DEL", "big:1")


@pytest.mark.parametrize("count", [1, 3])
def test_a_script_may_compute_the_command_that_selects_another_database(tmp_path, stop_servers, count):
    cluster = harness.Cluster(tmp_path, shards=3).create(count, "--standalone")
    script = "local n = redis.call('INCR', 'n') redis.call('SE' .. 'LECT', 1) return {n, redis.call('INCR', 'n')}"
    for number, node in enumerate(cluster.nodes, 1):
        assert ask(node.port, "EVAL", script, 0) == [number, number]


def test_scripts_on_hot_keys_get_no_error_while_the_mode_changes(tmp_path, stop_servers, monkeypatch):
    monkeypatch.setenv("CAROUSEL_PLANTED_PIECES", "3")
    cluster = harness.Cluster(tmp_path, shards=3).create(3, "--standalone")
    keys = [f"hot:{number}" for number in range(4)]

    def count_up(node, change):
        with Client(node.port) as client:
            for number in itertools.count():
                if change.done():
                    return number
                replies = client.pipeline(*(["EVAL", LIMITER, 1, key] for key in keys))
                assert not any(isinstance(reply, Error) for reply in replies), replies

    rounds = 0
    with ThreadPoolExecutor(7) as pool:
        for action in (["shard", 0], ["unshard", 0], ["shard", 0, "--only", "hot:"]):
            change = pool.submit(cluster.admin, "database", *action)
            rounds += sum(pool.map(count_up, cluster.nodes * 2, itertools.repeat(change)))
            change.result()
    assert ask(cluster.nodes[0].port, "MGET", *keys) == [str(rounds)] * len(keys)


def test_a_script_may_write_to_spread_keys_and_to_the_home(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=3).create(3, "--standalone")
    admin(cluster.nodes[0], "database", "shard", 0, "--only", "spread:")
    for number, node in enumerate(cluster.nodes, 1):
        assert ask(node.port, "EVAL", RARE, 1, "spread:n", "kept") == number
        assert ask(node.port, "EVAL", RARE, 1, "kept:n", "kept") == number
        assert ask(node.port, "EVAL", RARE, 1, "kept:m", "spread:m") == number
    assert ask(cluster.nodes[0].port, "MGET", "kept", "spread:m") == ["6", "3"]
    assert [(cost["prefix"], cost["scripts"]) for cost in costs(cluster)["costs"]] == [("spread:", 6)]


def test_a_transaction_may_coordinate_on_the_key_of_a_script(clients):
    for number, client in enumerate(clients):
        key = f"coordinated:{number}"
        script = ["EVAL", LIMITER, 1, key]
        replies = client.pipeline(["MULTI"], script, ["CO.PUT", key, "VALUE", "done"], ["EXEC"])[-1]
        assert replies[0] == 1 and not isinstance(replies[1], Error)
        assert client.call("GET", key) == "done"


def test_a_script_may_catch_the_error_of_a_command_on_all_keys(clients):
    script = "local key = KEYS[1] .. '' redis.call('INCR', key) redis.pcall('DBSIZE') return 1"
    assert [client.call("EVAL", script, 1, "caught:count") for client in clients] == [1, 1, 1]
    assert clients[0].call("GET", "caught:count") == "3"
