"""The search commands: through redis-py, with permissions and memory limits, and in backups."""

import json
import threading
import time

import pytest
import redis
from redis.commands.search import reducers
from redis.commands.search.aggregation import AggregateRequest
from redis.commands.search.field import NumericField, TagField, TextField, VectorField
from redis.commands.search.index_definition import IndexDefinition
from redis.commands.search.query import Query

import harness
import moments
import monitoring
from harness import admin, eventually
from search_model import Model, pack

pytestmark = pytest.mark.usefixtures("stop_servers")


def run(client, line):
    return client.execute_command(*line.split())


def refusal(client, line):
    with pytest.raises(redis.ResponseError) as caught:
        run(client, line)
    return str(caught.value)


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("kind", ["cluster", "proxy"])
def test_the_search_api(proxy_trio, kind, protocol):
    first = proxy_trio.nodes[0]
    make, port = (redis.RedisCluster, first.port) if kind == "cluster" else (redis.Redis, first.proxy_port)
    moments.proxy(first).flushall()
    with make(harness.HOST, port, protocol=protocol, decode_responses=True, legacy_responses=False) as client:
        index, options = client.ft("items"), {"TYPE": "FLOAT32", "DIM": 2, "DISTANCE_METRIC": "IP"}
        for number in range(30):
            client.hset(f"item:{number}", mapping={"title": f"lamp {number}", "n": number, "v": pack([number, 1])})
        client.hset("item:bad", "v", pack([1, float("nan")]))
        fields = [TextField("title", sortable=True), NumericField("n"), VectorField("v", "HNSW", options)]
        index.create_index(fields, definition=IndexDefinition(prefix=["item:"]))
        with pytest.raises(redis.ResponseError, match=r"^Index already exists$"):
            index.create_index(fields)
        info = index.info()
        assert (info["num_docs"], info["hash_indexing_failures"], float(info["percent_indexed"])) == (30, 1, 1)

        found = index.search(Query("lamps @n:[10 (20]").sort_by("n", asc=False).paging(1, 2).return_fields("title"))
        assert (found.total, [(one.id, one.title) for one in found.docs]) == (
            10,
            [("item:18", "lamp 18"), ("item:17", "lamp 17")],
        )
        found = index.search(Query("*=>[KNN 1 @v $v AS d]").return_fields("d"), {"v": pack([1, 0])})
        assert [(one.id, one.d) for one in found.docs] == [("item:29", "-28")]
        with pytest.raises(redis.ResponseError, match="NaN"):
            index.search("*=>[KNN 1 @v $v]", {"v": pack([1, float("nan")])})

        request = AggregateRequest("*").apply(odd="@n % 2").group_by("@odd", reducers.sum("@n").alias("sum"))
        assert index.aggregate(request).rows == [["odd", "0", "sum", "210"], ["odd", "1", "sum", "225"]]
        result = index.aggregate(AggregateRequest("*").load("@n").cursor(count=20))
        assert len(result.rows) == 20
        result = index.aggregate(result.cursor)
        assert (len(result.rows), result.cursor.cid) == (10, 0)

        index.alter_schema_add([TagField("colour")])
        client.hset("item:3", "colour", "red")
        index.aliasadd("current")
        assert [one.id for one in client.ft("current").search(Query("@colour:{red}").no_content()).docs] == ["item:3"]
        index.aliasdel("current")
        index.dropindex(delete_documents=True)
        assert moments.proxy(first).keys() == [b"item:bad"]
        with pytest.raises(redis.ResponseError, match="Unknown index name"):
            index.info()


