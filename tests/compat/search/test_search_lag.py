"""Clients do not see an index lag behind its keys, and readers cannot change one."""

import itertools
import random
import select
import shlex
import string
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import harness
import moments
from full_memory import MIB, limited, number, send
from ports import Client, Error, ask

pytestmark = pytest.mark.usefixtures("stop_servers")
CREATE = ["FT.CREATE", "i", "SCHEMA", "body", "TEXT", "id", "TAG"]


def documents(numbers, words=50):
    generator = random.Random(harness.SEED)
    return (["HSET", f"k{n}", "id", n, "body", generator.randbytes(2 * words).hex(" ", 2)] for n in numbers)


def num_docs(node):
    reply = ask(node.proxy_port, "FT.INFO", "i")
    assert reply[8] == "num_docs" and len(reply) >= 48
    return reply[9]


def test_num_docs_counts_every_write_also_after_a_restart(tmp_path):
    node = moments.lone(tmp_path, shards=2)
    ask(node.port, *CREATE)
    for first in range(0, 5000, 1000):
        assert num_docs(node) == first
        assert not send(node, [["MULTI"], *documents(range(first, first + 1000)), ["EXEC"]], 0)
    node.stop()
    assert num_docs(node.start()) == 5000
    harness.eventually("INFO counts them", lambda: number(node, "search_total_num_docs_in_indexes") == 5000)


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_a_burst_neither_empties_a_cache_nor_outgrows_its_limit(policy):
    generator = random.Random(harness.SEED + 1)
    with limited(1, 40, policy) as (node,):
        ask(node.start().port, *CREATE)
        send(node, (["HSET", f"k{n}", "body", generator.randbytes(200).hex(" ", 4)] for n in range(15_000)), 500)
        assert num_docs(node) > 1500
        assert number(node, "used_memory_peak") < 64 * MIB


@pytest.mark.long
@pytest.mark.alone
def test_writes_that_wait_for_an_index_do_not_time_out(tmp_path):
    node = harness.Cluster(tmp_path, proxy=True).create(3).nodes[0]
    ask(node.port, *CREATE)
    # The limit shortens the lag that is allowed.
    harness.admin(node, "config", "set", "maxmemory", "1gb")
    with ThreadPoolExecutor(16) as pool:
        errors = pool.map(lambda at: send(node, documents(range(at, at + 1000), 200), 0), range(0, 16_000, 1000))
        assert not any(errors)
    assert num_docs(node) == 16_000


def test_writes_right_after_the_creation_are_no_first_scan(tmp_path):
    node = moments.lone(tmp_path, shards=2)
    with Client(node.port) as client:
        for _ in range(5):
            client.pipeline(CREATE, *documents(range(600), words=600))
            assert num_docs(node) == 600
            assert client.call("FT.DROPINDEX", "i", "DD") == "OK"


def test_a_write_and_a_lookup_pass_a_slow_query(tmp_path):
    node = moments.lone(tmp_path, shards=1)
    ask(node.port, *CREATE)
    assert not send(node, documents(range(10_000)), 250) and num_docs(node) == 10_000
    slow = "|".join(f"*{''.join(part)}*" for part in itertools.product(string.digits, repeat=3))
    with Client(node.port) as waiting:
        waiting.socket.sendall(harness.encode(["FT.SEARCH", "i", slow, "LIMIT", 0, 0, "TIMEOUT", 0]))
        for n in range(10):
            ask(node.port, "HSET", "k7", "id", f"new{n}")
            assert ask(node.port, "FT.SEARCH", "i", f"@id:{{new{n}}}", "NOCONTENT") == [1, "k7"]
            assert num_docs(node) == 10_000
        assert not select.select([waiting.socket], [], [], 0)[0], "the slow query has ended first"
    node.kill()


@pytest.mark.long
@pytest.mark.parametrize("count", [5_000, pytest.param(100_000, marks=pytest.mark.alone)])
def test_no_query_fails_or_misses_through_a_rolling_restart_and_a_rebalance(tmp_path, count):
    cluster = harness.Cluster(tmp_path, proxy=True).create(3)
    nodes = list(cluster.nodes)
    ask(nodes[0].port, *CREATE)
    assert not send(nodes[0], documents(range(count)), 250)

    def check(node, done):
        with Client(node.proxy_port) as client:
            for n in itertools.count():
                key, tag = f"k{n % count}", f"p{node.port}r{len(cluster.nodes)}n{n}"
                assert client.pipeline(
                    ["HSET", key, "id", tag],
                    ["FT.SEARCH", "i", f"@id:{{{tag}}}", "NOCONTENT"],
                    ["FT.SEARCH", "i", "*", "LIMIT", 0, 0],
                ) == [0, [1, key], [count]]
                if done.wait(0.005):
                    return n

    def during(asked, change, *arguments):
        done = threading.Event()
        with ThreadPoolExecutor() as pool:
            rounds = pool.submit(check, asked, done)
            try:
                change(*arguments)
            finally:
                done.set()
            assert rounds.result() > 0

    def restart(node):
        node.stop()
        node.start()
        harness.eventually(
            "it has its slots back", lambda: min(member["primaries"] for member in cluster.status()["nodes"]) > 5400
        )

    for at, node in enumerate(nodes):
        during(nodes[at - 1], restart, node)
    cluster.add()
    during(nodes[0], harness.admin, nodes[0], "rebalance", "--wait")


def test_the_readers_of_the_manual_cannot_change_an_index(tmp_path):
    manual = (Path(__file__).parents[3] / "docs/operate/security.md").read_text()
    shop = shlex.split(manual.split("ACL SETUSER shop")[1].splitlines()[0])
    node = moments.lone(tmp_path)
    ask(node.port, "FT.CREATE", "i", "PREFIX", 1, "prices:", "SCHEMA", "name", "TEXT")
    ask(node.port, "FT.ALIASADD", "alias", "i")
    changes = [
        "FT.ALTER i SCHEMA ADD name AS n NUMERIC",
        "FT.CREATE j PREFIX 1 prices: SCHEMA name TAG",
        "FT.DROPINDEX i",
        "FT.ALIASADD other i",
        "FT.ALIASUPDATE alias i",
        "FT.ALIASDEL alias",
        "FT.CONFIG SET DEFAULT_DIALECT 1",
    ]
    for rules in (shop, ["on", ">SHOP-PASSWORD", "%R~prices:*", "+@read"]):
        assert ask(node.port, "ACL", "SETUSER", "shop", "reset", *rules) == "OK"
        with Client(node.port) as client:
            assert client.pipeline(["AUTH", "shop", "SHOP-PASSWORD"], ["FT.SEARCH", "alias", "*"]) == ["OK", [0]]
            for reply in client.pipeline(*(change.split() for change in changes)):
                assert isinstance(reply, Error) and reply.text.startswith("NOPERM")
