"""Commits on real nodes: lazy records, held iterations, and the two ways in which the journal is written."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import harness
import healing
from harness import eventually
from ports import Client, ask, info
from stalls import make_stallable, stalled

pytestmark = pytest.mark.usefixtures("remove_nodes")

WRITERS = 6


def count_together(port, times):
    """Several clients each raise a counter so many times, without pipelines. Returns all replies, sorted."""

    def count(_):
        with Client(port) as client:
            return [client.call("INCR", "counter") for _ in range(times)]

    with ThreadPoolExecutor(WRITERS) as pool:
        return sorted(reply for replies in pool.map(count, range(WRITERS)) for reply in replies)


def await_journal(node):
    eventually("the journal exists", lambda: any(node.directory.glob("log-*/journal")))


def has_logged(node, text):
    return any(text in log.read_bytes() for log in node.directory.glob("log-*/shard-*/*.log"))


@pytest.fixture
def trio(tmp_path):
    """The primary of an unsharded database, and its replicas."""
    nodes = healing.form(make_stallable(tmp_path, healing.prepare(tmp_path, "--failover-timeout", "20000")))
    harness.admin(nodes[0], "database", "unshard", 0, "--yes")
    harness.settled(nodes)
    return sorted(nodes, key=lambda node: info(node, "replication").get("carousel_primary_of_db0") != "1")


def test_the_last_write_of_a_burst_reaches_the_third_copy(trio):
    port = trio[0].proxy_port
    with Client(port) as client:
        count_together(port, 50)
        assert client.call("SET", "last", "the last value") == "OK"
    for node in trio:
        eventually(f"{node.name} has the write", lambda node=node: has_logged(node, b"the last value"))


def test_writes_go_on_while_any_one_journal_stalls(trio):
    port = trio[0].proxy_port
    replies = count_together(port, 30)
    for node in trio:
        await_journal(node)
        with stalled(node, next(node.directory.glob("log-*/journal"))):
            replies += count_together(port, 30)
        replies += count_together(port, 30)
    assert replies == list(range(1, len(replies) + 1))


def test_a_lazy_record_counts_for_no_copy(trio):
    primary, *replicas = trio
    count = len(count_together(primary.proxy_port, 30))
    with Client(primary.proxy_port) as client:
        with ExitStack() as stalls:
            for node in replicas:
                stalls.enter_context(stalled(node, "log-"))
            client.send(["INCR", "counter"])
            assert not client.has_input(0.2)
        assert client.reply() == count + 1


@pytest.mark.parametrize("environment", [[], ["NO_IO_SUBMIT=1"]], ids=["io_submit", "threads"])
def test_a_reply_waits_for_the_journal_whoever_writes_it(tmp_path, environment):
    [node] = make_stallable(tmp_path, [healing.lone(tmp_path)])
    node.argv[1:1] = environment
    assert ask(node.start().port, "SET", "counter", 0) == "OK"
    await_journal(node)
    count = len(count_together(node.port, 50))
    with Client(node.port) as client:
        with stalled(node, "log-"):
            client.send(["INCR", "counter"])
            assert not client.has_input(0.2)
        assert client.reply() == count + 1
    if environment:
        assert "threads write the journal" in healing.log(node)
