"""One set of faults for the locks of the Rust client and of the Python and Node.js packages.

Each test runs all client libraries at once. The Rust client has no Sentinel mode, and always gets a client port.
"""

import os
import signal
import time

import pytest
from redis.crc import key_slot

import harness
from client_relay import ClientRelay
from deployment import OK, databases, primary_of
from holders import CLIENTS, PACKAGES, RUST_PROGRAM, TAG, holding
from test_platform import require

#: For holders that must keep their locks through a failover on a busy machine.
LONG = {"ttlMs": 20_000, "marginMs": 500}
#: For holders that lose their locks.
SHORT = {"ttlMs": 9_000, "marginMs": 2_500}


def cases(name, values, usual):
    """All but the usual value are left to the long run."""
    return pytest.mark.parametrize(
        name, [pytest.param(value, marks=[] if value == usual else [pytest.mark.long]) for value in values]
    )


def topologies(usual):
    return cases("topology", ["address", "sentinel", "cluster"], usual)


def faults(usual):
    return cases("fault", ["kill", "suspend"], usual)


class Site:
    """Three nodes: sharded for cluster mode, and otherwise standalone."""

    def __init__(self, cluster, topology):
        self.cluster, self.topology = cluster, topology
        if topology == "cluster":
            cluster.create(3)
            self.primary, self.slot = cluster.node_of(TAG), key_slot(TAG.encode())
        else:
            cluster.create(3, "--standalone")
            self.primary, self.slot = primary_of(cluster), databases(cluster.nodes[0])[0]["slot"]
        self.other, self.third = (node for node in cluster.nodes if node is not self.primary)

    def holding(self, timing, clients=CLIENTS, first=None):
        """A client that can find other nodes starts at the primary, which is the node that fails."""
        first = first or (self.other if self.topology == "address" else self.primary)
        ports = [first.port]
        if self.topology == "sentinel":
            ports = [node.sentinel_port for node in (self.primary, self.other, self.third)]
        settings = {"topology": self.topology, "ports": ports, "rustPort": first.port}
        return holding(self.cluster.directory, clients, **settings, **timing)

    def rival(self, holders):
        return Rival(self.other.proxy_port, holders)


class Rival:
    """Waits in the queue of each holder's lock."""

    def __init__(self, port, holders):
        self.port, self.holders = port, holders
        self.session = self.call("CO.OPEN", TAG, 600_000).split()[1]
        assert not any(self.token(holder) for holder in holders)

    def call(self, *command):
        def attempt():
            reply = harness.call(self.port, *command)
            assert not reply.startswith(b"-"), reply
            return reply

        return harness.eventually(f"{command} is answered", attempt)

    def token(self, holder):
        return int(self.call("CO.LOCK", holder.name, self.session, self.holders.index(holder) + 1, "QUEUE")[1:])

    def take_over(self):
        """Waits for all the locks. Returns what each holder had printed when its lock was seen to pass on."""
        printed = {}

        def has_all():
            for holder in self.holders:
                if holder.client not in printed and self.token(holder) > holder.token:
                    printed[holder.client] = holder.unread()
            return len(printed) == len(self.holders)

        harness.eventually("the rival gets every lock", has_all, 90)
        return printed


@pytest.fixture
def site(topology):
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True, sentinel=topology == "sentinel") as cluster:
        yield Site(cluster, topology)


def add_waiters(site, holders):
    """Each process also waits for the lock that it holds."""
    holders.send("lock")
    harness.eventually(
        "all wait",
        lambda: all(harness.call(site.other.proxy_port, "ZCARD", each.name) == b":2\r\n" for each in holders),
    )


def pass_to_waiters(holders, rival):
    """The waiters came before the rival, so they get the locks only if they have kept their places."""
    holders.send("release")
    for holder in holders:
        assert holder.read_token() > holder.token
        assert rival.token(holder) == 0


def assert_locks_outlast(site, event):
    with site.holding(LONG) as holders:
        add_waiters(site, holders)
        rival = site.rival(holders)
        event()
        one_ttl_later = time.monotonic() + LONG["ttlMs"] / 1000
        holders.send("write")
        holders.expect("written 2")
        # By then, a holder whose heartbeats have not found the new primary is told.
        time.sleep(max(0, one_ttl_later - time.monotonic()))
        holders.send("write")
        holders.expect("written 3")
        pass_to_waiters(holders, rival)


def test_the_rust_client_takes_part():
    require(RUST_PROGRAM is not None, "the Rust example: run cargo build -p carousel-client --example holder")


@faults("suspend")
@topologies("cluster")
def test_holders_and_waiters_outlast_a_failed_primary(site, fault):
    assert_locks_outlast(site, getattr(site.primary, fault))


@topologies(None)
def test_holders_and_waiters_outlast_a_move(site):
    # A node without a copy makes the slot's data move too.
    target = site.cluster.add()
    move = ["migrate", "--slots", site.slot, "--to", target.address, "--wait"]
    assert_locks_outlast(site, lambda: site.cluster.admin(*move))


@topologies("sentinel")
def test_holders_and_waiters_outlast_a_flush(site):
    with site.holding(LONG) as holders:
        add_waiters(site, holders)
        for flush in ("FLUSHDB", "FLUSHALL"):
            assert harness.call(site.other.proxy_port, flush, timeout=60) == OK
            holders.send("write")
            holders.expect("written 1")
        pass_to_waiters(holders, site.rival(holders))


@faults("kill")
@pytest.mark.parametrize("topology", ["address"])
def test_a_holder_whose_only_node_fails_is_told_before_the_next_gets_the_lock(site, fault):
    # The Rust client would find the other nodes.
    with site.holding(SHORT, PACKAGES, first=site.third) as holders:
        rival = site.rival(holders)
        getattr(site.third, fault)()
        assert rival.take_over() == {client: ["lost"] for client in PACKAGES}
        holders.expect("lost")
        holders.send("write")
        holders.expect("refused")


def test_a_holder_whose_calls_hang_is_told_before_the_next_gets_the_lock(tmp_path):
    port = harness.free_port()
    with (
        ClientRelay(port) as relay,
        # The Rust client goes to the announced port.
        harness.carousel(tmp_path, port, settings=["--cluster-announce-port", relay.port]).start(),
        holding(tmp_path, CLIENTS, topology="address", ports=[relay.port], rustPort=relay.port, **SHORT) as holders,
    ):
        rival = Rival(port, holders)
        relay.rewrite = lambda request: b""
        assert rival.take_over() == {client: ["lost"] for client in CLIENTS}


@topologies(None)
def test_the_write_of_a_paused_holder_is_refused(site):
    with site.holding(SHORT) as holders:
        rival = site.rival(holders)
        for holder in holders:
            holder.child.send_signal(signal.SIGSTOP)
            os.waitpid(holder.child.pid, os.WUNTRACED)
        rival.take_over()
        # The locks are free again, but no library may take its lock back.
        rival.call("CO.CLOSE", TAG, rival.session)
        holders.send("write")
        for holder in holders:
            holder.child.send_signal(signal.SIGCONT)
        for holder in holders:
            assert {holder.read(), holder.read()} == {"lost", "refused"}, holder.client
            assert rival.call("GET", f"{holder.name}:writes") == b"$1\r\n1\r\n"
            assert rival.call("EXISTS", holder.name) == b":0\r\n"
