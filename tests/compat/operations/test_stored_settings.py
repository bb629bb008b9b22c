"""The settings that a cluster has stored are in force before a member loads its data."""

import pytest

import harness
from harness import eventually
from ports import Client, ask, info

LONG = "x" * 100
#: By setting: a value that keeps the key packed, and the request that makes the key.
SHAPES = {
    "hash-max-listpack-value": (1024, ["HSET", "hash", "field", LONG]),
    "set-max-listpack-value": (1024, ["SADD", "set", LONG]),
    "zset-max-listpack-value": (1024, ["ZADD", "zset", 1, LONG]),
    "set-max-intset-entries": (1024, ["SADD", "numbers", *range(600)]),
}
ENCODINGS = ["listpack", "listpack", "listpack", "intset"]


def encodings_at(node):
    """As the node's own copy has them."""
    with Client(node.port) as client:
        assert client.pipeline(["READONLY"], ["CLIENT", "QUORUM", "R", 1]) == ["OK", "OK"]
        return [client.call("OBJECT", "ENCODING", request[1]) for _, request in SHAPES.values()]


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_a_member_loads_its_data_in_the_shape_that_it_had(has_checkpoint):
    with harness.Cluster(shards=3) as cluster:
        first, _, last = cluster.create(3, "--standalone").nodes
        for name, (value, _) in SHAPES.items():
            cluster.admin("config", "set", name, str(value))

        def write_in_shape():
            """A replica's shard may get a record before it gets the setting."""
            with Client(first.port) as client:
                for _, request in SHAPES.values():
                    assert client.pipeline(["DEL", request[1]], request)[1] > 0
                assert client.call("WAIT", 2, 0) == 2
            return all(encodings_at(node) == ENCODINGS for node in cluster.nodes)

        eventually("all copies have the keys packed", write_in_shape)
        if has_checkpoint:
            assert ask(last.port, "SAVE") == "OK"
        bytes_before = int(info(last, "memory")["used_memory_dataset"])
        last.stop()
        last.start()
        cluster.settled()
        assert encodings_at(last) == ENCODINGS
        assert int(info(last, "memory")["used_memory_dataset"]) <= bytes_before
