"""Applications run through an upgrade, faults, a regrouping, a backup and its restore, with all features on.

The last release, in CAROUSEL_BEFORE_DIR, grows the cluster to nine nodes. The test drops packets, so it needs a
network namespace of its own. pytest collects this file only when it is named: `.ci/long everything`.
"""

import json
import os
import random
import signal
import socket
import time
from contextlib import contextmanager

import harness
from applications import SPREAD_LEDGER, Applications, running_jobs
from checked_cache import PREFIX, Cache
from deployment import databases, primary_of
from issuing import LEAF, Issuer, as_flags
from ports import ask, info
from releases import BEFORE, CURRENT, SHARDS, assert_all_decoded, await_newest_protocol, old_admin, start
from test_replica_sets import doctor, scatter

NODES = 9
COPIES = 3
ZONES = ["zone-a", "zone-b", "zone-c"]
RULE = ["--only", PREFIX, "--only", SPREAD_LEDGER]
#: How often each fault is repeated, before the regrouping and after it.
ROUNDS = int(os.environ.get("EVERYTHING_ROUNDS", "2"))
#: The worker takes up to ten jobs a second, and must not run out of them.
JOBS = 5_000 + 5_000 * ROUNDS
ENTRIES = 10_000
FAULT_SECONDS_MAX = 6


def tls_settings(directory):
    files = Issuer(directory)
    files.issue("ca")
    files.issue("node", "ca", (*LEAF, f"subjectAltName=IP:{harness.HOST}"))
    words = as_flags(files.settings("node", "ca"))
    return [*words, "--tls-auth-clients", "no", "--tls-cluster", "yes"]


def new_node(cluster, tls, number):
    node = cluster.new_node(shards=SHARDS, tls=True, settings=[*tls, "--zone", ZONES[number % len(ZONES)]])
    node.member_port = node.tls_port
    return node


def grown_cluster(directory, tls):
    """A standalone cluster with a rule, which the last release has grown to nine nodes. Its slots are scattered."""
    cluster = harness.Cluster(directory, lease_ms=harness.SHORT_LEASE_MS)
    cluster.nodes = [start(new_node(cluster, tls, number), BEFORE) for number in range(NODES)]
    first = cluster.nodes[0]
    old_admin(first, "create", "--standalone", *(node.address for node in cluster.nodes[:3]))
    old_admin(first, "database", "shard", 0, *RULE)
    old_admin(first, "add-node", *(node.address for node in cluster.nodes[3:]), "--rebalance", "--wait")
    scatter(cluster)
    old_admin(first, "config", "set", "compress-values", "yes", "local-reads", "yes")
    cluster.settled()
    return cluster


@contextmanager
def killed(*nodes):
    for node in nodes:
        node.kill()
    yield
    harness.start_all(nodes)


@contextmanager
def stopped(node):
    node.stop()
    yield
    node.start()


@contextmanager
def paused(node):
    node.suspend()
    yield
    node.child.send_signal(signal.SIGCONT)


@contextmanager
def unreachable(node):
    """The other nodes cannot reach its peer port. It still reaches theirs, and serves its clients."""
    port = node.port + harness.PEER_PORT_OFFSET
    rules = f"type filter hook input priority 0; tcp dport {port} drop; tcp sport {port} drop;"
    harness.run_tool(["nft", f"table inet cut {{ chain input {{ {rules} }}; }}"])
    yield
    harness.run_tool(["nft", "delete table inet cut"])


def lease_holder(cluster):
    def holders():
        return [node for node in cluster.nodes if info(node, "everything")["read_leases_held"] != "0"]

    return random.choice(harness.eventually("a replica holds a read lease", holders))


def inject(applications, name, fault, victims):
    cluster = applications.cluster
    print(f"{time.strftime('%X')} {name}: {' '.join(node.address for node in victims)}")
    survivors = [node for node in cluster.nodes if node not in victims]
    with fault(*victims):
        if survivors:
            applications.watches.change(random.choice(survivors).port)
        time.sleep(random.uniform(0, FAULT_SECONDS_MAX))
    cluster.settled(seconds=180)
    applications.await_progress()


def run_faults(applications):
    """The faults of single nodes take turns between a holder of a read lease and the primary of the home."""
    cluster = applications.cluster
    for number in range(ROUNDS):
        for index, fault in enumerate([killed, stopped, paused, unreachable]):
            victim = primary_of(cluster) if (number + index) % 2 else lease_holder(cluster)
            inject(applications, fault.__name__, fault, [victim])
        zone = random.randrange(len(ZONES))
        inject(applications, "lost zone", killed, cluster.nodes[zone :: len(ZONES)])
    inject(applications, "all killed", killed, cluster.nodes)


