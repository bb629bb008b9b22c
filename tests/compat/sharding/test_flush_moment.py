"""A flush of a sharded database has one moment, as on one server."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

import harness
import healing
from ports import Client, Error, ask

KEYS = [f"key:{number}" for number in range(12)]


@pytest.fixture
def cluster(tmp_path, stop_servers):
    return harness.Cluster(tmp_path, shards=3, proxy=True).create(3)


def write_together(client, number):
    assert client.call("MSET", *itertools.chain(*((key, number) for key in KEYS))) == "OK"


def write_in_turn(client, number):
    for key in KEYS:
        assert client.call("SET", key, number) == "OK"


@pytest.mark.parametrize("write", [write_together, write_in_turn])
def test_a_flush_keeps_whole_transactions_and_all_that_follows_a_kept_write(cluster, write):
    writer, reader, flusher = (Client(node.proxy_port) for node in cluster.nodes)
    with writer, reader, flusher, ThreadPoolExecutor() as pool:
        for number in range(100):
            writing = pool.submit(write, writer, number)
            reading = pool.submit(reader.call, "EXISTS", *KEYS)
            flusher.pipeline(*[["EXISTS", *KEYS]] * (number % 4), [["FLUSHDB"], ["FLUSHALL"]][number % 2])
            writing.result()
            kept = [value is not None for value in writer.call("MGET", *KEYS)]
            assert kept == sorted(kept)
            assert write is write_in_turn or {sum(kept), reading.result()} <= {0, len(KEYS)}
            reading.result()
            writer.call("DEL", *KEYS)


def test_many_flushes_at_once_all_succeed(cluster):
    def flush(node):
        with Client(node.proxy_port) as client:
            return {client.call("FLUSHDB") for _ in range(10)}

    with ThreadPoolExecutor(12) as pool:
        assert set().union(*pool.map(flush, cluster.nodes * 4)) == {"OK"}


def test_a_flush_that_cannot_reach_all_slots_changes_nothing(tmp_path, stop_servers):
    settings = ["--write-timeout", "1000"]
    cluster = harness.Cluster(tmp_path, shards=3, proxy=True, settings=settings).create(3, "--replicas", 1)
    port = cluster.nodes[0].proxy_port
    with Client(port) as client:
        write_together(client, 1)
    healing.kill(cluster.nodes[2:])
    refused = ask(port, "FLUSHDB")
    assert refused.text.startswith("CLUSTERDOWN"), refused
    values = [ask(cluster.nodes[0].port, "GET", key) for key in KEYS]
    assert {value for value in values if not isinstance(value, Error)} == {"1"}


def test_flushes_succeed_while_slots_move(cluster):
    first, second, _ = cluster.nodes
    with Client(first.proxy_port) as writer, Client(second.proxy_port) as flusher, ThreadPoolExecutor() as pool:
        for target in (first, second):
            moving = pool.submit(cluster.admin, "migrate", "--slots", "0-9000", "--to", target.address, "--wait")
            while not moving.done():
                writing = pool.submit(write_together, writer, 1)
                assert flusher.call("FLUSHDB") == "OK"
                writing.result()
                assert writer.call("EXISTS", *KEYS) in (0, len(KEYS))
            moving.result()
