"""BullMQ, a cache, a ledger and the lock packages, which run side by side on one cluster and check their results."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from subprocess import PIPE, Popen

import harness
import holders
import test_javascript
from ledger import Ledger
from test_package_waits import Crowd, await_tally, run_all, start_crowd, take_locks, write_settings

#: The ledger's first writer has this prefix. Where it is spread, its transactions span nodes.
SPREAD_LEDGER = "ledger0:"
ORDER_LINES = 10
PATIENCE_SECONDS = 300
#: No fault lasts long enough to cost a lock.
TIMING = {"ttlMs": 60_000, "marginMs": 500}
#: Each of the four holders in Python and Node.js has these.
CROWD = Crowd(watches=1_000, rivals=25, loners=25)


class Jobs:
    """A BullMQ backlog, and a worker that takes it slowly."""

    def __init__(self, child, pool):
        self.child = child
        self.pool = pool

    def read(self):
        return self.pool.submit(self.child.stdout.readline).result(PATIENCE_SECONDS).strip()

    def expect(self, line):
        assert self.read() == line

    def await_progress(self):
        print("BullMQ goes on", file=self.child.stdin, flush=True)
        self.expect("progress")

    def drain(self):
        """Returns how many jobs this worker has run. All must then be completed."""
        self.child.stdin.close()
        line = self.read()
        assert line.startswith("jobs "), line
        return int(line.split()[1])


@contextmanager
def running_jobs(node, ca, count, *arguments):
    argv = ["node", "bullmq_backlog.mjs", str(count), str(ORDER_LINES), *arguments]
    environment = os.environ | {"CAROUSEL_PORT": str(node.tls_port), "CAROUSEL_CACERT": ca}
    options = {"stdin": PIPE, "stdout": PIPE, "text": True, "preexec_fn": harness.die_with_parent}
    with (
        open(node.directory.parent / "bullmq.log", "a") as log,
        ThreadPoolExecutor() as pool,
        Popen(argv, cwd=test_javascript.SCRIPTS, env=environment, stderr=log, **options) as child,
    ):
        try:
            jobs = Jobs(child, pool)
            jobs.expect("filled")
            yield jobs
        finally:
            child.kill()


def start_holders(stack, directory, clients, nodes, ca):
    """Each holder gets one of the nodes. Only the Rust holder uses no TLS."""
    started = holders.Holders()
    for client, node in zip(clients, nodes, strict=False):
        address = {"topology": "address", "ports": [node.tls_port], "rustPort": node.port, "ca": ca}
        started += stack.enter_context(holders.started(directory, [client], **address, **TIMING))
    return started


class Locks:
    """Each library holds a lock, and also waits for it. So each event has holders and waiters to outlast it."""

    def __init__(self, started, port):
        self.holders = started
        self.port = port
        self.writes = 0
        self.holders.send("lock")
        self.tokens = [holder.read_token() for holder in self.holders]
        self.queue()

    def queue(self):
        self.holders.send("lock")
        counts = [["ZCARD", holder.name] for holder in self.holders]
        harness.eventually("all wait", lambda: set(run_all(self.port, counts)) == {2})

    def pass_on(self):
        """Each holder must still have its lock, and its fenced write must take effect once."""
        self.writes += 1
        self.holders.send("write")
        self.holders.expect(f"written {self.writes}")
        self.holders.send("release")
        tokens = [holder.read_token() for holder in self.holders]
        assert all(new > old for new, old in zip(tokens, self.tokens, strict=True))
        self.tokens = tokens
        self.queue()


class Watches:
    """Thousands of watches, and waiters for locks that are released only at the end."""

    def __init__(self, started, port):
        self.holders = started
        self.port = port
        self.changes = 0
        self.releases = take_locks(port, CROWD)
        start_crowd(started, port, CROWD)

    def change(self, port):
        self.changes += 1
        write_settings(port, CROWD, f"value-{self.changes}")
        run_all(port, [["CO.PING", name, session] for _, name, session, _ in self.releases])

    def await_last_change(self, grants=0):
        await_tally(self.holders, CROWD, f"value-{self.changes}", grants)

    def serve_waiters(self):
        run_all(self.port, self.releases)
        self.await_last_change(CROWD.waiters)
        grants = run_all(self.port, [["GET", f"grants:{number}"] for number in range(CROWD.waiters)])
        assert set(grants) == {str(len(self.holders))}


class Applications(ExitStack):
    """They use different nodes, and end with the `with` block."""

    def __init__(self, cluster, ca, cache):
        super().__init__()
        self.cluster = cluster
        self.ca = ca
        self.cache = cache
        self.watches = None

    def start(self, job_count):
        nodes = self.cluster.nodes
        self.jobs = self.enter_context(running_jobs(nodes[-1], self.ca, job_count))
        self.ledger = self.enter_context(Ledger([node.port for node in nodes], databases=(0,)))
        started = start_holders(self, self.cluster.directory, holders.CLIENTS, nodes, self.ca)
        self.locks = Locks(started, nodes[0].port)
        self.enter_context(self.cache)

    def start_watches(self):
        nodes = self.cluster.nodes
        started = start_holders(self, self.cluster.directory, holders.SCRIPTS, nodes[::-2], self.ca)
        self.watches = Watches(started, nodes[0].port)
        self.watches.change(nodes[0].port)

    def await_progress(self):
        self.cache.await_progress()
        self.ledger.await_writes()
        self.jobs.await_progress()
        self.locks.pass_on()
        if self.watches:
            self.watches.await_last_change()
