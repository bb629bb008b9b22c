"""JSON and the probabilistic types through redis-py: on a lone node, a cluster and its proxy port."""

import json
import random
import struct

import pytest
import redis

import harness

DOCUMENT = {"name": "Zoë 😀", "tags": ["a", "b"], "stock": {"count": 3, "price": 1.0}, "sold": False, "note": None}


@pytest.fixture(params=[(kind, protocol) for kind in ("lone", "cluster", "proxy") for protocol in (2, 3)], ids=str)
def client(request, node, proxy_trio):
    kind, protocol = request.param
    first, make = proxy_trio.nodes[0], redis.RedisCluster if kind == "cluster" else redis.Redis
    port = {"lone": node.port, "cluster": first.port, "proxy": first.proxy_port}[kind]
    with make(harness.HOST, port, protocol=protocol, decode_responses=True) as connection:
        connection.flushall()
        yield connection


def test_the_json_api(client):
    documents = client.json()
    assert documents.set("{k}1", "$", DOCUMENT) and documents.set("{k}1", "$.name", 1, nx=True) is None
    assert list(documents.get("{k}1").items()) == list(DOCUMENT.items())
    assert documents.get("{k}1", "$..price", "$.tags[-1]") == {"$..price": [1.0], "$.tags[-1]": ["b"]}
    assert documents.numincrby("{k}1", "$.stock.*", 2) == [5, 3.0]
    assert documents.arrappend("{k}1", "$.*", {"c": 1}) == [None, 3, None, None, None]
    assert documents.arrinsert("{k}1", ".tags", 0, 0) == 4 and documents.arrindex("{k}1", ".tags", "b") == 2
    assert documents.arrpop("{k}1", ".tags") == {"c": 1} and documents.arrtrim("{k}1", "$.tags", 1, 1) == [1]
    assert documents.strappend("{k}1", "!", "$.name") == documents.strlen("{k}1", "$.name") == [10]
    assert documents.toggle("{k}1", ".sold") is True and documents.objkeys("{k}1", "$.stock") == [["count", "price"]]
    assert documents.mset([("{k}2", "$", {"tags": []}), ("{k}2", "$.n", 1)]) and documents.merge(
        "{k}2", "$", {"n": None}
    )
    assert documents.mget(["{k}1", "{k}2", "{k}3"], "$.tags") == [[["a"]], [[]], None]
    assert documents.clear("{k}1", "$.stock") == documents.delete("{k}1", "$.note") == 1
    assert documents.debug("MEMORY", "{k}1") > 0 and client.type("{k}1") == "ReJSON-RL"
    client.expire("{k}2", 100)
    assert documents.set("{k}2", "$", 1) and client.ttl("{k}2") > 0
    assert client.copy("{k}1", "{k}3") and documents.get("{k}3") == documents.get("{k}1")
    with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
        client.get("{k}1")


def test_the_probabilistic_api(client):
    assert client.bf().reserve("bloom", 0.01, 10) and client.bf().madd("bloom", "a", "a") == [1, 0]
    assert (client.bf().exists("bloom", "a"), client.bf().exists("bloom", "b"), client.bf().card("bloom")) == (1, 0, 1)
    assert client.cf().insertnx("cuckoo", ["a", "a"]) == [1, 0] and client.cf().delete("cuckoo", "a")
    for key in ("{c}1", "{c}2"):
        assert client.cms().initbyprob(key, 0.01, 0.01) and client.cms().incrby(key, ["a"], [2]) == [2]
    assert client.cms().merge("{c}1", 2, ["{c}1", "{c}2"], [1, 3]) and client.cms().query("{c}1", "a") == [8]
    assert client.topk().reserve("top", 1, 50, 3, 0.9) and client.topk().incrby("top", ["a", "b"], [1, 2]) == [
        None,
        "a",
    ]
    assert client.tdigest().create("digest") and client.tdigest().add("digest", [1, 2, 3, 4, 5])
    assert client.tdigest().quantile("digest", 0.5) == [3] and client.tdigest().trimmed_mean("digest", 0, 0.4) == 1.5


