"""`top`, `CLUSTER SLOT-STATS`, `rebalance --by`, and how a failover spreads slots."""

import collections
import contextlib
import itertools
import json
import threading
import urllib.error

import pytest
import redis
from redis.crc import key_slot

import harness
import monitoring
from harness import HOST, eventually

ODD_KEY = b"<b>\x1b[2J\xff\n\\"
ODD_TEXT = r"<b>\x1b[2J\xff\x0a\\"


def report(node, *arguments):
    output = harness.admin(node, *arguments, "--json")
    return json.loads(output[output.index("{\n") :])


def through_proxy(node):
    return redis.Redis(HOST, node.proxy_port, socket_timeout=60)


def send(client, commands):
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command)
    return pipeline.execute()


@contextlib.contextmanager
def repeating(client, commands):
    """Sends the commands again and again, for at most two minutes."""
    stop, errors = threading.Event(), []

    def run():
        for _ in range(6_000):
            try:
                send(client, commands)
            except redis.RedisError as error:
                errors.append(str(error))
            if stop.wait(0.02):
                return

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield errors
    finally:
        stop.set()
        thread.join()


def primaries(node):
    """The port of each slot's primary."""
    with redis.Redis(HOST, node.port, protocol=2) as client:
        client.response_callbacks.clear()
        runs = sorted(client.execute_command("CLUSTER", "SLOTS"))
    return [primary[1] for first, last, primary, *_ in runs for _ in range(first, last + 1)]


def test_top_names_the_hot_key_and_the_big_ones_from_any_node():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3) as cluster:
        client, asked = through_proxy(cluster.nodes[0]), cluster.nodes[2]
        send(client, [("SET", f"key:{n}", "x" * 50) for n in range(3_000)])
        client.hset("big", mapping={f"field:{n}": "x" * 100 for n in range(2_000)})
        with redis.Redis(HOST, cluster.nodes[0].proxy_port, db=3) as other:
            other.set(ODD_KEY, "x" * 50_000)
        reads = [("GET", "hot" if n % 3 == 0 else f"key:{n}") for n in range(600)]
        with repeating(client, reads):

            def hot_key_has_a_third():
                top = report(asked, "top")
                first = top["busiest_keys"][0]
                return first["key"] == "hot" and 0.28 < first["requests_per_s"] / top["requests_per_s"] < 0.39

            eventually("the hot key has a third of the requests", hot_key_has_a_third)
            top, text = report(asked, "top", "--count", 3), harness.admin(asked, "top")
        assert top["busiest_slots"][0]["slot"] == top["busiest_keys"][0]["slot"] == key_slot(b"hot")
        assert top["busiest_keys"][0]["node"] == cluster.node_of("hot").address
        largest = [(key["key"], key["database"], key["type"]) for key in top["largest_keys"]]
        assert largest[:2] == [("big", 0, "hash"), (ODD_TEXT, 3, "string")] and len(largest) == 3
        assert [slot["slot"] for slot in top["largest_slots"][:2]] == [key_slot(b"big"), key_slot(ODD_KEY)]
        assert ODD_TEXT in text and text.replace("\n", "").isprintable()

        client.delete("big")
        assert report(asked, "top")["largest_keys"][0]["key"] == ODD_TEXT
        cluster.nodes[1].kill()

        def names_the_dead_node():
            return json.loads(asked_raw.call("CAROUSEL", "TOP").split(b"\r\n")[1])["missing"] == [
                cluster.nodes[1].address
            ]

        with harness.Raw(asked.port) as asked_raw:
            eventually("top names the node that is missing", names_the_dead_node)
            assert b"from 1 to 100" in asked_raw.call("CAROUSEL", "TOP", 0)


def test_top_searches_a_slot_of_many_keys_and_sees_commands_over_several_shards():
    with harness.Workspace() as path:
        node = harness.carousel(path, shards=2).start()
        client = redis.Redis(HOST, node.port)
        for start in range(0, 30_000, 1_000):
            client.mset({f"{{one}}{n}": "x" * (5_000 if n == 12_345 else 5) for n in range(start, start + 1_000)})
        assert report(node, "top")["largest_keys"][0]["key"] == "{one}12345"
        with repeating(client, [("SUNION", "hot", *(f"set:{n}:{m}" for m in range(4))) for n in range(50)]):
            eventually(
                "it is first", lambda: [key["key"] for key in report(node, "top")["busiest_keys"][:1]] == ["hot"]
            )


