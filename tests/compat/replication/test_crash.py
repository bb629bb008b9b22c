"""A crash or an orderly stop of all nodes: no acknowledged write is lost, and every slot comes back without an operator."""

import harness
from load import Load


def test_all_nodes_crash_with_nobody_writing(cluster):
    with Load(cluster.nodes) as load:
        pass
    # Nothing failed, so nothing is unknown: every key must hold exactly what was written last.
    assert load.errors() == []
    assert all(writer.known == writer.tried for writer in load.writers)
    for _ in range(2):
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.start()
        cluster.settled()
        assert load.violations(cluster.nodes) == []


def test_an_orderly_restart_of_all(cluster):
    with Load(cluster.nodes) as load:
        pass
    for node in cluster.nodes:
        node.stop()
    for node in cluster.nodes:
        node.start()
    cluster.settled()
    assert load.violations(cluster.nodes) == []
    status = cluster.status()
    assert all(node["incarnation"] >= 2 for node in status["nodes"]), status
    assert sum(node["primaries"] for node in status["nodes"]) == 16_384
