"""BullMQ and Dramatiq keep their jobs while the cache beside them is sharded as `cluster-admin` suggests."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE, Popen

import dramatiq
import pytest

import dramatiq_tasks
import harness
import test_javascript
from deployment import failed, primary_of
from harness import admin, eventually, size
from moments import report
from ports import Client, ask, info

pytestmark = pytest.mark.usefixtures("stop_servers")
JOBS, CACHED = size(400, 50_000), size(3_000, 100_000)
PATIENCE_S = size(120, 900)


def start(stack, argv, directory, node, **options):
    environment = test_javascript.environment(node)
    process = stack.enter_context(
        Popen(argv, cwd=directory, env=environment, text=True, preexec_fn=harness.die_with_parent, **options)
    )
    stack.callback(process.wait)
    stack.callback(process.terminate)
    return process


def test_no_job_is_lost_and_no_script_copies_a_value(tmp_path):
    cluster = harness.Cluster(tmp_path, shards=3, lease_ms=harness.SHORT_LEASE_MS).create(3, "--standalone")
    primary = primary_of(cluster)
    node, other = (one for one in cluster.nodes if one is not primary)
    with Client(node.port) as client:
        for first in range(0, CACHED, 500):
            client.pipeline(*(["SET", f"cache:{n}", f"{n:500}"] for n in range(first, first + 500)))
    broker = dramatiq_tasks.broker(node.port)

    def enqueue(numbers):
        for number in numbers:
            broker.enqueue(dramatiq.Message("default", "work", (number,), {}, {}))

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        script = ["node", "bullmq_backlog.mjs", str(JOBS)]
        bullmq = start(stack, script, test_javascript.SCRIPTS, other, stdin=PIPE, stdout=PIPE)
        stack.callback(bullmq.kill)
        enqueue(range(JOBS))
        enqueued = JOBS

        def answer():
            return pool.submit(bullmq.stdout.readline).result(PATIENCE_S).strip()

        def both_go_on(phase):
            nonlocal enqueued
            done = ask(node.port, "SCARD", "dramatiq-done")
            enqueue(range(enqueued, enqueued + 10))
            enqueued += 10
            print(phase, file=bullmq.stdin, flush=True)
            assert answer() == "progress"
            eventually("Dramatiq goes on", lambda: ask(node.port, "SCARD", "dramatiq-done") > done)

        assert answer() == "filled"
        worker = [sys.executable, "-B", "-m", "dramatiq", "dramatiq_tasks", "--processes", "1", "--threads", "4"]
        start(stack, worker, Path(dramatiq_tasks.__file__).parent, other)
        both_go_on("unsharded")

        plan = report(node, "database", "shard", 0, "--dry-run")
        assert plan["suggested"] == ["database", "shard", "0", "--only", "cache:"]
        warnings = " ".join(plan["advice"][0]["warnings"])
        assert "'bull:" in warnings and "'dramatiq:" in warnings
        assert "warning" not in admin(node, *plan["suggested"])
        both_go_on("partly sharded")
        with failed(cluster, primary):
            eventually("the home has a new primary", lambda: ask(node.port, "SET", "probe", 1) == "OK")
            both_go_on("failed over")
        fourth = cluster.add()
        admin(node, "rebalance")
        cluster.settled()
        both_go_on("rebalanced")

        bullmq.stdin.close()
        assert answer() == f"jobs {JOBS}"
        eventually("all jobs are done", lambda: ask(node.port, "SCARD", "dramatiq-done") == enqueued, PATIENCE_S)
    assert [info(one, "stats")["transaction_copied_bytes"] for one in cluster.nodes] == ["0"] * 4
    keys = {one["address"]: one["keys"] for one in cluster.status()["nodes"]}
    assert keys[fourth.address] > CACHED / 8
    assert ask(fourth.port, "MGET", "cache:0", f"cache:{CACHED - 1}") == [f"{0:500}", f"{CACHED - 1:500}"]
