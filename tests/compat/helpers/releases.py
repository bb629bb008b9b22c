"""For the tests of upgrades: nodes of the last release, which is in CAROUSEL_BEFORE_DIR, and of this build."""

import json
import os
from pathlib import Path

import harness
from ports import ask

BEFORE = Path(os.environ["CAROUSEL_BEFORE_DIR"])
CURRENT = harness.BIN_DIR
SHARDS = 3


def start(node, build):
    node.argv[0] = str(build / "carousel-server")
    return node.start()


def old_admin(node, *words):
    return harness.run_tool([BEFORE / "cluster-admin", "--node", node.address, *words])


def old_cluster(directory, *arguments, **options):
    """Three nodes of the last release. `arguments` go to `cluster-admin create`, and `options` to each node."""
    cluster = harness.Cluster(directory, shards=SHARDS, lease_ms=harness.SHORT_LEASE_MS, **options)
    cluster.nodes = [start(cluster.new_node(), BEFORE) for _ in range(3)]
    old_admin(cluster.nodes[0], "create", *arguments, *(node.address for node in cluster.nodes))
    cluster.settled()
    return cluster


def upgrade_node(cluster, node):
    node.stop()
    start(node, CURRENT)
    cluster.settled(balanced=True, seconds=120)


def newest_protocol(node):
    return json.loads(ask(node.port, "CAROUSEL", "PROBE"))["peer_protocol_max"]


def upgrade_note(cluster, node):
    """What `status` says while the cluster uses an older protocol than this node's newest. Otherwise it is empty."""
    return "".join(note for note in cluster.status(node)["notes"] if "peer protocol" in note)


def await_newest_protocol(cluster):
    for node in cluster.nodes:
        harness.eventually(f"{node.name} uses its newest protocol", lambda node=node: not upgrade_note(cluster, node))


def assert_all_decoded(cluster):
    for node in cluster.nodes:
        assert "does not decode" not in node.log_path.read_text()
