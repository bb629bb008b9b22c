"""What the tests of full nodes share."""

import shutil
import threading
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path

import harness
import healing
from ports import Client, Error, info

MIB = 1 << 20
BATCH_BYTES = 200_000


def promised_bytes(maxmemory, shards):
    """The bound of docs/operate/memory.md."""
    return 1.25 * maxmemory + (24 + 8 * shards) * MIB


def resident_bytes(node):
    return int(Path(f"/proc/{node.child.pid}/status").read_text().split("RssAnon:")[1].split()[0]) * 1024


def number(node, field):
    return int(info(node, "everything")[field])


@contextmanager
def peaks(nodes):
    """Samples the nodes' resident memory, also across restarts. Yields the highest so far, by node."""
    highest, done = dict.fromkeys(nodes, 0), threading.Event()

    def watch():
        while not done.wait(0.01):
            for node in nodes:
                # It may not be running.
                with suppress(AttributeError, IndexError, OSError):
                    highest[node] = max(highest[node], resident_bytes(node))

    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield highest
    finally:
        done.set()
        thread.join()


@contextmanager
def limited(count, mib, policy, *settings):
    """Nodes with a limit, not started yet."""
    with harness.Workspace() as path:
        yield healing.prepare(path, "--maxmemory", f"{mib}mb", "--maxmemory-policy", policy, *settings, count=count)


def send(node, requests, size, database=0):
    """Sends requests of about this size through the proxy port. Returns the errors."""
    requests, errors = iter(requests), []
    with Client(node.proxy_port) as client:
        assert client.pipeline(["SELECT", database]) == ["OK"]
        while batch := list(islice(requests, 1 + BATCH_BYTES // (size + 200))):
            errors += [reply for reply in client.pipeline(*batch) if isinstance(reply, Error)]
    return errors


def fill(node, prefix, count, size, *options, database=0):
    value = b"v" * size
    return send(node, (["SET", f"{prefix}{n}", value, *options] for n in range(count)), size, database)


def lose_disk(node):
    node.kill()
    shutil.rmtree(node.directory)


def assert_equal_copies(nodes):
    harness.settled(nodes, balanced=True)
    harness.eventually("all copies are equal", lambda: harness.admin(nodes[0], "check", "--deep"))