def test_the_console_gets_history_at_once_and_key_names_only_with_the_permission():
    with harness.Cluster(admin=True).create(3) as cluster:
        node = cluster.nodes[0]
        with redis.RedisCluster(HOST, node.port) as client:
            client.set(ODD_KEY, "x" * 1_000)
            with repeating(client, [("GET", f"key:{n}") for n in range(30)]):

                def all_were_busy():
                    history = json.loads(monitoring.fetch(f"http://{node.admin_address}/api/history")).values()
                    return (
                        sum(any(p["requests_per_s"] > 50 and p["execution_ns"] for p in points) for points in history)
                        == 3
                    )

                eventually("the history has the load of all nodes", all_were_busy)
        url = f"http://{node.admin_address}/api/top"
        assert json.loads(monitoring.fetch(url))["largest_keys"][0]["key"] == ODD_TEXT
        with harness.Raw(node.port) as raw:
            assert raw.call("ACL", "SETUSER", "default", "resetkeys", "~app:*") == b"+OK\r\n"
            assert raw.call("CAROUSEL", "TOP").startswith(b"-NOPERM")
        with pytest.raises(urllib.error.HTTPError, match="403"):
            monitoring.fetch(url)


def test_slot_stats_answer_as_valkey_does():
    with harness.Workspace() as path, harness.Cluster(proxy=True).create(1) as cluster:
        valkey = harness.reference(path, harness.VALKEY)
        valkey.argv += ["--cluster-enabled", "yes", "--cluster-port", str(harness.free_port())]
        with harness.Raw(valkey.start().port) as raw:
            raw.call("CLUSTER", "ADDSLOTSRANGE", 0, 16_383)
        eventually("Valkey serves", lambda: harness.is_whole(valkey))
        ours, theirs = (redis.Redis(HOST, node.port, protocol=2) for node in (cluster.nodes[0], valkey))

        def both(line):
            def ask(client):
                client.response_callbacks.clear()
                try:
                    return client.execute_command(*line.split())
                except redis.ResponseError as error:
                    return str(error)

            return ask(ours), ask(theirs)

        def same_stats(arguments):
            replies = both(f"CLUSTER SLOT-STATS {arguments}")
            for reply in replies:
                for _, values in reply if isinstance(reply, list) else []:
                    # The times differ.
                    del values[3:4]
            assert replies[0] == replies[1], arguments

        for enabled in ("no", "yes"):
            assert both(f"CONFIG SET cluster-slot-stats-enabled {enabled}") == (b"OK", b"OK")
            for line in (
                "SET a 0123456789",
                "GET a",
                "GET a",
                "MSET {b}1 x {b}2 y",
                "RPUSH c 1 2 3",
                "LRANGE c 0 -1",
                "GET c",
            ):
                both(line)
            for metric in ("key-count", "network-bytes-in", "NETWORK-BYTES-OUT", "keys"):
                same_stats(f"ORDERBY {metric} LIMIT 4")
            for arguments in ("SLOTSRANGE 15495 15496", "ORDERBY key-count ASC LIMIT 2", "SORT a b"):
                same_stats(arguments)
        both("RPUSH c " + "1 " * 5_000)
        for reply in both("CLUSTER SLOT-STATS ORDERBY cpu-usec LIMIT 4"):
            assert dict(reply)[key_slot(b"c")][3] > 0
        both("CONFIG RESETSTAT")
        same_stats("SLOTSRANGE 15495 15495")


