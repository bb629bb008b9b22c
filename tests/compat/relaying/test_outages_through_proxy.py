"""What clients of the proxy port see while a participant or a coordinator is down, and during a failover or a move.

Some tests stop a transaction between its votes. `CLIENT PAUSE WRITE` delays the vote of one node, while the others
hold their keys.
"""

import itertools
import os
import select
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
import redis
from redis.crc import key_slot

import harness
from harness import Raw, call

OK = b"+OK\r\n"
HELD = b"-TRYAGAIN A transaction across nodes holds the key"
NOT_EXECUTED = b"-TRYAGAIN The transaction was not executed"
WRITE_TIMEOUT_SECONDS = 1.5
#: What a busy machine may add to a timeout.
SLACK_SECONDS = 1.5
#: A coordinator waits 1 s for its votes and then starts again. On a busy machine, a test can miss that second.
ATTEMPTS = 5
#: A failover shows as an error if it takes longer than `write-timeout`, as it may on a busy machine.
PATIENT_WRITE_TIMEOUT_MS = 30_000


@pytest.fixture(scope="module")
def unreplicated():
    """Three nodes with one copy of each slot, so that a slot is down while its node is."""
    with harness.Cluster(proxy=True).create(3, "--replicas", 1) as cluster:
        yield cluster


@pytest.fixture
def replicated():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3) as cluster:
        yield cluster


def configure(node, name, value):
    assert call(node.port, "CONFIG", "SET", name, value) == OK


def client_of(node):
    """It never retries."""
    return redis.Redis(harness.HOST, node.proxy_port, decode_responses=True, socket_timeout=60, retry=None)


def keys_at(nodes, prefix):
    """A key for each node, of which that node is the primary."""
    with redis.Redis(harness.HOST, nodes[0].port, protocol=2) as client:
        ranges = client.execute_command("CLUSTER", "SLOTS")

    def key_at(node):
        own = [range(first, last + 1) for first, last, primary, *_ in ranges if primary[1] == node.port]
        assert own, f"{node.name} is no primary"
        names = (f"{prefix}:{number}" for number in itertools.count())
        return next(name for name in names if any(key_slot(name.encode()) in slots for slots in own))

    return [key_at(node) for node in nodes]


def mset(keys, value):
    return ["MSET", *(word for key in keys for word in (key, value))]


def values(node, keys):
    """Waits until the keys can be read."""

    def read():
        reply = call(node.proxy_port, "MGET", *keys)
        assert reply.startswith(b"*"), reply
        return reply.decode().split()[2::2]

    return harness.eventually(f"{keys} are read", read)


def has_reply(raw):
    return bool(select.select([raw.socket], [], [], 0)[0])


@contextmanager
def stopped(node):
    node.child.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, node.child.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
    try:
        yield
    finally:
        node.child.send_signal(signal.SIGCONT)


@contextmanager
def between_votes(coordinator, keys, holder, slow):
    """Starts `MSET ... new`. Yields its connection once `holder` holds `keys[1]`, and `slow` has yet to vote."""
    for _ in range(ATTEMPTS):
        harness.eventually("the keys are written", lambda: call(coordinator.proxy_port, *mset(keys, "old")) == OK)
        # A read of a held key then fails soon, instead of waiting for it.
        configure(holder, "write-timeout", 100)
        assert call(slow.port, "CLIENT", "PAUSE", 60_000, "WRITE") == OK
        with Raw(coordinator.proxy_port) as raw:
            raw.socket.sendall(harness.encode(mset(keys, "new")))
            harness.eventually(
                "the key is held", lambda raw=raw: has_reply(raw) or call(holder.port, "GET", keys[1]).startswith(HELD)
            )
            configure(holder, "write-timeout", 5_000)
            if not has_reply(raw):
                yield raw
                return
        unpause(slow)
    pytest.fail("the transaction never held its key")


def unpause(node):
    assert call(node.port, "CLIENT", "UNPAUSE") == OK


def test_a_transaction_aborts_as_a_whole_if_a_slot_is_down_before_the_decision(unreplicated):
    home, other, down = unreplicated.nodes
    keys = keys_at(unreplicated.nodes, "before")
    configure(home, "write-timeout", int(1000 * WRITE_TIMEOUT_SECONDS))
    assert call(home.proxy_port, *mset(keys, "old")) == OK
    with stopped(down), Raw(home.proxy_port) as raw, client_of(home) as bystander:
        started, rounds = time.monotonic(), 0
        raw.socket.sendall(harness.encode(mset(keys, "new")))
        # These share their slots with the transaction's keys.
        neighbours = [f"{{{key}}}:neighbour" for key in keys[:2]]
        while not has_reply(raw):
            rounds += 1
            assert bystander.mset(dict.fromkeys(neighbours, rounds))
            assert [bystander.get(key) for key in neighbours] == [str(rounds)] * 2
            time.sleep(0.01)
        reply, seconds = raw.reply(), time.monotonic() - started
        print(f"{reply} after {seconds:.2f} s and {rounds} other transactions")
        assert reply.startswith(NOT_EXECUTED)
        assert seconds < WRITE_TIMEOUT_SECONDS + SLACK_SECONDS
        assert rounds >= 5
        assert values(other, keys[:2]) == ["old", "old"]
    # The node now gets the request for its vote, long after the abort.
    assert values(home, keys) == ["old"] * 3
    harness.eventually("no key is held", lambda: call(other.proxy_port, *mset(keys, "last")) == OK)
    assert values(down, keys) == ["last"] * 3


