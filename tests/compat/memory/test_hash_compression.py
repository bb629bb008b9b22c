"""Compressed hashes and documents on full nodes: the estimate, the switch, changes of all keys, and BullMQ."""

import json
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from subprocess import PIPE

import pytest

import harness
import test_javascript
from deployment import primary_of
from full_memory import MIB, peaks, promised_bytes
from harness import eventually, size
from moments import report, run
from ports import Client, Error, ask, info
from test_compress_setting import document, memory
from test_prefixes_queues import start

pytestmark = [pytest.mark.usefixtures("stop_servers"), pytest.mark.plain]

MAXMEMORY = size(20, 256) * MIB
BATCH = 200
PATIENCE_S = 300


def fields(number):
    return {"name": "sync-order", "data": document(number % 5000), "attempts": "3", "number": str(number)}


def store_hash(number):
    return ["HSET", f"job:{number}", *(word for pair in fields(number).items() for word in pair)]


def store_document(number):
    return ["JSON.SET", f"job:{number}", "$", document(number % 5000)]


def send(node, request, numbers):
    """Returns the replies, and stops after a batch with an error."""
    replies = []
    with Client(node.port) as client:
        for first in range(0, len(numbers), BATCH):
            batch = client.pipeline(*map(request, numbers[first : first + BATCH]))
            replies += batch
            if any(isinstance(reply, Error) for reply in batch):
                break
    return replies


def fill_up(node, request, first=0):
    """Writes until the node is full. Returns the numbers of the keys before the first refusal."""
    replies = send(node, request, range(first, 10**8))
    count = next(index for index, reply in enumerate(replies) if isinstance(reply, Error))
    assert "OOM" in replies[count].text
    return range(first, first + count)


def verify_hashes(node, numbers):
    replies = send(node, lambda number: ["HMGET", f"job:{number}", "data", "number"], numbers)
    assert replies == [[fields(number)["data"], str(number)] for number in numbers]


def await_pass(nodes, below):
    for node in nodes:
        eventually("it has compressed its keys", lambda node=node: memory(node) < below, PATIENCE_S)
        eventually("its pass ends", lambda node=node: memory(node, "compression_pending_keys") == 0, PATIENCE_S)


