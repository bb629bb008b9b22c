"""In a sharded database, scripts find many keys by themselves, and workers wait on several queues."""

from contextlib import ExitStack

import pytest

from harness import eventually
from ports import Client, info, multi

DELETE_MEMBERS = """
local deleted = 0
for _, key in ipairs(redis.call('SMEMBERS', KEYS[1])) do deleted = deleted + redis.call('DEL', key) end
return deleted
"""
#: This fails on a key whose value it does not get.
SUM_MEMBERS = """
local sum = 0
for _, key in ipairs(redis.call('SMEMBERS', KEYS[1])) do sum = sum + redis.call('GET', key) end
return sum
"""


@pytest.fixture
def client(proxy_trio):
    with Client(proxy_trio.nodes[0].proxy_port) as client:
        assert client.call("FLUSHALL") == "OK"
        yield client


@pytest.mark.parametrize(("script", "count"), [(DELETE_MEMBERS, 2_000), (SUM_MEMBERS, 100)], ids=["delete", "sum"])
def test_a_script_finds_many_keys(client, script, count):
    keys = [f"entry:{number}" for number in range(count)]
    client.pipeline(["SADD", "tag", *keys], *(["SET", key, 1] for key in keys))
    assert client.call("EVAL", script, 1, "tag") == count
    assert client.call("EXISTS", *keys) == (0 if script == DELETE_MEMBERS else count)


def test_a_limit_of_sharding_names_its_cure(client):
    assert "cluster-admin database unshard" in client.call("EVAL", "return redis.call('KEYS', '*')", 0).text


def test_each_job_goes_to_one_worker(proxy_trio, client):
    nodes, queues = proxy_trio.nodes, [f"queue:{number}" for number in range(10)]

    with ExitStack() as stack:
        workers = [stack.enter_context(Client(node.proxy_port)) for node in nodes * 10]
        for worker in workers:
            worker.send(["BLPOP", *queues, 0])
        eventually("all wait", lambda: all(info(node, "clients")["blocked_clients"] == "10" for node in nodes))
        jobs = [[queue, str(number)] for number, queue in enumerate(queues * 3)]
        client.pipeline(*(["RPUSH", *job] for job in jobs))
        assert sorted(worker.reply() for worker in workers) == sorted(jobs)


def test_a_pop_takes_from_the_first_queue_that_has_a_job(client):
    client.pipeline(["RPUSH", "low", 1], ["RPUSH", "default", 2])
    pop = ["BLPOP", "high", "default", "low", 0.05]
    assert client.pipeline(pop, pop, pop) == [["default", "2"], ["low", "1"], None]


def test_a_waiting_worker_prefers_the_first_queue(proxy_trio, client):
    node = proxy_trio.nodes[1]
    with Client(node.proxy_port) as worker:
        for number in range(20):
            high, low = f"high:{number}", f"low:{number}"
            worker.send(["BLPOP", high, low, 0])
            eventually("it waits", lambda: info(node, "clients")["blocked_clients"] == "1")
            client.pipeline(*multi(["RPUSH", high, 1], ["RPUSH", low, 2]))
            assert worker.reply() == [high, "1"]