@pytest.mark.parametrize("outage", ["SIGSTOP", pytest.param("SIGKILL", marks=pytest.mark.long)])
def test_a_transaction_completes_when_a_slot_returns_that_was_down_after_the_decision(unreplicated, outage):
    home, down, slow = unreplicated.nodes
    keys = keys_at(unreplicated.nodes, f"after-{outage}")
    configure(home, "write-timeout", int(1000 * WRITE_TIMEOUT_SECONDS))
    for _ in range(ATTEMPTS):
        with between_votes(home, keys, down, slow) as raw, stopped(down):
            unpause(slow)
            reply = raw.reply()
            if reply.startswith(NOT_EXECUTED):
                assert values(home, keys[::2]) == ["old", "old"]
                continue
            assert reply.startswith(b"-NOQUORUM") and reply.endswith(b"outcome unknown\r\n"), reply
            # The other slots have applied their parts, and are served.
            assert values(slow, keys[::2]) == ["new", "new"]
            assert call(home.proxy_port, *mset(keys[::2], "newer")) == OK
            if outage == "SIGKILL":
                down.kill()
                down.start()
            break
    else:
        pytest.fail("the transaction was never decided")
    assert values(down, keys) == ["newer", "new", "newer"]


@pytest.mark.long
def test_keys_are_freed_when_a_coordinator_without_slots_is_killed(unreplicated):
    # The lowest slot stores the decision and votes first, so it must not be the slow one.
    placed = zip(keys_at(unreplicated.nodes, "coordinator"), unreplicated.nodes, strict=True)
    keys, (_, holder, slow) = zip(*sorted(placed, key=lambda pair: key_slot(pair[0].encode())), strict=True)
    coordinator = unreplicated.add()
    unreplicated.nodes.remove(coordinator)
    with coordinator:
        assert_freed_after_kill(coordinator, keys, holder, slow)


@pytest.mark.long
def test_keys_are_freed_when_the_node_of_the_coordinator_and_the_decision_is_killed(replicated):
    coordinator, holder, slow = replicated.nodes
    assert_freed_after_kill(coordinator, keys_at(replicated.nodes, "home"), holder, slow)


def assert_freed_after_kill(coordinator, keys, holder, slow):
    with between_votes(coordinator, keys, holder, slow):
        coordinator.kill()
    started = time.monotonic()
    unpause(slow)
    assert values(holder, keys) == ["old"] * 3
    print(f"the keys were free after {time.monotonic() - started:.1f} s")
    harness.eventually("the keys are written", lambda: call(slow.proxy_port, *mset(keys, "last")) == OK)
    assert values(holder, keys) == ["last"] * 3


@pytest.mark.long
@pytest.mark.parametrize("fault", ["SIGKILL", "SIGSTOP"])
def test_reads_and_blocked_pops_see_a_failover_only_as_delay(replicated, fault):
    entry, other, victim = replicated.nodes
    configure(entry, "write-timeout", PATIENT_WRITE_TIMEOUT_MS)
    keys, queues = keys_at(replicated.nodes, "read"), keys_at(replicated.nodes, "queue")
    [lone_queue] = keys_at([victim], "lone")
    with ThreadPoolExecutor(6) as threads, client_of(entry) as client:
        assert client.mset(dict.fromkeys(keys, "kept"))
        pops = [threads.submit(client.brpop, awaited, 50) for awaited in (queues, [lone_queue])]
        harness.eventually("both pops wait", lambda: client.info("clients")["blocked_clients"] == 2)
        victim.child.send_signal(getattr(signal, fault))

        reads = [
            threads.submit(client.get, keys[2]),
            threads.submit(client.mget, keys),
            threads.submit(client.dbsize),
            threads.submit(lambda: sorted(client.scan_iter())),
        ]
        assert [read.result() for read in reads] == ["kept", ["kept"] * 3, 3, sorted(keys)]

        assert not any(pop.done() for pop in pops)
        for queue in (queues[2], lone_queue):
            assert call(other.proxy_port, "LPUSH", queue, "first", "second") == b":2\r\n"
        assert [tuple(pop.result()) for pop in pops] == [(queues[2], "first"), (lone_queue, "first")]
        assert [client.lrange(queue, 0, -1) for queue in (queues[2], lone_queue)] == [["second"]] * 2


@pytest.mark.long
def test_scan_and_dbsize_are_exact_during_a_rebalance(replicated):
    keys = sorted(f"key:{number}" for number in range(2_000))
    newcomer = replicated.add()
    with ThreadPoolExecutor(1) as threads, client_of(replicated.nodes[0]) as old, client_of(newcomer) as new:
        filling = old.pipeline(transaction=False)
        for key in keys:
            filling.set(key, "x" * 200)
        filling.execute()
        # The limit makes the rebalance last for many checks.
        words = ["rebalance", "--max-bandwidth", "10kb", "--wait"]
        rebalance, moved = threads.submit(harness.admin, replicated.nodes[0], *words), set()
        for client in itertools.takewhile(lambda _: not rebalance.done(), itertools.cycle([old, new])):
            found = []
            for number, key in enumerate(client.scan_iter(count=200)):
                found.append(key)
                if number % 200 == 0:
                    assert client.dbsize() == len(keys)
                    moved.add(call(newcomer.port, "DBSIZE"))
            assert sorted(found) == keys
            assert sorted(client.keys()) == keys
        rebalance.result()
    print(f"the new node had {len(moved)} different sizes")
    assert len(moved) > 2, "no check ran in the middle of the rebalance"
