"""One set of faults for the locks, watches and discovery in Rust, Python, Node.js and Java.

Each test runs all client libraries at once. The Rust client has no Sentinel mode, and always gets a client port.
"""

import json
import os
import signal
import time

import pytest
from redis.crc import key_slot

import harness
from client_relay import ClientRelay
from deployment import OK, databases, primary_of
from holders import CLIENTS, CONFIG, MANY, PACKAGES, RUST_PROGRAM, TAG, VERSIONS, Holders, holding, started
from ports import Client, ask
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

    def addresses(self, first=None):
        """A client that can find other nodes starts at the primary, which is the node that fails."""
        first = first or (self.other if self.topology == "address" else self.primary)
        ports = [first.port]
        if self.topology == "sentinel":
            ports = [node.sentinel_port for node in (self.primary, self.other, self.third)]
        return {"topology": self.topology, "ports": ports, "rustPort": first.port}

    def holding(self, timing, clients=CLIENTS, first=None):
        return holding(self.cluster.directory, clients, **self.addresses(first), **timing)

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


@topologies("address")
def test_one_lock_passes_through_all_languages_in_order_and_through_a_failover(site):
    name = f"{TAG}shared"
    with started(site.cluster.directory, CLIENTS, name, **site.addresses(), **LONG) as holders:
        for count, holder in enumerate(holders, 1):
            holder.send("lock")
            harness.eventually("it is queued", lambda n=count: ask(site.other.proxy_port, "ZCARD", name) == n)
        site.primary.kill()
        token = 0
        for count, holder in enumerate(holders, 1):
            token, previous = holder.read_token(), token
            assert token > previous
            holder.send("write")
            assert holder.read() == f"written {count}"
            assert not any(other.unread() for other in holders)
            holder.send("release")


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


def put(site, value):
    harness.eventually(
        "it is written", lambda: isinstance(ask(site.other.proxy_port, "CO.PUT", CONFIG, "VALUE", value), list)
    )


def assert_watchers_end_with_the_last_value(site, event, clients=CLIENTS):
    with site.holding(LONG, clients) as holders:
        holders.send("join")
        holders.expect("joined")
        put(site, "first")
        holders.await_view("first", holders)
        event(holders)
        put(site, "last")
        holders.await_view("last", holders)
        holders.send("write")
        holders.expect("written 2")


@topologies("sentinel")
def test_watchers_end_with_the_last_value_after_a_failover(site):
    def fail(_):
        put(site, "second")
        site.primary.kill()

    assert_watchers_end_with_the_last_value(site, fail)


@pytest.mark.parametrize("topology", ["address"])
def test_watchers_end_with_the_last_value_after_sharding_and_a_compacted_history(site):
    def shard_and_overrun(holders):
        site.cluster.admin("database", "shard", 0)
        put(site, "second")
        holders.await_view("second", holders)
        for holder in holders:
            holder.child.send_signal(signal.SIGSTOP)
        with Client(site.other.proxy_port) as client:
            client.pipeline(*(["CO.PUT", CONFIG, "VALUE", f"{number:1000}"] for number in range(400)))
        put(site, "third")
        for holder in holders:
            holder.child.send_signal(signal.SIGCONT)
        holders.await_view("third", holders)

    assert_watchers_end_with_the_last_value(site, shard_and_overrun)


@topologies("cluster")
def test_the_oldest_and_the_newest_libraries_outlast_a_failover(site):
    assert_watchers_end_with_the_last_value(site, lambda _: site.primary.kill(), VERSIONS)


def lone_holding(node, directory, clients, timing=SHORT, **settings):
    return holding(directory, clients, topology="address", ports=[node.port], rustPort=node.port, **timing, **settings)


def test_a_killed_instance_leaves_the_list_within_its_ttl(tmp_path):
    with (
        harness.carousel(tmp_path).start() as node,
        lone_holding(node, tmp_path, CLIENTS, LONG) as staying,
        lone_holding(node, tmp_path, CLIENTS) as dying,
    ):
        everyone = Holders(staying + dying)
        everyone.send("join")
        everyone.expect("joined")
        staying.await_view("-", everyone)
        for holder in dying:
            holder.child.kill()
        staying.await_view("-", staying)
        # A flush deletes ephemeral keys. The packages register again, and the Rust client leaves that to its user.
        ask(node.port, "FLUSHALL")
        ask(node.port, "CO.PUT", CONFIG, "VALUE", "flushed")
        staying.await_view("flushed", [holder for holder in staying if holder.client != "rust"])


def test_a_revoked_holder_is_told_before_the_next_gets_the_lock(tmp_path):
    with harness.carousel(tmp_path).start() as node, lone_holding(node, tmp_path, CLIENTS) as holders:
        rival = Rival(node.port, holders)
        for holder in holders:
            revoked = json.loads(harness.try_admin(node, "locks", "revoke", holder.name, "--json").stdout)
            assert revoked["ttl_ms"] == SHORT["ttlMs"]
        assert rival.take_over() == {client: ["lost"] for client in CLIENTS}


def test_holders_reconnect_while_their_thread_pools_are_exhausted(tmp_path):
    with (
        harness.carousel(tmp_path).start() as node,
        lone_holding(node, tmp_path, PACKAGES, host="localhost") as holders,
    ):
        holders.send("exhaust")
        holders.expect("ready")
        ask(node.port, "CLIENT", "KILL", "TYPE", "normal")
        time.sleep(SHORT["ttlMs"] / 1000)
        holders.send("write")
        holders.expect("written 2")


def test_a_node_that_hangs_costs_no_lock_of_another_node(tmp_path):
    """The lease is long, so that node's slots hang for the whole test, and the proxy port holds back their replies."""
    timing = {"ttlMs": 12_000, "marginMs": 500}
    with harness.Cluster(lease_ms=20_000, proxy=True).create(3) as cluster:
        relaying, _, hanging = cluster.nodes
        served = {str(number) for number in range(MANY) if cluster.node_of(f"{{{number}}}") is not hanging}
        with holding(tmp_path, PACKAGES, topology="address", ports=[relaying.proxy_port], **timing) as holders:
            holders.send("many")
            holders.expect("ready")
            hanging.suspend()
            time.sleep(timing["ttlMs"] / 1000 + 1)
            holders.send("kept")
            for holder in holders:
                while (line := holder.read()) == "lost":
                    pass
                assert set(line.split()[1:]) == served, holder.client


def test_few_round_trips_renew_many_sessions(tmp_path):
    batches = []
    with harness.carousel(tmp_path).start() as node, ClientRelay(node.port) as relay:
        with lone_holding(relay, tmp_path, PACKAGES) as holders:
            holders.send("many")
            holders.expect("ready")
            relay.rewrite = lambda request: batches.append(request.count(b"CO.PING")) or request
            harness.eventually("all are renewed twice", lambda: sum(batches) >= 2 * MANY * len(PACKAGES))
        assert sum(count > 0 for count in batches) * 5 < sum(batches)