@pytest.mark.plain
@pytest.mark.parametrize("nodes, copies", [(3, 1), (5, 3)])
def test_rebalance_by_memory_evens_out_skewed_sizes(nodes, copies):
    with harness.Cluster(proxy=True).create(nodes, "--replicas", copies, "--write-quorum", min(copies, 2)) as cluster:
        first = cluster.nodes[0]
        with redis.Redis(HOST, first.port, protocol=2) as direct:
            direct.response_callbacks.clear()
            runs = direct.execute_command("CLUSTER", "SLOTS")
        held = {slot for a, b, *owners in runs if first.port in [one[1] for one in owners] for slot in range(a, b + 1)}
        values = {f"key:{n}": b"x" * (6_000 if key_slot(b"key:%d" % n) in held else 2_000) for n in range(3_000)}
        client = through_proxy(first)
        send(client, [("SET", key, value) for key, value in values.items()])

        def spread():
            sizes = [node["bytes"] for node in cluster.status()["nodes"]]
            return max(sizes) / min(sizes)

        before, owners = spread(), primaries(first)
        assert before > (2.2 if copies == 1 else 1.2)
        planned = report(first, "rebalance", "--by", "memory", "--dry-run")
        assert primaries(first) == owners and planned["id"] is None
        assert planned["keys"] < 1_000 and planned["indivisible"] == []
        assert "memory before" in harness.admin(first, "rebalance", "--by", "memory", "--wait")
        eventually("the nodes are within 10 % of each other", lambda: spread() <= 1.1, seconds=20)
        assert send(client, [("GET", key) for key in values]) == list(values.values())
        assert "nothing to do" in harness.admin(first, "rebalance", "--by", "memory")
        assert len(list(itertools.groupby(primaries(first)))) <= 8 * nodes

        client.set("giant", b"x" * 20_000_000)
        named = report(first, "rebalance", "--by", "memory", "--dry-run")["indivisible"]
        assert [(slot["slot"], slot["key"]) for slot in named] == [(key_slot(b"giant"), "giant")]


def test_rebalance_by_load_moves_hot_slots_and_names_a_key_that_is_too_hot():
    with harness.Cluster(proxy=True).create(3) as cluster:
        first = cluster.nodes[0]
        assert b"almost no requests" in harness.call(first.port, "CAROUSEL", "REBALANCE", "BY", "LOAD")
        owners = primaries(first)
        keys = [key for key in (b"key:%d" % n for n in range(100)) if owners[key_slot(key)] == first.port][:12]
        client = through_proxy(first)
        with repeating(client, [("INCR", key) for key in keys] * 10) as errors:
            eventually("the load has run", lambda: int(client.get(keys[0]) or 0) > 500)
            done = report(first, "rebalance", "--by", "load", "--wait")
        assert (done["slots"], done["copies"], errors) == (8, 0, [])
        owners = primaries(first)
        assert sorted(collections.Counter(owners[key_slot(key)] for key in keys).values()) == [4, 4, 4]

        with repeating(client, [("GET", "hot")] * 500):
            arguments = ("rebalance", "--by", "load", "--dry-run")
            eventually("the key is named", lambda: "Most of that is the key hot" in harness.admin(first, *arguments))


@pytest.mark.parametrize(
    "created, added", [pytest.param(4, 0, marks=pytest.mark.long), (3, 1), pytest.param(6, 0, marks=pytest.mark.long)]
)
def test_a_failover_spreads_the_slots_evenly_and_they_all_return(created, added):
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(created) as cluster:
        first, lost = cluster.nodes[:2]
        if added:
            cluster.add()
            harness.admin(first, "rebalance", "--wait")
        before = primaries(first)

        def is_even():
            counts = collections.Counter(primaries(first))
            return lost.port not in counts and max(counts.values()) <= 1.05 * min(counts.values())

        client, keys = through_proxy(first), [f"key:{n}" for n in range(200)]
        with repeating(client, [("INCR", key) for key in keys]) as errors:
            # The proxy cannot settle a write that was sent while the first copies were being made.
            eventually("the load has run for a second", lambda: int(client.get(keys[0]) or 0) > 50)
            lost.kill()
            eventually("the survivors differ by at most 5 %", is_even, seconds=30)
            lost.start()
            eventually("every slot is back", lambda: primaries(first) == before)
        assert errors == [] and len(set(client.mget(keys))) == 1