def test_databases_flushes_transactions_and_expiring_fields(tmp_path):
    node = moments.lone(tmp_path, shards=2)
    main, other = redis.Redis(harness.HOST, node.port, protocol=2), moments.proxy(node, db=1)
    for client in main, other:
        run(client, "FT.CREATE i SCHEMA t TAG")
    main.hset("a", mapping={"t": "x", "other": 1})
    assert (run(main, "FT.SEARCH i * NOCONTENT"), run(other, "FT.SEARCH i *")) == ([1, b"a"], [0])
    main.swapdb(0, 1)
    assert (run(main, "FT.SEARCH i *"), run(other, "FT.SEARCH i @t:{x} NOCONTENT")) == ([0], [1, b"a"])
    other.hpexpire("a", 1, "t")
    time.sleep(0.005)
    assert (run(other, "FT.SEARCH i @t:{x}"), run(other, "FT.SEARCH i *")) == ([0], [1, b"a", [b"other", b"1"]])
    with pytest.raises(redis.ResponseError, match="not allowed inside a transaction"):
        main.pipeline().execute_command("FT._LIST").execute()
    with pytest.raises(redis.ResponseError, match="not allowed from script"):
        main.eval("return redis.call('FT._LIST')", 0)
    main.flushdb()
    assert (run(main, "FT._LIST"), run(other, "FT._LIST")) == ([], [b"i"])


def test_a_query_sees_no_half_of_a_transaction_in_one_document(tmp_path):
    node, stopping = moments.lone(tmp_path, shards=2), threading.Event()
    keys = [f"key:{number}" for number in range(20)]
    script = """for _, tag in ipairs{'half', 'whole'} do
        for _, key in ipairs(KEYS) do redis.call('HSET', key, 't', tag) end
    end"""
    writer, reader = (redis.Redis(harness.HOST, node.port, protocol=2) for _ in range(2))

    def write():
        while not stopping.is_set():
            writer.eval(script, len(keys), *keys)
            writer.pipeline().rename(keys[0], "spare").rename("spare", keys[0]).execute()

    writer.eval(script, len(keys), *keys)
    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        run(reader, "FT.CREATE i SCHEMA t TAG")
        for _ in range(200):
            assert run(reader, "FT.SEARCH i @t:{whole} LIMIT 0 99")[2::2] == [[b"t", b"whole"]] * len(keys)
    finally:
        stopping.set()
        thread.join()


def test_a_user_needs_all_keys_of_an_index(tmp_path):
    node = moments.lone(tmp_path)
    client = moments.proxy(node)
    run(client, "ACL SETUSER app on >pw %R~app:* ~wide:1* +@search +@connection")
    app = moments.proxy(node, username="app", password="pw")
    run(client, "FT.CREATE wide PREFIX 2 app: wide: SCHEMA t TAG")
    run(client, "FT.ALIASADD alias wide")
    run(app, "FT.CREATE own PREFIX 1 app:item: SCHEMA t TAG")
    client.hset("wide:2", "t", "secret")
    client.hset("wide:3", "t", "secret")
    cursor = run(client, "FT.AGGREGATE wide * LOAD * WITHCURSOR COUNT 1")[1]
    assert run(app, "FT.SEARCH own *") == [0] and refusal(app, f"FT.CURSOR READ own {cursor}") == "Cursor not found"
    for line in (
        "FT.SEARCH alias *;FT.AGGREGATE wide *;FT.INFO wide;FT.DROPINDEX wide;FT.CREATE all SCHEMA t TAG;"
        "FT.TAGVALS wide t;FT.HYBRID wide SEARCH * VSIM @v $v;"
        f"FT.ALIASUPDATE alias own;FT.DROPINDEX own DD;FT.CURSOR READ wide {cursor};CAROUSEL INDEXES"
    ).split(";"):
        assert "permissions" in refusal(app, line), line
    for line in "FT.CURSOR READ", "FT.CURSOR HELP", f"FT.CURSOR OTHER wide {cursor}":
        assert "syntax error" in refusal(client, line)
    assert run(client, f"FT.CURSOR DEL wide {cursor}") == b"OK"


