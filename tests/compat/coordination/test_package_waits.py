"""The Python and Node.js packages carry many watches and waiters on few connections, or fall back to one for each."""

import os
import threading
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

import harness
from client_relay import ClientRelay
from deployment import primary_of
from holders import SCRIPTS, VERSIONS, empty, started
from ports import Client, Error, ask, command_stats
from test_lock_packages import tls_node

CONNECTIONS_MAX = 30
TIMING = {"ttlMs": 30_000, "marginMs": 500}


@dataclass(frozen=True)
class Crowd:
    """The watches and waiters that the command `crowd` starts in a holder."""

    watches: int
    #: These wait for one lock.
    rivals: int
    #: Each of these waits for a lock of its own.
    loners: int

    @property
    def waiters(self):
        return self.rivals + self.loners

    def locks(self):
        return ["gate", *(f"job:{number}" for number in range(self.loners))]


def run_all(port, commands):
    """Repeats the commands until none fails, as during a failover."""

    def attempt():
        with Client(port) as client:
            pages = (commands[start : start + 500] for start in range(0, len(commands), 500))
            replies = [reply for page in pages for reply in client.pipeline(*page)]
        assert not [reply for reply in replies if isinstance(reply, Error)]
        return replies

    return harness.eventually("the commands run", attempt)


def write_settings(port, crowd, value):
    """Every tenth key is untracked."""
    keys = enumerate(f"setting:{number}" for number in range(crowd.watches))
    run_all(port, [["CO.PUT", key, "VALUE", value] if number % 10 else ["SET", key, value] for number, key in keys])


def take_locks(port, crowd):
    """Returns the commands that release the locks."""
    sessions = run_all(port, [["CO.OPEN", name, 600_000] for name in crowd.locks()])
    entries = [[name, session, 1] for name, session in zip(crowd.locks(), sessions, strict=True)]
    assert all(run_all(port, [["CO.LOCK", *entry] for entry in entries]))
    return [["CO.UNLOCK", *entry] for entry in entries]


def start_crowd(holders, port, crowd):
    holders.send(f"crowd {crowd.watches} {crowd.rivals} {crowd.loners}")
    holders.expect("ready")
    entries = len(crowd.locks()) + crowd.waiters * len(holders)
    counts = [["ZCARD", name] for name in crowd.locks()]
    harness.eventually("all wait", lambda: sum(run_all(port, counts)) == entries, 120)


def await_tally(holders, crowd, value, grants):
    def all_report_it():
        holders.send(f"tally {value}")
        holders.expect(f"tally {crowd.watches} {grants}")
        return True

    harness.eventually(f"all watches have {value!r}, and {grants} waiters were served", all_report_it, 180)


def count_sockets(holder):
    count = 0
    for descriptor in Path(f"/proc/{holder.child.pid}/fd").iterdir():
        with suppress(OSError):
            count += os.readlink(descriptor).startswith("socket:")
    return count


@contextmanager
def sampling_sockets(holder, idle_count):
    """Yields a list that gets the number of the holder's connections, ten times a second."""
    samples, has_ended = [], threading.Event()

    def sample():
        while not has_ended.wait(0.1):
            samples.append(count_sockets(holder) - idle_count)

    sampler = threading.Thread(target=sample)
    sampler.start()
    try:
        yield samples
    finally:
        has_ended.set()
        sampler.join()


