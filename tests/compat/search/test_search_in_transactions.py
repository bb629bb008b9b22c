"""Transactions and scripts search an unsharded database, from any node."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import harness
from ports import Client, multi
from search_model import pack

SHARDED = 1
RUN = ["EVAL", "return redis.call(unpack(ARGV))", 0]
SEARCH = ["FT.SEARCH", "shop", "kettle", "NOCONTENT"]
WRITE = ["HSET", "item:1", "title", "copper kettle"]
# The second hides the command's name, so it may run on another thread than the index.
SEARCHES = ["'FT.SEARCH'", "'F' .. 'T.SEARCH'"]


@pytest.fixture(scope="module")
def nodes():
    with harness.Cluster().create(3, "--standalone") as cluster:
        cluster.admin("database", "shard", SHARDED)
        yield cluster.nodes


@pytest.fixture
def connect(nodes):
    with ExitStack() as stack:

        def connect(index, database=0):
            return stack.enter_context(Client(nodes[index % 3].port, database))

        schema = ["title", "TEXT", "kind", "TAG", "price", "NUMERIC", "v", "VECTOR", "FLAT", 6]
        schema += ["TYPE", "FLOAT32", "DIM", 1, "DISTANCE_METRIC", "L2"]
        assert connect(0).pipeline(["FLUSHALL"], ["FT.CREATE", "shop", "SCHEMA", *schema]) == ["OK", "OK"]
        yield connect


@pytest.mark.parametrize("index", range(3))
def test_a_query_sees_the_earlier_writes_of_its_transaction_or_script(connect, index):
    # A node's connections are on different threads.
    for client in (connect(index), connect(index)):
        replies = client.pipeline(*multi(SEARCH, WRITE, SEARCH, [*RUN, *SEARCH], ["DEL", "item:1"], SEARCH))[-1]
        assert replies == [[0], 1, [1, "item:1"], [1, "item:1"], 1, [0]]
        for name in SEARCHES:
            script = f"""local function count() return redis.call({name}, 'shop', 'kettle')[1] end
                local before = count()
                redis.call('HSET', KEYS[1], 'title', 'kettle')
                local written = count()
                redis.call('FLUSHDB')
                return {{before, written, count()}}"""
            assert client.call("EVAL", script, 1, "item:2") == [0, 1, 0]


@pytest.mark.parametrize("protocol", [2, 3])
def test_each_query_has_the_reply_that_it_has_alone(connect, protocol):
    writes = [["HSET", f"item:{n}", "title", "kettle", "kind", "pot", "price", n, "v", pack([n])] for n in range(3)]
    nearest = ["FT.SEARCH", "shop", "*=>[KNN 1 @v $v]", "PARAMS", 2, "v", pack([1]), "NOCONTENT"]
    queries = [
        ["FT.SEARCH", "shop", "@price:[1 2]", "SORTBY", "price", "RETURN", 1, "title"],
        nearest,
        ["FT.AGGREGATE", "shop", "*", "GROUPBY", 1, "@kind", "REDUCE", "SUM", 1, "@price", "AS", "sum"],
        ["FT.TAGVALS", "shop", "kind"],
        ["FT._LIST"],
        ["FT.SEARCH", "missing", "*"],
        ["FT.SEARCH", "shop", "@price:[1"],
    ]
    for client in map(connect, range(3)):
        client.call("HELLO", protocol)
        replies = client.pipeline(*multi(*writes, *queries))[-1][len(writes) :]
        assert replies == client.pipeline(*queries)
    assert connect(0).call("EVAL_RO", *RUN[1:], *nearest) == [1, "item:1"]
    description = connect(0).call(*RUN, "FT.INFO", "shop")
    assert int(description[description.index("num_docs") + 1]) == 3


@pytest.mark.parametrize("index", range(3))
def test_a_user_needs_the_keys_of_the_index(connect, index):
    client = connect(index)
    assert client.pipeline(WRITE, ["ACL", "SETUSER", "narrow", "on", ">pw", "~other:*", "+@all"]) == [1, "OK"]
    after_login = client.pipeline(*multi(["AUTH", "narrow", "pw"], SEARCH))[-1][1]
    for reply in (after_login, client.pipeline(*multi(SEARCH))[-1][0], client.call(*RUN, *SEARCH)):
        assert reply.text.startswith("NOPERM")


def test_what_cannot_search_is_refused_and_changes_nothing(connect):
    client, sharded = connect(0), connect(0, SHARDED)
    for command in (["FT.CREATE", "other", "SCHEMA", "a", "TAG"], ["FT.CURSOR", "READ", "shop", 1]):
        assert client.pipeline(*multi(WRITE, command))[-1].text.startswith("EXECABORT")
        assert "not allowed from script" in client.call(*RUN, *command).text
    assert "WITHCURSOR is not allowed" in client.call(*RUN, "FT.AGGREGATE", "shop", "*", "WITHCURSOR").text
    assert sharded.pipeline(*multi(SEARCH))[-1].text.startswith("EXECABORT")
    assert "not allowed from script" in sharded.call(*RUN, *SEARCH).text
    several = client.pipeline(*multi(WRITE, SEARCH, ["SELECT", 2], ["SET", "key", 1]))[-1]
    assert "several databases cannot search" in several.text
    assert client.call("DBSIZE") == 0
    assert sharded.pipeline(*multi(["SELECT", 0], WRITE, SEARCH))[-1] == ["OK", 1, [1, "item:1"]]


def test_transactions_and_long_queries_beside_each_other_see_only_whole_transactions(connect):
    """Long queries pause while they hold the index, and then wait for a transaction that has locked the slot."""
    fill = "for n = 1, 1500 do redis.call('HSET', 'item:' .. n, 'title', 'kettle', 'price', n) end"
    connect(0).call("EVAL", fill, 0)

    def transact(client, key):
        mark, find = ["HSET", key, "kind", "half"], ["FT.SEARCH", "shop", "@kind:{half}", "NOCONTENT"]
        script = f"""redis.call('HSET', KEYS[1], 'kind', 'half')
            local found = redis.call({SEARCHES[1]}, 'shop', '@kind:{{half}}', 'NOCONTENT')
            redis.call('HDEL', KEYS[1], 'kind')
            return found"""
        for _ in range(30):
            assert client.pipeline(*multi(mark, find, ["HDEL", key, "kind"]))[-1] == [1, [1, key], 1]
            assert client.call("EVAL", script, 1, key) == [1, key]

    def query(client):
        steps = ["LOAD", 2, "@title", "@kind", "GROUPBY", 2, "@title", "@kind", "REDUCE", "COUNT", 0, "AS", "n"]
        for _ in range(15):
            rows = client.call("FT.AGGREGATE", "shop", "*", *steps)[1:]
            assert rows == [["title", "kettle", "kind", None, "n", "1500"]]

    with ThreadPoolExecutor(8) as pool:
        runs = [pool.submit(transact, connect(index), f"item:{index + 1}") for index in range(6)]
        runs += [pool.submit(query, connect(index)) for index in range(2)]
    for run in runs:
        run.result()
