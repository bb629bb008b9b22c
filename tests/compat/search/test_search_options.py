"""The default dialect of search, and the options that need several nodes or JSON."""

import json

import pytest
import redis

import harness
import moments

pytestmark = pytest.mark.usefixtures("stop_servers")


def run(client, line, *more):
    return client.execute_command(*line.split(), *more)


def test_the_asked_node_decides_the_dialect_or_refuses_a_query_that_depends_on_it(tmp_path):
    nodes = harness.Cluster(tmp_path, proxy=True).create(3).nodes
    clients = [moments.proxy(node) for node in nodes]
    run(clients[0], "FT.CREATE i SCHEMA t TEXT")
    for number in range(30):
        clients[0].hset(f"key:{number}", "t", "copper kettles")

    def totals(*options):
        return [run(client, "FT.SEARCH i @t:'kettle'", *options)[0] for client in clients]

    redis.Redis(harness.HOST, nodes[1].port).config_set("search-default-dialect", 1)
    assert run(clients[1], "FT.SEARCH i @t:'kettle'")[0] == 30
    for command in "FT.SEARCH", "FT.AGGREGATE":
        with pytest.raises(redis.ResponseError, match="depends on its dialect"):
            run(clients[0], f"{command} i @t:'kettle'")
    assert run(clients[0], "FT.SEARCH i", "copper kettle")[0] == 30
    assert totals("DIALECT", 1) == [30] * 3
    assert run(clients[2], "FT.CONFIG GET *") == [[b"DEFAULT_DIALECT", b"2"]]
    run(clients[0], "FT.CONFIG SET DEFAULT_DIALECT 1")
    harness.eventually("all nodes use dialect 1", lambda: totals() == [30] * 3)
    assert totals("DIALECT", 2) == [0] * 3
    for line, error in ("SET DEFAULT_DIALECT 5", "1 to 4"), ("SET MINPREFIX 1", "MINPREFIX"), ("GET NOGC", "NOGC"):
        with pytest.raises(redis.ResponseError, match=error):
            run(clients[0], f"FT.CONFIG {line}")


def test_points_filters_tags_and_highlights_of_json(tmp_path):
    client = moments.proxy(moments.lone(tmp_path, shards=2))
    schema = "$.n AS n NUMERIC $.at AS at GEO $.tags[*] AS tags TAG $.t AS t TEXT"
    run(client, f"FT.CREATE i ON JSON FILTER @n<8 SCHEMA {schema}")
    for n in range(10):
        document = {"n": n, "at": [f"{n},50", "0,0"], "tags": ["All", str(n)], "t": "Desk lamps"}
        run(client, f"JSON.SET key:{n} $", json.dumps(document))
    assert run(client, "FT.SEARCH i", "@at:[7 50 80 km]", "NOCONTENT") == [2, b"key:6", b"key:7"]
    assert run(client, "FT.TAGVALS i tags") == [*(b"%d" % n for n in range(8)), b"all"]
    assert run(client, "FT.SEARCH i lamp RETURN 1 t HIGHLIGHT")[2] == [b"t", b"Desk <b>lamps</b>"]
    with pytest.raises(redis.ResponseError, match="need RETURN"):
        run(client, "FT.SEARCH i lamp HIGHLIGHT")
    run(client, "FT.CONFIG SET DEFAULT_DIALECT 4")
    assert run(client, "FT.AGGREGATE i * LOAD 1 tags FILTER @n==3") == [1, [b"tags", b'["All","3"]', b"n", b"3"]]


@pytest.mark.parametrize("count", [1, 3])
def test_a_skipped_scan_leaves_out_only_older_keys(tmp_path, count):
    nodes = (
        harness.Cluster(tmp_path, proxy=True).create(count).nodes if count > 1 else [moments.lone(tmp_path, shards=2)]
    )
    client = moments.proxy(nodes[0])
    for number in range(100):
        client.hset(f"key:{number}", "t", "old")
    run(client, "FT.CREATE i SKIPINITIALSCAN SCHEMA t TAG")
    for number in range(90, 120):
        client.hset(f"key:{number}", "t", "new")
    assert run(client, "FT.SEARCH i * LIMIT 0 0") == [30]
    nodes[-1].stop()
    assert run(moments.proxy(nodes[-1].start()), "FT.SEARCH i @t:{new} LIMIT 0 0") == [30]