def assert_crowd_outlasts_the_primary(client, topology, crowd, fail=harness.Process.kill):
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, sentinel=topology == "sentinel") as cluster:
        cluster.create(3, "--standalone")
        primary = primary_of(cluster)
        port = next(node.port for node in cluster.nodes if node is not primary)
        ports = [node.sentinel_port for node in cluster.nodes] if topology == "sentinel" else [port]
        write_settings(port, crowd, "first")
        releases = take_locks(port, crowd)
        with (
            started(cluster.directory, [client], topology=topology, ports=ports, **TIMING) as holders,
            sampling_sockets(holders[0], count_sockets(holders[0])) as samples,
        ):
            start_crowd(holders, port, crowd)
            await_tally(holders, crowd, "first", 0)
            before = samples[-1]
            write_settings(port, crowd, "second")
            fail(primary)
            write_settings(port, crowd, "last")
            await_tally(holders, crowd, "last", 0)
            run_all(port, releases)
            await_tally(holders, crowd, "last", crowd.waiters)
        print(f"{client}: {before} connections before the fault, {samples[-1]} at the end, {max(samples)} at most")
        assert max(samples) <= CONNECTIONS_MAX
        assert run_all(port, [["GET", f"grants:{n}"] for n in range(crowd.waiters)]) == ["1"] * crowd.waiters


@pytest.mark.parametrize(("client", "topology"), [("redis-py", "sentinel"), ("ioredis", "address")])
def test_a_crowd_outlasts_the_primary_on_few_connections(client, topology):
    assert_crowd_outlasts_the_primary(client, topology, Crowd(watches=200, rivals=30, loners=30))


@pytest.mark.long
@pytest.mark.alone
@pytest.mark.parametrize("topology", ["address", "sentinel"])
@pytest.mark.parametrize("client", ["redis-py-asyncio", "ioredis", "node-redis"])
def test_ten_thousand_watches_and_two_thousand_waiters_outlast_the_primary(client, topology):
    """A blocking Python program would need a thread for each, and spend minutes on switching between them."""
    assert_crowd_outlasts_the_primary(client, topology, Crowd(watches=10_000, rivals=1_200, loners=800))


@pytest.mark.long
@pytest.mark.parametrize("topology", ["address", "sentinel"])
@pytest.mark.parametrize("client", ["redis-py", "node-redis"])
def test_a_crowd_outlasts_a_hung_primary_on_few_connections(client, topology):
    crowd = Crowd(watches=500, rivals=100, loners=100)
    assert_crowd_outlasts_the_primary(client, topology, crowd, fail=harness.Process.suspend)


def test_waits_that_a_cut_off_node_ends_are_sent_again(tmp_path):
    crowd = Crowd(watches=10, rivals=2, loners=2)
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, settings=["--write-timeout", 1000]) as cluster:
        cluster.create(3, "--standalone")
        survivor = next(node for node in cluster.nodes if node is not primary_of(cluster))
        others = [node for node in cluster.nodes if node is not survivor]
        releases = take_locks(survivor.port, crowd)
        with (
            ClientRelay(survivor.port) as relay,
            started(tmp_path, SCRIPTS, topology="address", ports=[relay.port], **TIMING) as holders,
        ):
            start_crowd(holders, survivor.port, crowd)
            requests = []
            relay.rewrite = lambda request: requests.append(request) or request
            for node in others:
                node.kill()
            twice = 2 * (crowd.watches + crowd.waiters) * len(holders)
            harness.eventually("the waits are sent again", lambda: b"".join(requests).count(b"CO.WAIT") >= twice)
            harness.start_all(others)
            write_settings(survivor.port, crowd, "last")
            run_all(survivor.port, releases)
            await_tally(holders, crowd, "last", crowd.waiters)


def test_a_waiter_that_a_full_node_refuses_is_no_outage(tmp_path):
    crowd = Crowd(watches=3, rivals=1, loners=0)
    with harness.carousel(tmp_path).start() as node, ClientRelay(node.port) as relay:
        releases = take_locks(node.port, crowd)
        with started(tmp_path, SCRIPTS, topology="address", ports=[relay.port], **TIMING) as holders:
            start_crowd(holders, node.port, crowd)
            requests = []
            relay.rewrite = lambda request: requests.append(request) or request
            assert ask(node.port, "CONFIG", "SET", "maxmemory", 1) == "OK"
            # The waits are sent again on new connections, and the node refuses those for the lock.
            assert ask(node.port, "CLIENT", "KILL", "TYPE", "normal") >= len(holders)

            def await_refusals(count):
                requests.clear()
                total = count * len(holders)
                harness.eventually("the waiters ask again", lambda: b"".join(requests).count(b"CO.LOCK") >= total)

            await_refusals(6)
            # These take longer than a connection stays at a node that has an outage.
            await_refusals(12)
            assert b"CO.WATCH" not in b"".join(requests)
            holders.send("states")
            holders.expect("connected")
            assert ask(node.port, "CONFIG", "SET", "maxmemory", 0) == "OK"
            run_all(node.port, releases)
            harness.eventually("all get the lock", lambda: ask(node.port, "GET", "grants:0") == str(len(holders)))