def test_the_memory_of_an_index_counts_towards_maxmemory(tmp_path):
    client = moments.proxy(moments.lone(tmp_path))
    pipeline = client.pipeline(transaction=False)
    for number in range(2000):
        pipeline.hset(f"key:{number}", "t", " ".join(f"{number}x{word}" for word in range(100)))
    pipeline.execute()
    # Not relative to `used_memory`, which includes overhead that the limit exempts.
    client.config_set("maxmemory", "19mb")
    assert client.set("more", 1)

    def refusals():
        """Which of these writes are refused. They go to all shards, because each notices a change at its own tick."""
        for number in range(32):
            pipeline.set(f"more:{number}", 1)
        return [isinstance(reply, redis.OutOfMemoryError) for reply in pipeline.execute(raise_on_error=False)]

    run(client, "FT.CREATE i SCHEMA t TEXT")
    eventually("the index is built", lambda: client.ft("i").info()["num_docs"] == 2000)
    eventually("all writes are refused", lambda: all(refusals()))
    assert "maxmemory" in refusal(client, "FT.CREATE other SCHEMA t TAG")
    run(client, "FT.DROPINDEX i")
    eventually("all writes are accepted", lambda: not any(refusals()))

    # The whole index takes 25 MiB. The share of the keys that stay varies from a third to most of them.
    client.config_set("maxmemory", "24mb")
    client.config_set("maxmemory-policy", "allkeys-lru")
    run(client, "FT.CREATE i SCHEMA t TEXT")
    assert run(client, "FT.SEARCH i * LIMIT 0 0")[0] > 0
    eventually("keys are evicted", lambda: client.dbsize() < 1900)
    time.sleep(0.5)
    assert client.dbsize() > 400


def test_a_key_whose_attributes_are_too_large_together_is_not_indexed(tmp_path):
    client = moments.proxy(moments.lone(tmp_path))
    client.hset("key", "field", "x" * 500_000)
    run(client, "FT.CREATE i SCHEMA " + " ".join(f"field AS a{number} TAG" for number in range(1000)))
    assert run(client, "FT.SEARCH i *") == [0] and client.ft("i").info()["hash_indexing_failures"] == 1


def test_the_metrics_and_the_console_have_each_index(tmp_path):
    node = harness.carousel(tmp_path, admin=True).start()
    client, url = redis.Redis(harness.HOST, node.port), f"http://{node.admin_address}"
    for line in "FT.CREATE i SCHEMA n NUMERIC", "HSET a n 1", "HSET b n x", "FT.SEARCH i *":
        run(client, line)
    # Each shard counts its part of the query.
    counts = {"documents": 1, "failed_documents": 1, "queries_total": harness.SHARDS}
    samples = [f'carousel_index_{name}{{index="i",db="db0"}} {count}' for name, count in counts.items()]
    eventually("the metrics are there", lambda: set(samples) <= set(monitoring.fetch(f"{url}/metrics").splitlines()))
    [index] = json.loads(monitoring.fetch(f"{url}/api/overview"))["indexes"]
    assert (index["name"], index["documents"], index["failures"]) == ("i", 1, 1)


def test_definitions_reach_a_new_cluster_a_restore_and_a_standby(tmp_path):
    nodes = [moments.lone(tmp_path) for _ in range(3)]
    model, first = Model(harness.SEED), moments.proxy(nodes[0])
    model.create(first)
    run(first, "FT.ALIASADD alias JSON")
    admin(nodes[0], "create", *(node.address for node in nodes))
    admin(nodes[0], "database", "unshard", 3)
    source = moments.proxy(nodes[2])
    model.change(source, 100)
    model.check([source], 3)
    unsharded, other = moments.proxy(nodes[1], db=3), Model(harness.SEED + 1)
    other.create(unsharded)
    other.change(unsharded, 100)
    other.check([unsharded], 3)
    expected = json.loads(run(source, "CAROUSEL INDEXES"))
    assert [one["aliases"] for one in expected] == [[], ["alias"], [], []]

    admin(nodes[0], "backup", tmp_path / "backup")
    restored, standby = moments.lone(tmp_path, shards=1), harness.Cluster(tmp_path, proxy=True).create(1).nodes[0]
    admin(restored, "restore", tmp_path / "backup")
    with moments.Program(tmp_path, standby, "standby", "--from", nodes[0].address):
        eventually("the standby has indexes", lambda: run(moments.proxy(standby), "FT._LIST"))
    for node in restored, standby:
        assert json.loads(run(moments.proxy(node), "CAROUSEL INDEXES")) == expected
        model.check([moments.proxy(node)], 3)
        other.check([moments.proxy(node, db=3)], 3)