def test_transactions_and_scripts_span_nodes_on_the_proxy_port(proxy_trio):
    with redis.Redis(harness.HOST, proxy_trio.nodes[0].proxy_port, decode_responses=True) as client:
        keys = [f"doc{number}" for number in range(6)]
        client.json().mset([(key, "$", {"n": 1}) for key in keys])
        with pytest.raises(redis.ResponseError, match="root"):
            client.json().mset([*((key, "$.n", 9) for key in keys), ("missing", "$.n", 1)])
        pipeline = client.json().pipeline()
        for key in keys:
            pipeline.numincrby(key, "$.n", 1)
        pipeline.execute()
        script = "for _, key in ipairs(KEYS) do redis.call('JSON.NUMMULTBY', key, '$.n', 5) end return 1"
        client.eval(script, len(keys), *keys)
        assert client.json().mget(keys, ".n") == [10] * len(keys)
        assert client.eval("redis.setresp(3) return redis.call('BF.ADD', KEYS[1], 1) == true and 7", 1, "new") == 7


def test_events_categories_and_modules(node):
    with redis.Redis(harness.HOST, node.port, protocol=2, decode_responses=True) as client, client.pubsub() as events:
        client.config_set("notify-keyspace-events", "Kd")
        events.subscribe("__keyspace@0__:event")
        assert events.get_message(timeout=60)["type"] == "subscribe"
        client.json().set("event", "$", [1])
        client.json().arrappend("event", "$.none", 1)
        client.json().forget("event")
        client.bf().add("event", 1)
        assert [events.get_message(timeout=60)["data"] for _ in range(3)] == ["json.set", "json.del", "bf.add"]
        client.config_set("notify-keyspace-events", "")
        assert "json.get" in client.acl_cat("json") and "bf.add" in client.acl_cat("bloom")
        assert {"ReJSON", "bf"} <= {module["name"] for module in client.module_list()}
        assert {"ReJSON", "bf"} <= {module["name"] for module in client.info("modules")["modules"]}
        assert client.execute_command("COMMAND INFO", "json.set")[0][0] == "json.set"
        assert list(client.scan_iter("e*", _type="MBbloom--")) == ["event"]


def test_floats_keep_their_shortest_form_and_all_of_unicode_survives(node):
    generator = random.Random(harness.SEED)
    floats = [struct.unpack("d", generator.randbytes(8))[0] for _ in range(5000)]
    floats += [round(generator.random() * 10**exponent, digits) for exponent in range(-6, 18) for digits in range(18)]
    floats = [number for number in floats if abs(number) < float("inf")]
    text = "".join(chr(code) for code in range(0x110000) if not 0xD800 <= code < 0xE000)

    def digits(number):
        return number.lower().split("e")[0].replace(".", "").strip("-0")

    with redis.Redis(harness.HOST, node.port) as client:
        for is_ascii in (True, False):
            client.execute_command("JSON.SET", "all", "$", json.dumps({text: floats}, ensure_ascii=is_ascii))
            [(name, found)] = json.loads(client.execute_command("JSON.GET", "all"), parse_float=str).items()
            assert name == text and list(map(float, found)) == floats
            assert [len(digits(number)) for number in found] == [len(digits(repr(number))) for number in floats]


def test_a_document_cannot_outgrow_its_own_restore(node):
    with redis.Redis(harness.HOST, node.port) as client:
        before = client.config_get("proto-max-bulk-len")["proto-max-bulk-len"]
        client.config_set("proto-max-bulk-len", 1 << 20)
        client.json().set("growing", "$", [0] * 300)
        with pytest.raises(redis.ResponseError, match="would exceed"):
            client.json().set("growing", "$[*]", "x" * 10_000)
        client.config_set("proto-max-bulk-len", before)
        assert client.json().get("growing") == [0] * 300
