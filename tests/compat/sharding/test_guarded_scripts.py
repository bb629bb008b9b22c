"""A script on spread keys does not run in part, and one that stays in its slot soon needs no copies."""

import itertools
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import harness
import test_javascript
from harness import admin, eventually
from ports import Client, Error, ask, multi

#: The runs that one node needs to trust a script.
TRIAL = 32
CLAIM = "local id = redis.call('LPOP', KEYS[1]) if id then redis.call('SET', ARGV[1] .. id, 1) end return id"
LIMITER = """local function hit(key)
    local count = redis.call('INCR', key)
    if count == 1 then redis.call('EXPIRE', key, 600) end
    return count
end
return hit(KEYS[1])"""
#: With an argument, it needs a second slot after its write.
RARE = "local n = redis.call('INCR', KEYS[1]) if ARGV[1] then redis.call('INCR', ARGV[1]) end return n"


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


def new(script, name):
    """The same code with a trial of its own."""
    return f"{script} -- {name}"


def costs(cluster):
    return json.loads(ask(cluster.nodes[0].port, "CAROUSEL", "TOP", "COSTS"))


def runs_on_copies(cluster, prefix):
    return sum(cost["scripts"] for cost in costs(cluster)["costs"] if cost["prefix"].startswith(prefix))


def await_wide_scripts(cluster, count):
    def is_known_at(node):
        return json.loads(ask(node.port, "CAROUSEL", "TOP", "COSTS"))["wide_scripts"] == count

    eventually("all nodes know the script", lambda: all(map(is_known_at, cluster.nodes)))
    cluster.settled()


def test_a_queue_that_was_polled_while_empty_loses_no_job(clients):
    claim = ["EVAL", new(CLAIM, "polled"), 1, "polled:waiting", "polled:"]
    for client in clients * 2 * TRIAL:
        assert client.call(*claim) is None
    clients[0].call("RPUSH", "polled:waiting", *range(150))
    with ThreadPoolExecutor() as pool:
        claimed = list(pool.map(lambda client: client.pipeline(*[claim] * 50), clients))
    assert sorted(int(job) for jobs in claimed for job in jobs) == list(range(150))
    assert clients[0].call("EXISTS", *(f"polled:{job}" for job in range(150))) == 150


def test_runs_in_a_home_earn_no_trust(cluster, clients):
    script = new(RARE, "home")
    for number, client in enumerate(clients, 1):
        assert client.call("SELECT", 1) == "OK"
        client.pipeline(*[["EVAL", script, 1, "home:n"]] * 2 * TRIAL)
        assert runs_on_copies(cluster, "home:") == number - 1
        assert client.call("SELECT", 0) == "OK"
        assert client.call("EVAL", script, 1, "home:n", "home:other") == number


def test_a_script_after_a_write_or_a_message_may_use_another_slot(cluster, clients):
    with Client(cluster.nodes[0].port) as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        for number, client in enumerate(clients, 1):
            script = new("return redis.call('INCR', ARGV[1])", number)
            requests = multi(["INCR", "late:n"], ["EVAL", script, 1, "late:n", "late:other"])
            assert client.pipeline(*requests)[-1] == [number, 2 * number - 1]
            script = new("redis.call('PUBLISH', 'news', ARGV[2]) return redis.call('INCR', ARGV[1])", number)
            assert client.call("EVAL", script, 1, "late:n", "late:other", number) == 2 * number
            assert subscriber.reply() == ["message", "news", str(number)]


def test_a_guarded_transaction_keeps_its_watch(clients):
    for number, client in enumerate(clients):
        requests = multi(["EVAL", new(RARE, "watch"), 1, f"watched:{number}", "watched:other"])
        assert client.call("WATCH", f"watched:{number}") == "OK"
        clients[number - 1].call("SET", f"watched:{number}", 10)
        assert client.pipeline(*requests)[-1] is None
        assert client.pipeline(["WATCH", f"watched:{number}"], *requests)[-1] == [11]


