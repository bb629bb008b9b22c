"""Workers and publishers at other nodes of a standalone cluster take few calls, and outlast a broken link."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import harness
from deployment import primary_of
from harness import eventually
from peer_relay import PROXY, add_relays, held, links, shut
from ports import Client, ask, info


@pytest.fixture(scope="module")
def nodes():
    """The primary comes first."""
    settings = ["--write-timeout", "30000"]
    with ExitStack() as stack, harness.Cluster(shards=3, settings=settings) as cluster:
        cluster.form(add_relays(stack, [cluster.new_node() for _ in range(3)]), "--standalone")
        primary = primary_of(cluster)
        yield sorted(cluster.nodes, key=lambda node: node is not primary)


def await_blocking_keys(node, count):
    eventually(f"clients wait for {count} keys", lambda: int(info(node, "clients")["total_blocking_keys"]) == count)


def break_links(source, destination):
    for link in links(PROXY, source, destination):
        shut(link.requests.source)
        shut(link.requests.sink)


@pytest.mark.parametrize("command", [["BRPOP", "jobs", 0], ["BLMOVE", "jobs", "taken", "LEFT", "LEFT", 0]])
def test_the_first_attempt_queues_a_worker(nodes, command):
    primary, other, _ = nodes
    with Client(other.port) as worker:
        assert worker.call("LLEN", "jobs") == 0
        await_blocking_keys(primary, 0)
        with held(link.responses for link in links(PROXY, other, primary)):
            worker.send(command)
            await_blocking_keys(primary, 1)
        assert ask(primary.port, "LPUSH", "jobs", "job") == 1
        assert worker.reply() in ("job", ["jobs", "job"])
    await_blocking_keys(primary, 0)


def test_a_worker_outlasts_its_link_and_leaves_no_place_behind(nodes):
    primary, other, _ = nodes
    with Client(other.port) as worker:
        worker.send(["BRPOP", "jobs", 0])
        await_blocking_keys(primary, 1)
        break_links(other, primary)
        assert ask(primary.port, "LPUSH", "jobs", "job") == 1
        assert worker.reply() == ["jobs", "job"]
        worker.send(["BRPOP", "never", 0])
        await_blocking_keys(primary, 1)
        with held(link.requests for link in links(PROXY, other, primary)):
            worker.close()
            eventually("the worker has left", lambda: info(other, "clients")["blocked_clients"] == "0")
            break_links(other, primary)
    await_blocking_keys(primary, 0)


def test_workers_with_short_timeouts_take_each_job_once(nodes):
    jobs, taken = 300, []

    def work(number):
        with Client(nodes[number % 3].port) as worker:
            while (job := worker.call("BRPOP", "critical", "default", "stop", 0.01)) != ["stop", "now"]:
                taken.extend(job[1:] if job else [])

    with ThreadPoolExecutor(24) as pool, Client(nodes[1].port) as producer:
        workers = [pool.submit(work, number) for number in range(24)]
        try:
            for job in range(jobs):
                assert producer.call("LPUSH", ("critical", "default")[job % 2], job) >= 1
        finally:
            producer.call("LPUSH", "stop", *["now"] * len(workers))
        for worker in workers:
            worker.result()
    assert sorted(map(int, taken)) == list(range(jobs))
    await_blocking_keys(nodes[0], 0)


@pytest.mark.parametrize("lost", ["requests", "responses"])
def test_messages_arrive_once_and_in_order_although_their_link_breaks(nodes, lost):
    _, source, destination = nodes
    with Client(source.port) as publisher, Client(destination.port) as subscriber:
        subscriber.call("SUBSCRIBE", lost)
        assert publisher.call("PUBLISH", lost, "first") == 1
        with held(getattr(link, lost) for link in links(PROXY, source, destination)) as flows:
            publisher.send(*(["PUBLISH", lost, number] for number in range(100)))
            eventually("the messages are on their way", lambda: any(flow.waiting for flow in flows))
            break_links(source, destination)
        publisher.replies(100)
        publisher.call("PUBLISH", lost, "last")
        assert [message[2] for message in subscriber.replies(102)] == ["first", *map(str, range(100)), "last"]


@pytest.mark.parametrize("kind", ["list", "group"])
def test_a_burst_gives_each_worker_one_job(nodes, kind):
    key, count = f"burst:{kind}", 300
    if kind == "list":
        wait, burst = ["BLPOP", key, 0], [["RPUSH", key, *range(count)]]
    else:
        wait = ["XREADGROUP", "GROUP", "group", "worker", "COUNT", 1, "BLOCK", 0, "STREAMS", key, ">"]
        burst = [["XADD", key, "*", "job", job] for job in range(count)]
        assert ask(nodes[0].port, "XGROUP", "CREATE", key, "group", "$", "MKSTREAM") == "OK"
    with ExitStack() as stack:
        producer = stack.enter_context(Client(nodes[0].port))
        workers = [stack.enter_context(Client(nodes[number % 3].port)) for number in range(count)]
        for worker in workers:
            worker.send(wait)
        eventually("all workers wait", lambda: int(info(nodes[0], "clients")["blocked_clients"]) >= count)
        producer.pipeline(*burst)
        replies = [worker.reply() for worker in workers]
    jobs = [reply[1] if kind == "list" else reply[0][1][0][1][1] for reply in replies]
    assert sorted(map(int, jobs)) == list(range(count))
