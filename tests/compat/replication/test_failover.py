"""Stock clients through a failover, their replica-read options, and a rolling restart under `cluster-admin load`."""

import json
import re
import signal
import subprocess
from contextlib import contextmanager

import pytest
import redis
from redis.cluster import LoadBalancingStrategy
from redis.exceptions import RedisClusterException

import harness
from load import Load, Writer, connect
from test_javascript import start_script

CLIENT_ERRORS = (redis.RedisError, RedisClusterException)


class Relay:
    """GET and SET through javascript/ioredis_relay.mjs."""

    def __init__(self, process):
        self.process = process

    def call(self, *words):
        print(json.dumps(words), file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line, f"ioredis ended with {self.process.wait()}"
        answer = json.loads(line)
        if "error" in answer:
            raise redis.RedisError(answer["error"])
        return answer["reply"]

    def get(self, key):
        return self.call("get", key)

    def set(self, key, value):
        return self.call("set", key, value)


@contextmanager
def ioredis(cluster, replica_reads=False):
    options = {"scaleReads": "slave"} if replica_reads else {}
    with start_script("ioredis_relay.mjs", json.dumps(options), cluster=cluster) as process:
        yield Relay(process)


def redis_py(cluster, replica_reads=False):
    strategy = LoadBalancingStrategy.ROUND_ROBIN_REPLICAS if replica_reads else None
    return connect(cluster.nodes, load_balancing_strategy=strategy)


class FixedClientWriter(Writer):
    """A writer that never replaces its client."""

    def __init__(self, client):
        super().__init__(number=0, nodes=[], keys=150)
        self.client = client

    def run(self):
        while not self.stopping.is_set():
            try:
                for key in self.keys:
                    self.use(self.client, key)
                self.rounds += 1
            except CLIENT_ERRORS as error:
                self.errors.append(f"{type(error).__name__}: {error}")
                self.stopping.wait(0.02)


@pytest.fixture
def cluster():
    with harness.Cluster(lease_ms=harness.PRODUCT_LEASE_MS).create(3) as cluster:
        yield cluster


@pytest.mark.parametrize("victim", ["config leader", pytest.param("follower", marks=pytest.mark.long)])
@pytest.mark.parametrize("library", [redis_py, ioredis])
def test_a_client_carries_on_after_a_primary_is_killed(cluster, library, victim):
    status = cluster.status()
    member = next(m for m in status["nodes"] if (m["id"] == status["config_leader"]) == (victim == "config leader"))
    node = next(node for node in cluster.nodes if node.address == member["address"])
    assert member["primaries"] > 0

    with library(cluster) as client:
        load = Load(cluster.nodes, writers=0)
        load.writers.append(FixedClientWriter(client))
        with load:
            node.kill()
            seconds = load.await_progress(seconds=60)
            print(f"every key was written again after {seconds:.1f} s and {len(load.errors())} errors")
            node.start()
            cluster.settled()
            load.await_progress()
    assert load.violations(cluster.nodes) == []


@pytest.fixture
def cluster_with_replica_ports():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, replica=True).create(3) as cluster:
        yield cluster


def executed_gets(node):
    found = re.search(rb"cmdstat_get:calls=(\d+)", harness.call(node.port, "INFO", "commandstats"))
    return int(found[1]) if found else 0


def await_value(client, key, value):
    """Writes the value and waits until the client reads it: reads at `replica-port` are eventual."""

    def is_read():
        try:
            return client.set(key, value) and client.get(key) == value
        except CLIENT_ERRORS as error:
            raise RuntimeError(error) from error

    harness.eventually(f"{value!r} is written and read", is_read)


@pytest.mark.parametrize("library", [redis_py, ioredis])
def test_replica_reads_avoid_the_primary_and_survive_its_death(cluster_with_replica_ports, library):
    cluster = cluster_with_replica_ports
    with connect(cluster.nodes) as client:
        port = client.get_node_from_key("key").port
    primary = next(node for node in cluster.nodes if node.port == port)

    with library(cluster, replica_reads=True) as client:
        for number in range(20):
            await_value(client, "key", f"value {number}")
        assert harness.call(primary.port, "GET", "key") == b"$8\r\nvalue 19\r\n"
        assert harness.eventually("the primary counts that GET", lambda: executed_gets(primary)) == 1

        primary.kill()
        await_value(client, "key", "after the failover")


def await_reads(cluster):
    """Until the load has read its keys about once more. It checks each value against its own acknowledged writes."""
    goal = sum(map(executed_gets, cluster.nodes)) + 2_000
    harness.eventually("the load goes on", lambda: sum(map(executed_gets, cluster.nodes)) >= goal)


def test_a_rolling_restart_gives_no_error(steady_cluster):
    cluster = steady_cluster
    argv = [harness.BIN_DIR / "cluster-admin", "--node", cluster.nodes[0].address, "load", "--json", "--fill"]
    argv += ["--keys", "1000", "--rate", "2000", "--mix", "1:1", "--duration", "10m"]
    # A slow machine then lowers the rate. A backlog would grow until its requests miss their deadline.
    argv += ["--max-outstanding", "64"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, preexec_fn=harness.die_with_parent) as load:
        try:
            await_reads(cluster)
            for node in cluster.nodes:
                node.stop()
                node.start()
                cluster.settled()
                await_reads(cluster)
            harness.eventually(
                "every node has primary slots again",
                lambda: all(member["primaries"] for member in cluster.status()["nodes"]),
            )
            await_reads(cluster)
            assert load.poll() is None, "the load ended early"
            load.send_signal(signal.SIGINT)
            output, _ = load.communicate(timeout=60)
        finally:
            load.kill()
    report = json.loads(output)
    assert (report["errors"], report["violations"], load.returncode) == (0, 0, 0), output