def test_a_command_on_all_keys_after_a_write_changes_nothing(clients):
    for client in clients:
        refused = client.call("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('KEYS', '*')", 1, "listing:n")
        assert "cannot run this command on all keys" in refused.text
        assert client.call("EXISTS", "listing:n") == 0


def test_a_rate_limiter_runs_on_copies_only_during_its_trial(cluster, clients):
    digest = clients[0].call("SCRIPT", "LOAD", LIMITER)
    for number, client in enumerate(clients * 4 * TRIAL):
        assert client.call("EVALSHA", digest, 1, f"limit:{number % 8}") == number // 8 + 1
    assert runs_on_copies(cluster, "limit:") == len(clients) * TRIAL


def test_a_function_has_a_trial_too(cluster, clients):
    library = f"#!lua name=rare\nredis.register_function('rare', function(KEYS, ARGV) {RARE} end)"
    assert clients[0].call("FUNCTION", "LOAD", library) == "rare"
    for _ in range(2 * TRIAL):
        clients[0].call("FCALL", "rare", 1, "function:n")
    assert runs_on_copies(cluster, "function:") == TRIAL
    assert clients[1].call("FCALL", "rare", 1, "function:n", "function:other") == 2 * TRIAL + 1


def test_scripts_with_plain_keys_or_hash_tags_and_those_that_only_read_need_no_copies(cluster, clients):
    for number, client in enumerate(clients * 10, 1):
        assert client.call("EVAL", f"return redis.call('INCRBY', KEYS[1], {number})", 1, f"free:{number}") == number
        assert client.call("EVAL", new(LIMITER, number), 1, "free:{tag}") == number
        assert client.call("EVAL", "return redis.call('GET', ARGV[1])", 1, "free:1", "free:1") == "1"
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


def test_a_script_goes_back_to_its_primary_at_a_coordination_command(cluster, clients):
    script = "local key = ARGV[1] redis.call('INCR', key) return redis.pcall('CO.GET', key)[1]"
    for client in clients * 3:
        assert not isinstance(client.call("EVAL", script, 1, "tracked:n", "tracked:n"), Error)
    assert clients[0].call("GET", "tracked:n") == "9"
    assert runs_on_copies(cluster, "tracked:") == len(clients)


def test_a_script_goes_back_to_its_primary_at_a_limit_unless_it_has_left_its_slot(cluster, clients):
    assert clients[0].call("SETRANGE", "big:1", 65 << 20, "x") == (65 << 20) + 1
    append = "return redis.call('APPEND', ARGV[1], 'x') - 65 * 2^20"
    assert [client.call("EVAL", append, 1, "big:1", "big:1") for client in clients] == [2, 3, 4]
    in_exec = multi(["EVAL", new(append, "exec"), 1, "big:1", "big:1"], ["PING"])
    assert clients[0].pipeline(*in_exec)[-1] == [5, "PONG"]

    leaves = "redis.call('INCR', KEYS[1]) return redis.call('APPEND', ARGV[1], 'x')"
    for client in clients:
        assert client.call("EVAL", leaves, 1, "small:n", "big:1").text.startswith("LIMIT ")
    assert clients[0].call("EXISTS", "small:n") == 0
    limit_errors = {cost["prefix"]: cost["limit_errors"] for cost in costs(cluster)["costs"]}
    assert (limit_errors["big:"], limit_errors["small:"]) == (3, 3)
    clients[0].call("DEL", "big:1")


