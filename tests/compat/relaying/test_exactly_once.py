"""While other nodes are killed and stopped, a proxy port gives no error, and each write counts once."""

import itertools
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import harness
from deployment import OK, call, databases, failed
from harness import Raw, encode, eventually

KEYS = 8
SCRIPT = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[1])"


def pipelines(raw, name, count):
    """A read in a pipeline must not see the write after it, however the pipeline is repeated."""
    keys = [f"{name}:{number}" for number in range(KEYS)]
    raw.socket.sendall(
        b"".join(encode(["INCRBY", key, 0]) + encode(["GET", key]) + encode(["INCR", key]) for key in keys)
    )
    before, text = b":%d\r\n" % count, str(count).encode()
    expected = [before, b"$%d\r\n%s\r\n" % (len(text), text), b":%d\r\n" % (count + 1)]
    assert [raw.reply() for _ in range(3 * KEYS)] == expected * KEYS


def pops(raw, name, count):
    key = f"{name}:{count % KEYS}"
    assert raw.call("RPUSH", key, count, "second") == b":2\r\n"
    assert raw.call("LPOP", key).split()[1] == str(count).encode()
    assert raw.call("BLPOP", key, 0) == encode([key, "second"])


def scripts_and_transactions(raw, name, count):
    key, before = f"{name}:{count % KEYS}", count // KEYS * 3
    assert raw.call("EVAL", SCRIPT, 1, key) == b":%d\r\n" % (before + 2)
    raw.socket.sendall(encode(["MULTI"]) + encode(["INCR", key]) + encode(["EXEC"]))
    assert [raw.reply() for _ in range(3)][2] == b"*1\r\n:%d\r\n" % (before + 3)


@pytest.mark.parametrize("faults", [3, pytest.param(20, marks=pytest.mark.long)])
def test_each_write_counts_once_in_both_kinds_of_database(faults):
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3) as cluster:
        own, *others = cluster.nodes
        harness.admin(own, "database", "unshard", 1)
        slot, rounds, stop = databases(own)[1]["slot"], {}, threading.Event()

        def work(database, step):
            with Raw(own.proxy_port, timeout=60) as raw:
                assert raw.call("SELECT", database) == OK
                for count in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                    step(raw, step.__name__, count)
                    rounds[database, step] = count

        def await_progress():
            goals = {worker: rounds.get(worker, 0) + 5 for worker in workers}

            def is_reached():
                return any(map(lambda one: one.done(), threads)) or all(rounds.get(w, 0) >= n for w, n in goals.items())

            eventually("all clients go on", is_reached)
            for thread in filter(lambda one: one.done(), threads):
                thread.result()

        workers = list(itertools.product([0, 1], [pipelines, pops, scripts_and_transactions]))
        with ThreadPoolExecutor(len(workers)) as pool:
            threads = [pool.submit(work, *worker) for worker in workers]
            try:
                for number in range(faults):
                    victim = others[number % 2]
                    harness.admin(own, "migrate", "--slots", slot, "--to", victim.address, "--wait")
                    await_progress()
                    with failed(cluster, victim, signal.SIGSTOP if number % 3 == 2 else signal.SIGKILL):
                        await_progress()
                await_progress()
            finally:
                stop.set()
        assert [thread.exception() for thread in threads] == [None] * len(threads)


def test_a_blocked_client_outlasts_a_failover():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3, "--unsharded") as cluster:
        address = databases(cluster.nodes[0])[0]["primary"]
        victim, own, other = sorted(cluster.nodes, key=lambda node: node.address != address)
        # A node that has started just before the request cannot prove that it has seen every receipt since.
        for node in cluster.nodes:
            eventually("it is a second old", lambda node=node: b"uptime_in_seconds:0" not in call(node.port, "INFO"))
        with Raw(own.proxy_port) as raw:
            raw.socket.sendall(encode(["BRPOP", "queue", 0]))
            eventually("it waits at the primary", lambda: b"total_blocking_keys:1" in call(victim.port, "INFO"))
            victim.kill()
            assert call(other.proxy_port, "LPUSH", "queue", "job") == b":1\r\n"
            assert raw.reply() == encode(["queue", "job"])
