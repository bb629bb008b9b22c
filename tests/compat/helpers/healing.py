"""What the tests of damaged files, bad disks, broken links and power loss share."""

import json
import signal
from contextlib import contextmanager

import harness
import monitoring
from harness import eventually, try_admin
from ports import Client, Error, ask, info, tags_at

BATCH_KEYS = 100
#: Exit codes of cluster-admin and of the server.
FOUND_A_PROBLEM, REFUSED_TO_START = 3, 78
REFILLED = "is refilled from the other nodes"


def prepare(directory, *settings, count=3):
    """Nodes with proxy and admin ports, not started yet."""
    cluster = harness.Cluster(directory, lease_ms=harness.SHORT_LEASE_MS, settings=settings, proxy=True, admin=True)
    return [cluster.new_node() for _ in range(count)]


def lone(directory, *settings):
    return prepare(directory, *settings, count=1)[0]


def kill(nodes):
    """Kills the nodes together, so that none reacts to the end of another."""
    for node in nodes:
        node.child.send_signal(signal.SIGSTOP)
    for node in nodes:
        node.kill()


def form(nodes, *options):
    """Makes a cluster of prepared nodes, and records each one's `id`."""
    harness.Cluster(nodes[0].directory.parent).form(nodes, *options)
    for node in nodes:
        node.id = ask(node.port, "CLUSTER", "MYID")
    return nodes


def status(node):
    """The report of `status`, whether or not it finds a problem."""
    done = try_admin(node, "status", "--json")
    assert done.returncode in (0, FOUND_A_PROBLEM), done.stderr
    return json.loads(done.stdout)


def findings(observer):
    """The findings of `status`, by their codes."""
    return {finding["code"]: finding for finding in status(observer)["health"]["findings"]}


def problems(observer):
    return {(problem["node"], problem["kind"]) for problem in status(observer)["problems"]}


def leader_first(nodes):
    leader = eventually("the config group has a leader", lambda: status(nodes[0])["config_leader"])
    return sorted(nodes, key=lambda node: node.id != leader)


def metric(node, series):
    lines = monitoring.fetch(f"http://{node.admin_address}/metrics").splitlines()
    return float(dict(line.rsplit(" ", 1) for line in lines)[series])


def log(node):
    return node.log_path.read_text(errors="replace")


def until_passes(what, check):
    """Repeats a function until its assertions hold."""
    eventually(what, lambda: check() or True)


def await_primaries(observer, nodes):
    """Waits until these nodes, and no others, lead slots."""

    def check():
        report = status(observer)
        leading = {member["address"] for member in report["nodes"] if member["primaries"]}
        assert leading == {node.address for node in nodes} and not report["slots_down"], report

    until_passes(f"the primaries are {[node.address for node in nodes]}", check)


def await_problem(observer, node, kind):
    """Waits until the tools, the probe and the metrics all report the node's problem."""

    def check():
        assert (node.id, kind) in problems(observer), status(observer)
        assert try_admin(observer, "status").returncode == FOUND_A_PROBLEM, "status"
        assert try_admin(node, "ready").returncode == FOUND_A_PROBLEM, "ready"
        assert harness.readyz(node) == 503, "/readyz"
        assert metric(node, f'carousel_problem{{kind="{kind}"}}') == 1, "/metrics"

    until_passes(f"{kind} is reported for {node.name}", check)


def dataset(name, count=200, value_bytes=100):
    """Keys whose values differ, and can be found in a file by `marker(name)`."""
    return {f"{name}:{n}": f"{marker(name).decode()}{n}".ljust(value_bytes, ".") for n in range(count)}


def marker(name):
    return f"<value of {name}>".encode()


def in_batches(node, requests):
    with Client(node.proxy_port) as client:
        for first in range(0, len(requests), BATCH_KEYS):
            yield from client.pipeline(*requests[first : first + BATCH_KEYS])


def try_write(node, data):
    """Returns the part of the data that was acknowledged."""
    replies = in_batches(node, [["SET", *item] for item in data.items()])
    return {key: data[key] for key, reply in zip(data, replies, strict=True) if reply == "OK"}


def write(node, data):
    """Repeats each write until it is acknowledged, and returns the data."""
    left = dict(data)

    def check():
        for key in try_write(node, left):
            del left[key]
        assert not left, f"{len(left)} writes were refused"

    until_passes(f"{node.name} takes all writes", check)
    return data


def assert_served(node, data):
    """An error is retried. A missing or wrong value fails at once."""
    wrong = {}

    def check():
        replies = dict(zip(data, in_batches(node, [["GET", key] for key in data]), strict=True))
        errors = {reply for reply in replies.values() if isinstance(reply, Error)}
        wrong.update({key: reply for key, reply in replies.items() if reply != data[key] and reply not in errors})
        assert wrong or not errors, errors.pop()

    until_passes(f"{node.name} serves all keys", check)
    assert not wrong, f"{len(wrong)} of {len(data)} keys are lost or wrong, such as {wrong.popitem()!r:.200}"


def assert_healed(nodes, data):
    harness.settled(nodes, balanced=True)
    assert_served(nodes[0], data)
    eventually("all copies are equal", lambda: harness.admin(nodes[0], "check", "--deep"))


@contextmanager
def blocked_client(node):
    """A client that waits without a timeout on the node's client port."""
    with Client(node.port) as client:
        client.send(["BLPOP", f"{tags_at(node)[0]}empty", 0])
        eventually("the client is blocked", lambda: info(node, "clients")["blocked_clients"] == "1")
        yield client


def assert_released(client):
    eventually("the blocked client gets a reply", client.has_input)
    reply = client.reply()
    assert isinstance(reply, Error), reply
