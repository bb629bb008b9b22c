"""Runs the programs in `docs/examples/` against a lone node and a cluster, and wakes one of many waiters."""

import json
import re
import resource
import select
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import harness

EXAMPLES = Path(__file__).parents[3] / "docs" / "examples"
LANGUAGES = ["python", "javascript"]


@pytest.fixture(params=["lone node", "cluster"])
def nodes(request):
    return request.getfixturevalue("trio").nodes if request.param == "cluster" else [request.getfixturevalue("lone")]


@pytest.fixture
def start(nodes, tmp_path):
    """Starts an example. Returns its process and the file that has its output."""
    node, is_cluster = nodes[0], len(nodes) > 1
    scripts = shutil.copytree(EXAMPLES / "ioredis", tmp_path / "ioredis", ignore=lambda *_: ["node_modules"])
    (scripts / "node_modules").symlink_to(Path(__file__).parents[1] / "javascript/node_modules")
    children = []

    def start(language, name, *arguments):
        argv = [sys.executable, "-B", EXAMPLES / f"redis-py/{name}.py"]
        if language == "javascript":
            argv = ["node", scripts / f"{name}.mjs"]
        argv += ["--url", f"redis://{node.address}", *(["--cluster"] if is_cluster else []), *arguments]
        output = tmp_path / f"{len(children)}.txt"
        with output.open("wb") as file:
            children.append(subprocess.Popen(argv, stdout=file, preexec_fn=harness.die_with_parent))
        return children[-1], output

    yield start
    for child in children:
        child.kill()
        child.wait()


def ask_each(nodes, *command):
    for node in nodes:
        with harness.Raw(node.port) as raw:
            yield raw.call(*command)


def await_blocked(nodes, count):
    def blocked():
        return sum(int(re.search(rb"\nblocked_clients:(\d+)", info)[1]) for info in ask_each(nodes, "INFO", "clients"))

    harness.eventually(f"{count} clients are blocked", lambda: blocked() == count)


def test_the_discovery_examples_see_instances_come_and_die(start):
    def join(role):
        instances = {f"{role}-{language}": f"{language}.{role}.example:80" for language in LANGUAGES}
        runs = [
            start(language, "discovery", "--ttl-ms", "5000", *instance)
            for language, instance in zip(LANGUAGES, instances.items(), strict=True)
        ]
        return instances, runs

    def await_view(runs, expected):
        def last_views():
            views = [output.read_text().split("\n")[-2:-1] for _, output in runs]
            assert all(view and json.loads(view[0]) == expected for view in views), views
            return True

        harness.eventually(f"all see {sorted(expected)}", last_views, 30)

    staying, survivors = join("staying")
    await_view(survivors, staying)
    dying, victims = join("dying")
    await_view(survivors + victims, staying | dying)
    for child, _ in victims:
        child.kill()
    await_view(survivors, staying)


def test_one_release_wakes_one_of_a_thousand_waiters(lone):
    waiters = 1000
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 2 * waiters)), hard))
    with ExitStack() as stack:
        control, *clients = (stack.enter_context(harness.Raw(lone.port)) for _ in range(waiters + 1))
        holder, *sessions = (control.call("CO.OPEN", "busy", 600_000).split()[1] for _ in range(waiters + 1))
        token = int(control.call("CO.LOCK", "busy", holder, 1)[1:])
        readable = select.poll()
        for client, session in zip(clients, sessions, strict=True):
            assert control.call("CO.LOCK", "busy", session, 1, "QUEUE") == b":0\r\n"
            client.socket.sendall(harness.encode(["CO.LOCK", "busy", session, 1, "BLOCK", 0]))
            readable.register(client.socket, select.POLLIN)
        await_blocked([lone], waiters)
        for woken, (client, session) in enumerate(zip(clients[:20], sessions, strict=False), 1):
            assert control.call("CO.UNLOCK", "busy", holder, 1) == b":1\r\n"
            previous, token, holder = token, int(client.reply()[1:]), session
            assert token > previous
            await_blocked([lone], waiters - woken)
            assert readable.poll(0) == [], "another waiter got a reply"
