"""Compressed lists: `list-compress-depth`, restarts, and a backlog of jobs that fits only compressed."""

import json
import random
import time
import uuid

import pytest

import harness
from deployment import primary_of
from harness import eventually
from ports import Client, Error, ask, info

pytestmark = [pytest.mark.usefixtures("stop_servers"), pytest.mark.plain]

MAXMEMORY = 24 << 20
#: The dataset of a node without keys.
EMPTY_BYTES = 1 << 20
BATCH = 500
QUEUE = "queue:default"
WORKING = "queue:working"
DEPTH = "list-compress-depth"


def job(number):
    """About 500 bytes, as Sidekiq stores a job of Active Job."""
    dice = random.Random(number)
    name = dice.choice(["OrderMailerJob", "SyncInventoryJob", "WebhookDeliveryJob"])
    wrapped = {
        "job_class": name,
        "job_id": str(uuid.UUID(int=dice.getrandbits(128))),
        "provider_job_id": None,
        "queue_name": "default",
        "priority": None,
        "arguments": [{"_aj_globalid": f"gid://shop/Order/{number}"}],
        "executions": 0,
        "exception_executions": {},
        "locale": "en",
        "timezone": "UTC",
    }
    at = 1_700_000_000 + number / 1000
    outer = {"retry": True, "queue": "default", "wrapped": name, "class": "Sidekiq::ActiveJob::Wrapper"}
    return json.dumps(outer | {"args": [wrapped], "jid": dice.randbytes(12).hex(), "created_at": at, "enqueued_at": at})


