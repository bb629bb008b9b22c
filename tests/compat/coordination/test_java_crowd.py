"""One Java process with many watches and waiters, through the failure of nodes."""

import signal
import subprocess
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import harness
from deployment import primary_of
from holders import JAVA, JAVA_CLASSES
from ports import Client, Error, ask

CONNECTIONS_MAX = 30
THREADS_MAX = 60
# A node that is slow with a long pipeline of heartbeats looks like a partial outage, which takes more connections.
FULL_SIZE = [pytest.mark.long, pytest.mark.alone]


class Crowd:
    """Drives `Crowd.java`, and samples its connections and the library's threads."""

    def __init__(self, child):
        self.child = child
        self.connections_peak = self.threads_peak = 0
        self.has_ended = threading.Event()

    def report(self, value):
        print(value, file=self.child.stdin, flush=True)
        return self.child.stdout.readline().strip()

    def await_report(self, value, expected):
        def is_reported():
            assert (line := self.report(value)) == expected, line
            return True

        harness.eventually(f"the crowd reports {expected}", is_reported, 120)
        self.threads_peak = max(self.threads_peak, self.threads())

    def threads(self):
        count = 0
        for task in Path(f"/proc/{self.child.pid}/task").iterdir():
            with suppress(OSError):
                count += (task / "comm").read_text().startswith("carousel")
        return count

    def connections(self):
        count = 0
        for descriptor in Path(f"/proc/{self.child.pid}/fd").iterdir():
            with suppress(OSError):
                count += str(descriptor.readlink()).startswith("socket:")
        return count

    def sample(self):
        while not self.has_ended.wait(0.05):
            self.connections_peak = max(self.connections_peak, self.connections())


@contextmanager
def started_crowd(nodes, watches, locks):
    uri = "redis://" + ",".join(node.address for node in nodes)
    argv = [*JAVA, "-cp", JAVA_CLASSES, "carousel.coordination.Crowd", uri, str(watches), *locks]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(argv, preexec_fn=harness.die_with_parent, **pipes) as child:
        crowd = Crowd(child)
        sampler = threading.Thread(target=crowd.sample)
        sampler.start()
        try:
            yield crowd
        finally:
            crowd.has_ended.set()
            sampler.join()
            child.kill()


def run_all(node, commands):
    """Repeats the commands, which must be safe to repeat, until none gets an error."""

    def attempt():
        with Client(node.port) as client:
            for start in range(0, len(commands), 500):
                for reply in client.pipeline(*commands[start : start + 500]):
                    assert not isinstance(reply, Error), reply
        return True

    harness.eventually("the commands run", attempt)


def put_all(node, watches, value):
    run_all(node, [["CO.PUT", f"setting:{number}", "VALUE", value] for number in range(watches)])


@pytest.mark.parametrize(
    ("watches", "waiters", "first", "lease_ms"),
    [
        (200, 50, "primary", harness.SHORT_LEASE_MS),
        # The longer lease lets the heartbeats stall.
        pytest.param(10_000, 2_000, "primary", 5_000, marks=FULL_SIZE),
        pytest.param(10_000, 2_000, "replica", 5_000, marks=FULL_SIZE),
    ],
)
def test_watches_and_waiters_share_few_connections_through_a_failover(watches, waiters, first, lease_ms):
    # At the full size, one lock has more waiters than fit into a session. Each of the others has its own session.
    locks = ["popular" if number % 5 < 3 else f"lock:{number}" for number in range(waiters)]
    names = sorted(set(locks))
    with harness.Cluster(lease_ms=lease_ms).create(3, "--standalone") as cluster:
        primary = primary_of(cluster)
        other, third = (node for node in cluster.nodes if node is not primary)
        session = harness.call(primary.port, "CO.OPEN", "popular", 600_000).split()[1]
        run_all(primary, [["CO.LOCK", name, session, number] for number, name in enumerate(names, 1)])
        put_all(primary, watches, "first")
        nodes = [primary, other, third] if first == "primary" else [other, primary, third]
        with started_crowd(nodes, watches, locks) as crowd, Client(other.port) as client:
            harness.eventually(
                "all waiters are queued",
                lambda: sum(client.pipeline(*(["ZCARD", name] for name in names))) == len(names) + waiters,
            )
            crowd.await_report("first", f"{watches} 0 CONNECTED")
            put_all(primary, watches // 2, "second")
            primary.kill()
            put_all(other, watches, "last")
            crowd.await_report("last", f"{watches} 0 CONNECTED")
            assert ask(other.port, "CO.CLOSE", "popular", session) == 1
            crowd.await_report("last", f"{watches} {waiters} CONNECTED")
            grants = ask(other.port, "MGET", *(f"grants:{number}" for number in range(waiters)))
        assert [int(count) for count in grants] == [1] * waiters
        print(f"at most {crowd.connections_peak} sockets, and {crowd.threads_peak} threads of the library")
        assert 0 < crowd.connections_peak <= CONNECTIONS_MAX
        assert 0 < crowd.threads_peak <= THREADS_MAX


def test_watches_and_waiters_outlast_the_loss_of_a_majority_which_the_state_shows():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, settings=["--write-timeout", 1_000]) as cluster:
        cluster.create(3, "--standalone")
        primary = primary_of(cluster)
        other, third = (node for node in cluster.nodes if node is not primary)
        session = harness.call(primary.port, "CO.OPEN", "popular", 600_000).split()[1]
        run_all(primary, [["CO.LOCK", "popular", session, 1]])
        with started_crowd([other], 20, ["popular"] * 5) as crowd:
            harness.eventually("all waiters are queued", lambda: ask(other.port, "ZCARD", "popular") == 6)
            crowd.await_report("-", "20 0 CONNECTED")
            primary.suspend()
            third.suspend()
            crowd.await_report("-", "20 0 SUSPENDED")
            for node in (primary, third):
                node.child.send_signal(signal.SIGCONT)
            crowd.await_report("-", "20 0 CONNECTED")
            put_all(other, 20, "last")
            run_all(other, [["CO.CLOSE", "popular", session]])
            crowd.await_report("last", "20 5 CONNECTED")