def upgrade(applications):
    cluster = applications.cluster
    for node in cluster.nodes:
        node.stop()
        start(node, CURRENT)
        cluster.settled(seconds=180)
        applications.await_progress()
    await_newest_protocol(cluster)


def await_compression(cluster, share):
    """Waits until this share of the entries and jobs is compressed. Hashes that have just changed stay plain."""

    def count():
        return sum(int(info(node, "memory")["compressed_values"]) for node in cluster.nodes)

    goal = share * COPIES * (ENTRIES + JOBS)
    harness.eventually("the values are compressed", lambda: count() >= goal, 120)


def assert_no_crash(cluster):
    for node in cluster.nodes:
        assert "panicked" not in node.log_path.read_text()
    assert_all_decoded(cluster)


def await_local_reads(cluster):
    def count():
        return sum(int(info(node, "stats")["total_local_reads"]) for node in cluster.nodes)

    goal = count() + 200
    harness.eventually("replicas answer reads", lambda: count() >= goal)


def spread_sets(cluster):
    """The number of replica sets, without that of the home. A regrouping leaves so big a slot where it is."""
    home = databases(cluster.nodes[0])[0]["slot"]
    runs = json.loads(ask(cluster.nodes[0].port, "CAROUSEL", "SLOTS"))["ranges"]
    return len({frozenset(run["replicas"]) for run in runs if not run["first"] == run["last"] == home})


def regroup_and_back_up(applications, backup):
    """A backup is taken and the primary of the home dies, while the slots move slowly."""
    cluster = applications.cluster
    assert spread_sets(cluster) > NODES
    cluster.admin("rebalance", "--regroup", "--max-bandwidth", "64kb")
    cluster.admin("backup", backup)
    assert cluster.status()["rebalance"]
    with killed(primary_of(cluster)):
        applications.cache.await_progress()
    harness.eventually(
        "the regrouping ends", lambda: cluster.admin("rebalance", "--regroup", "--max-bandwidth", "unlimited", "--wait")
    )
    cluster.settled(seconds=180)
    applications.await_progress()
    assert spread_sets(cluster) <= NODES and not doctor(cluster)["replica_sets"]["is_scattered"]


def assert_ledger_is_of_one_moment(port, ledger, acknowledged):
    for writer, numbers in zip(ledger.writers, acknowledged, strict=True):
        writer.acknowledged = numbers
        writer.check(port)


def test_applications_outlast_faults_a_regrouping_and_a_restore(tmp_path, stop_servers, monkeypatch):
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run `.ci/long everything`"
    tls = tls_settings(tmp_path)
    ca = str(tmp_path / "ca.crt")
    monkeypatch.setenv("CAROUSEL_CACERT", ca)
    cluster = grown_cluster(tmp_path, tls)
    cache = Cache([node.tls_port for node in cluster.nodes], ca, ENTRIES)
    cache.fill()

    with Applications(cluster, ca, cache) as applications:
        applications.start(JOBS)
        applications.start_watches()
        upgrade(applications)
        await_compression(cluster, 0.9)
        await_local_reads(cluster)
        run_faults(applications)

        saved_versions = cache.versions()
        saved_numbers = [writer.acknowledged.copy() for writer in applications.ledger.writers]
        regroup_and_back_up(applications, tmp_path / "backup")
        run_faults(applications)
        await_compression(cluster, 0.5)
        await_local_reads(cluster)
        applications.watches.serve_waiters()
        assert applications.jobs.drain() == JOBS
    applications.ledger.check(cluster.nodes[0].port)
    cache.check(cluster.nodes[-1].tls_port, cache.versions())
    cluster.admin("check", "--deep")
    assert_no_crash(cluster)
    cluster.stop()

    restored = harness.Cluster(tmp_path)
    restored.form([new_node(restored, tls, number) for number in range(3)], "--standalone")
    restored.admin("restore", tmp_path / "backup", "--settings")
    first = restored.nodes[0]
    assert ask(first.port, "CONFIG", "GET", "local-reads") == ["local-reads", "yes"]
    assert databases(first)[0]["rule"] == {"only": [PREFIX, SPREAD_LEDGER]}
    await_compression(restored, 0.5)
    cache.check(first.tls_port, saved_versions)
    assert_ledger_is_of_one_moment(first.port, applications.ledger, saved_numbers)
    with running_jobs(first, ca, JOBS, "resume") as jobs:
        assert jobs.drain() > 0
    assert_no_crash(restored)