@pytest.fixture(scope="module")
def backlog():
    """Jobs of more than twice `maxmemory`, the oldest first."""
    return [job(number) for number in range(int(2.05 * MAXMEMORY) // len(job(0)))]


def push(node, jobs):
    with Client(node.port) as client:
        for first in range(0, len(jobs), BATCH):
            reply = client.call("LPUSH", QUEUE, *jobs[first : first + BATCH])
            assert isinstance(reply, int), reply


def verify(node, jobs):
    with Client(node.port) as client:
        assert client.call("LLEN", QUEUE) == len(jobs)
        for first in range(0, len(jobs), BATCH):
            assert client.call("LRANGE", QUEUE, -first - BATCH, -first - 1)[::-1] == jobs[first : first + BATCH]


def memory(node, field="used_memory_dataset"):
    return int(info(node, "memory")[field])


def await_compressed(node, jobs):
    """Waits until the node has all the jobs, in a third of their size. Returns their memory."""
    job_bytes = sum(map(len, jobs))
    eventually("it has the jobs", lambda: memory(node, "used_memory_dataset_full") > job_bytes)
    assert memory(node) < job_bytes / 3 + EMPTY_BYTES
    return memory(node)


def setting(node, name=DEPTH):
    return ask(node.port, "CONFIG", "GET", name)[1]


def assert_refused(reply):
    assert isinstance(reply, Error)
    assert DEPTH in reply.text
    assert "would take" in reply.text


@pytest.mark.parametrize("name, value", [(DEPTH, "1"), ("compress-values", "yes")])
def test_either_setting_compresses_a_list_and_changes_no_reply(tmp_path, name, value):
    jobs = [job(number) for number in range(4000)]
    plain = harness.carousel(tmp_path).start()
    compressed = harness.carousel(tmp_path, settings=[f"--{name}", value]).start()
    for node in (plain, compressed):
        push(node, jobs)
    await_compressed(compressed, jobs)
    requests = [
        ["MEMORY", "USAGE", QUEUE],
        ["OBJECT", "ENCODING", QUEUE],
        ["LINDEX", QUEUE, 2000],
        ["LPOS", QUEUE, jobs[1000], "RANK", -1],
        ["SORT", QUEUE, "ALPHA", "LIMIT", 10, 3],
        ["LSET", QUEUE, 1500, "replaced"],
        ["LINSERT", QUEUE, "BEFORE", jobs[2000], "inserted"],
        ["LREM", QUEUE, 0, jobs[3000]],
        ["LTRIM", QUEUE, 200, -300],
        ["RPOP", QUEUE, 100],
        ["MEMORY", "USAGE", QUEUE],
        ["LRANGE", QUEUE, 0, -1],
    ]
    for request in requests:
        expected = ask(plain.port, *request)
        assert not isinstance(expected, Error), expected
        assert ask(compressed.port, *request) == expected, request[0]
    assert harness.call(compressed.port, "DUMP", QUEUE) == harness.call(plain.port, "DUMP", QUEUE)


def test_a_lone_node_keeps_the_depth_until_its_lists_fit_without_it(tmp_path, backlog):
    node = harness.carousel(tmp_path, shards=2, settings=["--maxmemory", MAXMEMORY]).start()
    assert ask(node.port, "CONFIG", "SET", DEPTH, 3) == "OK"
    push(node, backlog)
    before = await_compressed(node, backlog)
    assert_refused(ask(node.port, "CONFIG", "SET", DEPTH, 0))
    for has_checkpoint in (False, True):
        if has_checkpoint:
            assert ask(node.port, "SAVE") == "OK"
        node.kill()
        node.start()
        assert (setting(node), setting(node, "compress-values")) == ("3", "no")
        assert await_compressed(node, backlog) <= 1.05 * before
    verify(node, backlog)
    assert ask(node.port, "FLUSHALL", "SYNC") == "OK"
    assert ask(node.port, "CONFIG", "SET", DEPTH, 0) == "OK"
    node.stop()
    assert setting(node.start()) == "0"


def test_a_node_that_loses_its_room_after_the_depth_was_set_to_0_still_starts_within_its_limit(tmp_path, backlog):
    node = harness.carousel(tmp_path, settings=["--maxmemory", MAXMEMORY]).start()
    assert ask(node.port, "CONFIG", "SET", DEPTH, 1) == "OK"
    push(node, backlog)
    assert ask(node.port, "CONFIG", "SET", DEPTH, 0, "maxmemory", 4 * MAXMEMORY) == "OK"
    assert ask(node.port, "CONFIG", "SET", "maxmemory", MAXMEMORY) == "OK"
    eventually("it notices", lambda: "would not fit at their full size" in node.log_path.read_text())
    node.stop()
    await_compressed(node.start(), backlog)
    assert setting(node, "compress-values") == "no"


def test_a_transaction_may_set_the_depth(tmp_path):
    node = harness.carousel(tmp_path).start()
    with Client(node.port) as client:
        assert client.pipeline(["MULTI"], ["CONFIG", "SET", DEPTH, 4], ["EXEC"])[-1] == ["OK"]
    eventually("it takes effect", lambda: setting(node) == "4")


@pytest.mark.parametrize("mode", [[], ["--standalone"]], ids=["sharded", "standalone"])
def test_a_cluster_takes_the_flag_of_a_node_and_stores_a_change_at_any_member(mode):
    with harness.Cluster() as cluster:
        nodes = [cluster.new_node(), cluster.new_node(), cluster.new_node(settings=[f"--{DEPTH}", 2])]
        cluster.form(nodes, *mode)
        eventually("all have the flag's depth", lambda: {setting(node) for node in nodes} == {"2"})
        assert ask(nodes[0].port, "CONFIG", "SET", DEPTH, 2**31 - 1, "timeout", 777) == "OK"
        eventually("all have the new depth", lambda: {setting(node) for node in nodes} == {str(2**31 - 1)})
        assert setting(nodes[1], "timeout") == ("777" if mode else "0")
        assert "Set it to another value" in ask(nodes[0].port, "CAROUSEL", "SETTINGS", "UNSET", DEPTH).text
        cluster.admin("config", "set", DEPTH, "0")
        eventually("none has a depth", lambda: {setting(node) for node in nodes} == {"0"})
        nodes[2].stop()
        nodes[2].start()
        cluster.settled()
        assert setting(nodes[2]) == "0"


def is_error(reply):
    """Whether a request has failed, as it may during a failover. It must never fail for lack of memory."""
    assert not (isinstance(reply, Error) and "OOM" in reply.text), reply
    return isinstance(reply, Error)


class Worker:
    """Moves jobs to a list of its own, and removes them from that only after it has read them."""

    def __init__(self, client):
        self.client = client
        # A dictionary keeps the order, and a job that is read twice counts once.
        self.done = {}

    def ask_for_jobs(self):
        self.client.send(*[["LMOVE", QUEUE, WORKING, "RIGHT", "LEFT"]] * BATCH)

    def finish_jobs(self):
        """Returns whether no job is left."""
        moved = self.client.replies(BATCH)
        failures = sum(map(is_error, moved))
        jobs = self.client.call("LRANGE", WORKING, 0, -1)
        if is_error(jobs):
            return False
        self.done.update(dict.fromkeys(reversed(jobs)))
        is_error(self.client.call("LTRIM", WORKING, 0, -len(jobs) - 1))
        return not failures and moved[-1] is None

    def work_until(self, count, seconds=180):
        deadline = time.monotonic() + seconds
        while len(self.done) < count:
            assert time.monotonic() < deadline, f"{len(self.done)} of {count} jobs are done"
            self.ask_for_jobs()
            if self.finish_jobs():
                return


@pytest.mark.parametrize("name, value", [(DEPTH, "1"), ("compress-values", "yes")])
def test_a_backlog_of_twice_maxmemory_drains_through_a_failover(backlog, name, value):
    with harness.Cluster(shards=2, lease_ms=harness.SHORT_LEASE_MS, settings=["--maxmemory", MAXMEMORY]) as cluster:
        nodes = cluster.create(3, "--standalone").nodes
        cluster.admin("config", "set", name, value)
        push(nodes[0], backlog)
        for node in nodes:
            await_compressed(node, backlog)
            assert memory(node, "used_memory_dataset_full") > 2 * MAXMEMORY
        if name == DEPTH:
            assert_refused(ask(nodes[0].port, "CONFIG", "SET", DEPTH, 0))
            assert_refused(ask(nodes[0].port, "CAROUSEL", "SETTINGS", "SET", DEPTH, 0))
        cluster.settled()

        primary = primary_of(cluster)
        survivor = next(node for node in nodes if node is not primary)
        with Client(survivor.port) as client:
            worker = Worker(client)
            worker.work_until(5 * BATCH)
            worker.ask_for_jobs()
            primary.kill()
            worker.finish_jobs()
            worker.work_until(15 * BATCH)

            # The former primary loads a list that still fits only compressed.
            primary.start()
            cluster.settled()
            await_compressed(primary, backlog[20 * BATCH :])
            late = [job(len(backlog) + number) for number in range(2 * BATCH)]
            push(survivor, late)
            worker.work_until(len(backlog) + len(late))
        assert list(worker.done) == backlog + late
        assert ask(survivor.port, "LLEN", QUEUE) == 0
