"""Limits that containers and service managers set: locked memory and the cgroup's memory."""

import re
import socket
import subprocess
import uuid

import harness
import pytest

MIB = 1 << 20


def info(node, field):
    with harness.Raw(node.port) as raw:
        return re.search(rf"(?m)^{field}:(.*)\r$", raw.call("INFO", "everything").decode())[1]


@pytest.fixture
def start(tmp_path):
    """Starts a node through a wrapper, in a user namespace: there it has no capability that lifts a limit."""
    nodes = []

    def prepare(wrapper, *settings, shards=1):
        node = harness.carousel(tmp_path, shards=shards, appendonly=False)
        node.argv = ["unshare", "--map-root-user", "--mount", *wrapper, *node.argv, *settings]
        nodes.append(node)
        return node

    yield prepare
    for node in nodes:
        if node.child:
            node.kill()


def test_auto_serves_when_the_locked_memory_is_too_small_for_a_ring_per_shard(start):
    limit = ["prlimit", f"--memlock={MIB}"]
    node = start(limit, shards=24).start()
    with harness.Raw(node.port) as raw:
        for n in range(200):
            assert raw.call("SET", n, n) == b"+OK\r\n"
    runtime = info(node, "carousel_runtime")
    node.stop()
    # Older kernels do not charge rings to the limit, and some machines forbid io_uring.
    if runtime == "uring":
        assert "using io_uring" in node.log_tail()
        return
    reason = re.search(r"using epoll \((io_uring is unavailable: [^(]*)", node.log_tail())[1]
    status, said = start(limit, "--runtime", "uring", shards=24).refuses_to_start()
    assert status == 78 and reason in said, said


def with_cgroup_limit(limit):
    """Covers the cgroup file systems, in the node's own mount namespace, with plain files."""
    found = subprocess.run(["findmnt", "-nlo", "TARGET", "-t", "cgroup,cgroup2"], capture_output=True, text=True)
    assert found.stdout, "this machine has no cgroup file system"
    script = "".join(
        f"mount -t tmpfs none {point} && echo {limit} | tee {point}/memory.max >{point}/memory.limit_in_bytes && "
        for point in found.stdout.split()
    )
    return ["sh", "-c", script + 'exec "$@"', "sh"]


@pytest.mark.parametrize(("maxmemory", "warns"), [("0", True), ("500mb", True), ("300mb", False)])
def test_the_memory_limit_of_the_cgroup_is_reported_and_compared_with_maxmemory(start, maxmemory, warns):
    node = start(with_cgroup_limit(512 * MIB), "--maxmemory", maxmemory).start()
    assert info(node, "total_system_memory") == str(512 * MIB)
    assert ("cgroup limits this process to 512 MiB" in node.log_tail()) == warns, node.log_tail()


def test_an_abstract_notify_socket_is_told_that_the_node_is_ready(start):
    name = f"carousel-test-{uuid.uuid4()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        manager.settimeout(harness.START_SECONDS)
        node = start(["env", f"NOTIFY_SOCKET=@{name}"])
        node.spawn()
        while "READY=1" not in manager.recv(1024).decode().splitlines():
            pass
        assert node.answers()
