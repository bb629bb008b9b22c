"""Fixtures: a lone node, a Redis beside it, and a cluster of three."""

import shutil

import harness
import pytest

pytest_plugins = ["budget", "isolation"]


@pytest.fixture(scope="module")
def workspace():
    with harness.Workspace() as path:
        yield path


@pytest.fixture(scope="module", params=[1, 3], ids=["one shard", "three shards"])
def node(request, workspace):
    """A node that has not joined a cluster: a plain server for any client."""
    with harness.carousel(workspace, shards=request.param).start() as node:
        yield node


@pytest.fixture(scope="module")
def lone(workspace):
    """A node with two shards that all tests of a file share."""
    return harness.carousel(workspace, shards=2).start()


@pytest.fixture(scope="module")
def redis_server(workspace):
    return harness.reference(workspace).start()


@pytest.fixture(scope="module")
def redis_8(workspace):
    return harness.reference(workspace, harness.REDIS_8).start()


@pytest.fixture(scope="module")
def valkey(workspace):
    return harness.reference(workspace, harness.VALKEY).start()


@pytest.fixture
def pair(node, redis_server):
    """A connection to each, both without keys."""
    with harness.Raw(node.port) as ours, harness.Raw(redis_server.port) as theirs:
        for raw in (ours, theirs):
            assert raw.call("FLUSHALL") == b"+OK\r\n"
        yield ours, theirs


def three_nodes(**options):
    with harness.Cluster(**options).create(3) as cluster:
        yield cluster


@pytest.fixture
def cluster():
    """Three nodes for one test, which may do to them what it likes."""
    yield from three_nodes(lease_ms=harness.SHORT_LEASE_MS)


@pytest.fixture
def steady_cluster():
    """Three nodes for one test that expects no failover."""
    yield from three_nodes()


@pytest.fixture(scope="module")
def trio():
    """Three nodes that all tests of a file share."""
    yield from three_nodes()


@pytest.fixture(scope="module")
def proxy_trio():
    """As `trio`, with a proxy port on each node."""
    yield from three_nodes(proxy=True)


@pytest.fixture
def stop_servers(tmp_path):
    """Kills the servers that a test has started in its temporary directory."""
    yield
    harness.kill_all(tmp_path)


@pytest.fixture
def remove_nodes(tmp_path):
    """Kills the test's nodes and removes their large data directories. Their log output stays."""
    yield
    harness.kill_all(tmp_path)
    for directory in tmp_path.glob("node-*/"):
        shutil.rmtree(directory)