def test_a_rare_branch_fails_once_and_the_cluster_remembers_that_through_restarts(tmp_path, stop_servers):
    cluster = sharded(tmp_path)
    calls = [(new(RARE, "trusted"), "rare:n"), (new(RARE, "tagged"), "rare:{tag}")]

    def run_usual_branches():
        for node in cluster.nodes:
            with Client(node.port) as client:
                for script, key in calls * (TRIAL + 1):
                    assert client.call("EVAL", script, 1, key) > 0

    def run_rare_branches(node):
        return [ask(node.port, "EVAL", script, 1, key, "other") for script, key in calls]

    run_usual_branches()
    assert all("Pass all its keys in KEYS" in reply.text for reply in run_rare_branches(cluster.nodes[0]))
    # This one leaves its slot during its trial, and so never fails.
    calls.append((new(RARE, "early"), "rare:early"))
    assert ask(cluster.nodes[1].port, "EVAL", calls[-1][0], 1, "rare:early", "other") == 1
    await_wide_scripts(cluster, 3)
    for node in cluster.nodes:
        run_rare_branches(node)
    assert ask(cluster.nodes[0].port, "GET", "other") == "10"

    for node in cluster.nodes:
        node.stop()
    harness.start_all(cluster.nodes)
    cluster.settled()
    run_usual_branches()
    for node in cluster.nodes:
        run_rare_branches(node)
    assert ask(cluster.nodes[0].port, "GET", "other") == "19"


def test_guarded_scripts_on_hot_keys_get_no_error_while_the_mode_changes(tmp_path, stop_servers, monkeypatch):
    monkeypatch.setenv("CAROUSEL_PLANTED_PIECES", "3")
    cluster = harness.Cluster(tmp_path, shards=3).create(3, "--standalone")
    keys = [f"hot:{number}" for number in range(4)]

    def count_up(node, change):
        with Client(node.port) as client:
            for number in itertools.count():
                if change.done():
                    return number
                # A new text never passes its trial.
                replies = client.pipeline(*(["EVAL", new(LIMITER, number), 1, key] for key in keys))
                assert not any(isinstance(reply, Error) for reply in replies), replies

    rounds = 0
    with ThreadPoolExecutor(7) as pool:
        for action in (["shard", 0], ["unshard", 0], ["shard", 0, "--only", "hot:"]):
            change = pool.submit(cluster.admin, "database", *action)
            rounds += sum(pool.map(count_up, cluster.nodes * 2, itertools.repeat(change)))
            change.result()
    assert ask(cluster.nodes[0].port, "MGET", *keys) == [str(rounds)] * len(keys)
    assert runs_on_copies(cluster, "hot:") > 0


def test_a_script_on_spread_keys_may_write_to_the_home_too(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=3).create(3, "--standalone")
    admin(cluster.nodes[0], "database", "shard", 0, "--only", "spread:")
    for number, node in enumerate(cluster.nodes, 1):
        assert ask(node.port, "EVAL", RARE, 1, "spread:n", "kept") == number
        assert ask(node.port, "EVAL", RARE, 1, "kept:n", "kept") == number
    assert ask(cluster.nodes[0].port, "GET", "kept") == "6"
    assert [(cost["prefix"], cost["scripts"]) for cost in costs(cluster)["costs"]] == [("spread:", 3)]


def test_a_transaction_may_coordinate_on_the_key_of_a_script(clients):
    for number, client in enumerate(clients):
        key = f"coordinated:{number}"
        script = ["EVAL", new(LIMITER, "coordinated"), 1, key]
        replies = client.pipeline(["MULTI"], script, ["CO.PUT", key, "VALUE", "done"], ["EXEC"])[-1]
        assert replies[0] == 1 and not isinstance(replies[1], Error)
        assert client.call("GET", key) == "done"


def test_a_script_may_catch_the_error_of_a_command_on_all_keys(clients):
    script = "local key = KEYS[1] .. '' redis.call('INCR', key) redis.pcall('DBSIZE') return 1"
    assert [client.call("EVAL", script, 1, "caught:count") for client in clients] == [1, 1, 1]
    assert clients[0].call("GET", "caught:count") == "3"


def test_a_script_that_changes_nothing_in_a_large_key_stops_copying_it(cluster, clients):
    members = [f"{number:1000}" for number in range(1200)]
    assert clients[0].call("SADD", "seen:all", *members) == len(members)
    script = "local key = KEYS[1] .. '' return redis.call('SADD', key, ARGV[1])"
    for _ in range(TRIAL + 8):
        assert clients[0].call("EVAL", script, 1, "seen:all", members[0]) == 0
    assert runs_on_copies(cluster, "seen:") == TRIAL
