"""Requests on several databases, of which some are unsharded."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import harness
from harness import eventually
from ports import Client, ask, info, multi

SHARDED = 3
LATE_SELECT = "redis.call('INCR', 'a') redis.call('SELECT', ARGV[1]) return redis.call('INCRBY', 'a', 10)"


@pytest.fixture(scope="module")
def cluster():
    with harness.Cluster(shards=3).create(3, "--standalone") as cluster:
        cluster.admin("database", "shard", SHARDED)
        cluster.settled()
        yield cluster


@pytest.fixture
def connect(cluster):
    assert ask(cluster.nodes[0].port, "FLUSHALL") == "OK"
    with ExitStack() as stack:
        yield lambda node, database=0: stack.enter_context(Client(cluster.nodes[node].port, database))


def requests_between(own, other):
    """Each group is a pipeline."""
    select_first = "redis.call('SELECT', ARGV[1]) return redis.call('INCR', 'n')"
    yield [("SET", "k", 1, "PXAT", 9 * 10**12), ("MOVE", "k", other), ("MOVE", "k", other), ("EXISTS", "k")]
    yield [("SET", "k", 2), ("MOVE", "k", other), ("MOVE", "k", own), ("MOVE", "k", 99), ("COPY", "k", "c", "DB")]
    yield [("COPY", "k", "k", "DB", other), ("COPY", "k", "c", "DB", other), ("COPY", "k", "d", "DB", own)]
    yield [("INCR", "k"), ("COPY", "k", "c", "DB", own, "REPLACE", "DB", other)]
    yield [("RPUSH", "big", *(f"{n:0100}" for n in range(5000))), ("MOVE", "big", other)]
    yield [("EVAL", select_first, 0, other), ("EVAL", "return redis.call('MOVE', KEYS[1], ARGV[1])", 1, "d", other)]
    yield multi(("INCR", "n"), ("SELECT", other), ("INCR", "n"), ("MGET", "k", "c", "d"), ("SELECT", own))
    yield multi(("MGET", "k", "n"), ("SELECT", other), ("MGET", "k", "n"), ("SELECT", own))
    yield multi(
        ("SADD", "s", 2, 1), ("MOVE", "s", other), ("SELECT", other), ("SORT", "s", "GET", "*"), ("SELECT", own)
    )
    for change in (("GET", "w"), ("SET", "w", 1)):
        yield [("WATCH", "w"), change, ("SELECT", other), *multi(("INCR", "w")), ("SELECT", own)]
    if own != SHARDED:
        yield [("EVAL", LATE_SELECT, 0, other), ("EVAL", LATE_SELECT, 0, own)]
        yield multi(("SET", "m", 1), ("EVAL", "return redis.call('MOVE', KEYS[1], ARGV[1])", 1, "m", other))
        for database in (other, own):
            yield multi(("INCR", "n"), ("EVAL", select_first, 0, database))
    for database in (own, other):
        yield [("SELECT", database), ("DBSIZE",), ("MGET", *"ackdnw"), ("PEXPIRETIME", "k"), ("LRANGE", "big", 0, -1)]


@pytest.mark.parametrize(("own", "other"), [(0, 1), (2, SHARDED), (SHARDED, 0)])
def test_the_replies_are_those_of_one_redis(connect, tmp_path, own, other):
    ours = connect(own % 3, own)
    with harness.reference(tmp_path).start() as reference, Client(reference.port, own) as theirs:
        for requests in requests_between(own, other):
            assert ours.pipeline(*requests) == theirs.pipeline(*requests), str(requests)[:300]


def test_a_moving_key_is_always_in_exactly_one_database(connect):
    def move(client, to):
        return sum(client.call("MOVE", "token", to) for _ in range(60))

    reader = connect(2)
    assert reader.call("SET", "token", 1) == "OK"
    look = multi(("EXISTS", "token"), ("SELECT", 1), ("EXISTS", "token"), ("SELECT", 0))
    with ThreadPoolExecutor() as pool:
        there, back = (pool.submit(move, connect(database, database), 1 - database) for database in (0, 1))
        for _ in range(60):
            assert sum(reader.pipeline(*look)[-1][::2]) == 1
    assert there.result() - back.result() == reader.pipeline(*look)[-1][2]


def test_a_moved_list_serves_a_blocked_client(cluster, connect):
    worker = connect(1, 1)
    worker.send(("BLPOP", "jobs", 0))
    eventually("it blocks", lambda: info(cluster.nodes[1], "clients")["blocked_clients"] == "1")
    assert connect(0).pipeline(("RPUSH", "jobs", "job"), ("MOVE", "jobs", 1)) == [1, 1]
    assert worker.reply() == ["jobs", "job"]


def test_a_script_that_stays_in_its_database_may_use_all_keys(connect):
    script = "redis.call('INCR', 'runs') if ARGV[1] then redis.call('SELECT', 1) end return redis.call('KEYS', '*')"
    assert connect(1).pipeline(("EVAL", script, 0), ("GET", "runs")) == [["runs"], "1"]


def test_a_refused_flushall_names_what_works(connect):
    client = connect(0)
    transaction = client.pipeline(("MULTI",), ("FLUSHALL",), ("SET", "key", 1), ("EXEC",))[-1]
    for reply in (transaction, client.call("EVAL", "return redis.call('FLUSHALL')", 0)):
        assert "FLUSHDB" in reply.text and "database unshard" not in reply.text


def test_a_command_on_all_keys_refuses_the_whole_request(connect):
    client = connect(0)
    transaction = client.pipeline(*multi(("INCR", "a"), ("SELECT", 1), ("FLUSHDB",)))[-1]
    script = client.call("EVAL", LATE_SELECT + " + redis.call('DBSIZE')", 0, 1)
    assert all(reply.text.endswith("Nothing was changed") for reply in (transaction, script))
    assert [connect(0, database).call("DBSIZE") for database in (0, 1)] == [0, 0]


@pytest.mark.parametrize("node", range(3))
def test_a_transaction_on_two_databases_publishes_before_the_next_request(connect, node):
    subscriber, client = connect(0), connect(node)
    subscriber.call("SUBSCRIBE", "news")
    for key in range(20):
        requests = multi(("SET", key, 1), ("PUBLISH", "news", "moved"), ("MOVE", key, 1))
        assert client.pipeline(*requests, ("PUBLISH", "news", "end"))[-2:] == [["OK", 1, 1], 1]
        assert [subscriber.reply()[2] for _ in range(2)] == ["moved", "end"]


@pytest.mark.parametrize("selected", [0, 1])
def test_no_later_request_overtakes_the_messages_of_a_script_on_copies(connect, selected):
    first, second, subscriber = (connect(node) for node in range(3))
    subscriber.call("SUBSCRIBE", "news")
    script = """redis.call('INCR', 'n') redis.call('PUBLISH', 'news', 1) redis.call('PUBLISH', 'news', 2)
        return redis.call('SELECT', ARGV[1])"""
    for _ in range(30):
        assert (first.call("EVAL", script, 0, selected), second.call("PUBLISH", "news", 3)) == ("OK", 1)
        assert [subscriber.reply()[2] for _ in range(3)] == ["1", "2", "3"]