@pytest.fixture
def port(lone):
    empty(lone.port)
    ask(lone.port, "CONFIG", "RESETSTAT")
    return lone.port


def assert_crowd_is_served(holders, port, crowd):
    releases = take_locks(port, crowd)
    start_crowd(holders, port, crowd)
    for value in ("first", "last"):
        write_settings(port, crowd, value)
        await_tally(holders, crowd, value, 0)
    run_all(port, releases)
    await_tally(holders, crowd, "last", crowd.waiters)


@pytest.mark.parametrize("client", ["redis-py-asyncio", "node-redis"])
def test_a_lock_has_more_waiters_than_a_session_has_entries(port, tmp_path, client):
    crowd = Crowd(watches=0, rivals=1_100, loners=0)
    with started(tmp_path, [client], topology="address", ports=[port], **TIMING) as holders:
        take_locks(port, crowd)
        start_crowd(holders, port, crowd)


@pytest.mark.long
@pytest.mark.parametrize("client", [client for client in VERSIONS if client != "java"])
def test_each_version_of_a_library_shares_a_connection(port, tmp_path, client):
    with started(tmp_path, [client], topology="address", ports=[port], **TIMING) as holders:
        assert_crowd_is_served(holders, port, Crowd(watches=100, rivals=20, loners=20))
        assert count_sockets(holders[0]) <= CONNECTIONS_MAX


def test_waits_are_added_to_a_connection_with_tls(tmp_path):
    name = {"host": "other.test", "addresses": [harness.HOST]}
    with (
        tls_node(tmp_path) as (node, ca),
        started(tmp_path, SCRIPTS, topology="address", ports=[node.tls_port], ca=ca, **name, **TIMING) as holders,
    ):
        assert_crowd_is_served(holders, node.port, Crowd(watches=20, rivals=5, loners=5))
        assert command_stats(node)["co.wait"]["calls"] >= 30 * len(SCRIPTS)


def test_quiet_watches_of_absent_and_untracked_keys_read_nothing(lone, port, tmp_path):
    def calls(command):
        return command_stats(lone).get(command, {}).get("calls", 0)

    crowd = Crowd(watches=2, rivals=0, loners=0)
    ask(port, "SET", "setting:0", "plain")
    with started(tmp_path, SCRIPTS, topology="address", ports=[port], **TIMING) as holders:
        holders.send("crowd 2 0 0")
        holders.expect("ready")
        harness.eventually("all watch", lambda: calls("co.wait") >= crowd.watches * len(SCRIPTS))
        polls = calls("co.poll")
        harness.eventually("the polls are repeated", lambda: calls("co.poll") >= polls + 2 * len(SCRIPTS))
        assert calls("co.get") == crowd.watches * len(SCRIPTS)
        ask(port, "MSET", "setting:0", "last", "setting:1", "last")
        await_tally(holders, crowd, "last", 0)


@pytest.mark.parametrize("denied", ["co.wait", pytest.param("co.poll", marks=pytest.mark.long)])
def test_the_packages_fall_back_for_a_user_without_the_commands(tmp_path, denied):
    with harness.carousel(tmp_path).start() as node:
        assert ask(node.port, "ACL", "SETUSER", "default", f"-{denied}") == "OK"
        with started(tmp_path, SCRIPTS, topology="address", ports=[node.port], **TIMING) as holders:
            assert_crowd_is_served(holders, node.port, Crowd(watches=3, rivals=2, loners=1))
