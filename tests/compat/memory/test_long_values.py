"""The request, the record, the log and the links share the memory of a long value."""

import re
from pathlib import Path

import pytest

import harness
from deployment import primary_of
from harness import eventually
from ports import Client

pytestmark = pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs /proc")
VALUE_MIB = 48


def peak_mib(node):
    return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.child.pid}/status").read_text())[1]) >> 10


@pytest.mark.parametrize("at", ["primary", "replica"])
def test_no_node_holds_a_value_four_times(at):
    value = "0123456789abcdef" * (VALUE_MIB << 16)
    with harness.Cluster(settings=["--write-timeout", "30000"]) as cluster:
        cluster.create(3, "--standalone")
        primary = primary_of(cluster)
        node = next(node for node in cluster.nodes if (node is primary) == (at == "primary"))
        with Client(node.port) as client:
            assert client.call("SET", "short", 1) == "OK"
            before = [peak_mib(node) for node in cluster.nodes]
            assert client.pipeline(["INCR", "short"], ["SET", "long", value], ["INCR", "short"]) == [2, "OK", 3]
            eventually("all copies have it", lambda: client.call("WAIT", 2, 1000) == 2)
            growth = [peak_mib(node) - earlier for node, earlier in zip(cluster.nodes, before, strict=True)]
            assert max(growth) < 3.7 * VALUE_MIB, growth
            assert client.call("GET", "long") == value
