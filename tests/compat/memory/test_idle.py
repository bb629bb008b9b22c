"""Connections that do nothing cost little. Only a release build tells: most of it is the size of a future."""

import contextlib
import resource
from pathlib import Path

import harness

CONNECTIONS = 10_000
BYTES_MAX = 10 << 10


def test_an_idle_connection_costs_at_most_ten_kibibytes():
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with harness.Workspace() as path, contextlib.ExitStack() as stack:
        node = harness.carousel(path, appendonly=False)
        node.argv += ["--maxclients", str(CONNECTIONS + 10)]
        stack.callback(node.start().kill)
        empty = resident_bytes(node)
        for _ in range(CONNECTIONS):
            assert stack.enter_context(harness.Raw(node.port)).call("PING") == b"+PONG\r\n"
        each = (resident_bytes(node) - empty) // CONNECTIONS
    print(f"{each} bytes for each of {CONNECTIONS} connections")
    assert each <= BYTES_MAX


def resident_bytes(node):
    return int(Path(f"/proc/{node.child.pid}/statm").read_text().split()[1]) * resource.getpagesize()