def test_doctor_estimates_the_gain_and_the_switch_saves_a_full_cluster():
    with harness.Cluster(shards=3, settings=["--maxmemory", MAXMEMORY]) as cluster:
        nodes = cluster.create(3, "--standalone").nodes
        assert "compression" not in json.loads(run(nodes[0], "doctor", "--json")[1])
        send(nodes[0], lambda number: ["LPUSH", "queue", document(number)], range(MAXMEMORY // 4000))
        numbers = fill_up(nodes[1], store_hash)
        full = max(map(memory, nodes))

        found = report(nodes[2], "doctor", code=3)
        kinds = [kind for note in found["notes"] for kind in ("compress-values yes", "database shard") if kind in note]
        assert kinds.index("compress-values yes") < len(kinds) - 1 and kinds[-1] == "database shard"
        assert "example.com" not in json.dumps(found)

        with peaks(nodes) as highest:
            cluster.admin("config", "set", "compress-values", "yes")
            await_pass(nodes, full / 2)
        assert max(highest.values()) < promised_bytes(MAXMEMORY, 3)
        assert cluster.status()["compression_pending_keys"] == 0
        saved = full - max(map(memory, nodes))
        estimate = found["compression"]
        assert estimate["bytes"] - estimate["estimated_bytes"] == pytest.approx(saved, rel=0.15)

        eventually("writes go on", lambda: ask(nodes[2].port, "SET", "probe", 1) == "OK")
        more = range(numbers.stop + BATCH, 2 * numbers.stop)
        assert send(nodes[0], store_hash, more) == [4] * len(more)
        verify_hashes(nodes[2], numbers)


def test_the_estimate_promises_nothing_for_random_values(tmp_path):
    node = harness.carousel(tmp_path, shards=3, settings=["--maxmemory", 16 * MIB]).start()
    dice = random.Random(1)
    fill_up(node, lambda number: ["SET", f"image:{number}", dice.randbytes(3000)])
    notes = " ".join(report(node, "doctor", code=3)["notes"])
    assert "would save only about 0 %" in notes and "compress-values yes" not in notes


@pytest.mark.parametrize(
    "store, change",
    [
        (store_hash, lambda number: ["HDEL", f"job:{number}", "attempts"]),
        (store_document, lambda number: ["JSON.DEL", f"job:{number}", "$.order"]),
    ],
    ids=["hashes", "documents"],
)
@pytest.mark.long
def test_a_full_node_survives_a_change_of_every_key_and_a_restart(tmp_path, store, change):
    node = harness.carousel(tmp_path, shards=3, settings=["--maxmemory", MAXMEMORY, "--compress-values", "yes"]).start()
    numbers = fill_up(node, store)
    assert memory(node, "used_memory_dataset_full") > 2 * MAXMEMORY
    before = memory(node)
    with peaks([node]) as highest:
        assert send(node, change, numbers) == [1] * len(numbers)
        assert memory(node) < 1.05 * before
        digest = ask(node.port, "DEBUG", "DIGEST")
        node.kill()
        node.spawn()
        # At full size, the start compresses more than 1 GB.
        eventually("the node has loaded its data", node.answers, PATIENCE_S)
        assert memory(node) < 1.05 * before
    assert highest[node] < promised_bytes(MAXMEMORY, 3)
    assert len(digest) == 40 and ask(node.port, "DEBUG", "DIGEST") == digest


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_full_node_does_not_expand_its_hashes_for_expiring_fields(tmp_path, in_transaction):
    node = harness.carousel(tmp_path, shards=3, settings=["--maxmemory", 16 * MIB, "--compress-values", "yes"]).start()
    assert ask(node.port, "HSETEX", "session", "EX", 100, "FIELDS", 1, "data", document(1)) == 1
    numbers = fill_up(node, store_hash)
    before = memory(node)

    def expire(number):
        return ["HEXPIRE", f"job:{number}", 100, "FIELDS", 1, "name"]

    if in_transaction:
        # A full node queues no command.
        send(node, lambda number: ["DEL", f"job:{number}"], numbers[: len(numbers) // 5])
        with Client(node.port) as client:
            eventually("it has room", lambda: client.call("SET", "probe", 1) == "OK")
            replies = client.pipeline(["MULTI"], *map(expire, numbers[len(numbers) // 5 :]), ["EXEC"])[-1]
    else:
        replies = send(node, expire, numbers)
    assert any(isinstance(reply, Error) and "OOM" in reply.text for reply in replies)
    assert memory(node) < 1.2 * before
    assert ask(node.port, "HGETEX", "session", "EX", 200, "FIELDS", 1, "data") == [document(1)]
    assert ask(node.port, "HGETEX", f"job:{numbers[-1]}", "FIELDS", 1, "name") == ["sync-order"]


def test_no_single_command_expands_the_data_of_a_node(tmp_path):
    node = harness.carousel(tmp_path, shards=3, settings=["--maxmemory", 32 * MIB, "--compress-values", "yes"]).start()
    padded = json.dumps({"n": 1, "text": "x" * 100_000})
    numbers = range(400)
    assert send(node, lambda number: ["JSON.SET", f"page:{number}", "$", padded], numbers) == ["OK"] * len(numbers)
    send(node, lambda number: ["RPUSH", "queue", padded], numbers)
    edits = [word for number in numbers for word in (f"page:{number}", "$.n", 2)]
    assert "compressed documents" in ask(node.port, "JSON.MSET", *edits).text
    assert ask(node.port, "JSON.MSET", *edits[:30]) == "OK"
    for order in (["ALPHA", "LIMIT", 399, 1], ["BY", "nosort"]):
        assert "compressed list" in ask(node.port, "SORT", "queue", *order).text
    assert ask(node.port, "SORT", "queue", "ALPHA", "LIMIT", 0, 1) == [padded]
    assert "would take" in ask(node.port, "CONFIG", "SET", "list-compress-depth", 128).text


@pytest.mark.long
def test_bullmq_drains_a_backlog_of_twice_maxmemory_through_a_failover():
    maxmemory, lines = 24 * MIB, 120
    jobs = 8000
    settings = ["--maxmemory", maxmemory, "--compress-values", "yes"]
    with harness.Cluster(shards=3, lease_ms=harness.SHORT_LEASE_MS, settings=settings) as cluster, ExitStack() as stack:
        nodes = cluster.create(3, "--standalone").nodes
        primary = primary_of(cluster)
        survivors = [node for node in nodes if node is not primary]
        pool = stack.enter_context(ThreadPoolExecutor())
        script = ["node", "bullmq_backlog.mjs", str(jobs), str(lines)]
        bullmq = start(stack, script, test_javascript.SCRIPTS, survivors[0], stdin=PIPE, stdout=PIPE)
        stack.callback(bullmq.kill)

        def answer():
            return pool.submit(bullmq.stdout.readline).result(PATIENCE_S).strip()

        def goes_on(phase):
            print(phase, file=bullmq.stdin, flush=True)
            assert answer() == "progress"

        assert answer() == "filled"
        for node in nodes:
            eventually("it has all", lambda node=node: memory(node, "used_memory_dataset_full") > 2 * maxmemory)
        goes_on("before the failover")
        refused = info(primary, "errorstats")
        primary.kill()
        goes_on("after the failover")
        primary.start()
        bullmq.stdin.close()
        assert answer() == f"jobs {jobs}"
        cluster.settled()
        assert not any("errorstat_OOM" in errors for errors in [refused, *(info(node, "errorstats") for node in nodes)])
