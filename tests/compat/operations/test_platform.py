"""What containers and service managers impose: locked memory, the cgroup's memory, and NOTIFY_SOCKET."""

import ctypes
import errno
import os
import re
import socket
import subprocess
import uuid
from pathlib import Path

import pytest

import harness

MIB = 1 << 20
IO_URING_SETUP = 425


def has_uring() -> bool:
    """A kernel that allows the call objects to its null pointer."""
    ctypes.CDLL(None, use_errno=True).syscall(IO_URING_SETUP, 1, None)
    return ctypes.get_errno() == errno.EFAULT


def require(is_available: bool, feature: str) -> None:
    if not is_available:
        assert os.environ.get("CAROUSEL_REQUIRE_ALL") != "1", f"CAROUSEL_REQUIRE_ALL=1 requires {feature}"
        pytest.skip(f"needs {feature}")


def info(node, field):
    return re.search(rf"(?m)^{field}:(.*)\r$", harness.call(node.port, "INFO", "everything").decode())[1]


@pytest.fixture
def start(tmp_path, stop_servers):
    """Prepares a node that starts through a wrapper program."""

    def prepare(wrapper, *settings, shards=1):
        node = harness.carousel(tmp_path, shards=shards, appendonly=False)
        node.argv = [*wrapper, *node.argv, *settings]
        return node

    return prepare


@pytest.fixture
def few_rings(tmp_path):
    """A wrapper under which the ninth ring is refused. Not every kernel charges rings to `ulimit -l`."""
    source, library = Path(__file__).with_name("few_rings.c"), tmp_path / "few_rings.so"
    harness.run_tool(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"])
    return ["env", f"LD_PRELOAD={library}"]


def test_all_shards_use_epoll_if_one_gets_no_ring(start, few_rings):
    uring = has_uring()
    node = start(few_rings, shards=2).start()
    assert info(node, "carousel_runtime") == ("uring" if uring else "epoll"), "the probe and two shards get a ring"

    node = start(few_rings, shards=12).start()
    with harness.Raw(node.port) as raw:
        assert all(raw.call("SET", n, n) == b"+OK\r\n" for n in range(100))
    assert info(node, "carousel_runtime") == "epoll"
    reason = "io_uring is unavailable: " + ("not enough memory for a ring per shard" if uring else "")
    assert f"using epoll ({reason}" in node.log_tail()

    status, said = start(few_rings, "--runtime", "uring", shards=12).refuses_to_start()
    assert status == 78 and reason in said, said
    # Without io_uring, only the fallback has been tested.
    require(uring, "io_uring")


def with_cgroup_limit(limit):
    """Covers the cgroup file systems, in the node's own mount namespace, with plain files."""
    found = subprocess.run(["findmnt", "-nlo", "TARGET", "-t", "cgroup,cgroup2"], capture_output=True, text=True)
    require(bool(found.stdout), "a cgroup file system")
    unshare = ["unshare", "--map-root-user", "--mount"]
    require(subprocess.run([*unshare, "true"]).returncode == 0, "user namespaces")
    script = "".join(
        f"mount -t tmpfs none {point} && echo {limit} | tee {point}/memory.max >{point}/memory.limit_in_bytes && "
        for point in found.stdout.split()
    )
    return [*unshare, "sh", "-c", script + 'exec "$@"', "sh"]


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
