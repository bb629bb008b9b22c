"""What the tests of proxy and Sentinel ports share."""

import json
import signal
from contextlib import contextmanager

import harness

OK = b"+OK\r\n"


def call(port, *args):
    return harness.call(port, *args, timeout=60)


def databases(node):
    return json.loads(harness.admin(node, "database", "list", "--json"))["databases"]


def primary_of(cluster, database=0):
    address = databases(cluster.nodes[0])[database]["primary"]
    return next(node for node in cluster.nodes if node.address == address)


@contextmanager
def failed(cluster, node, how=signal.SIGKILL):
    """The node is killed or stopped during the block, and back afterwards."""
    if how == signal.SIGKILL:
        node.kill()
    else:
        node.suspend()
    yield
    if how == signal.SIGKILL:
        node.start()
    else:
        node.child.send_signal(signal.SIGCONT)
    cluster.settled()
