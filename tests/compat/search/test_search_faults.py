"""Search stays right through changes, restarts, failovers and moves."""

import os
import time

import numpy as np
import pytest
import redis

import harness
import moments
from harness import eventually
from search_model import Model

pytestmark = pytest.mark.usefixtures("stop_servers")
ROUNDS = int(os.environ.get("SEARCH_ROUNDS", "25"))


def both_ports(nodes):
    return [
        redis.Redis(harness.HOST, port, protocol=2, retry=None)
        for node in nodes
        for port in (node.port, node.proxy_port)
    ]


def test_a_lone_node_agrees_with_brute_force(tmp_path):
    node, model = moments.lone(tmp_path, shards=3), Model(harness.SEED)
    clients = both_ports([node])
    model.change(clients[0], 300)
    model.create(clients[0])
    for _ in range(ROUNDS):
        model.check(clients, 2)
        model.change(model.choice(clients), 20)
    model.expire(clients[0], 50)
    time.sleep(0.06)
    model.check(clients, ROUNDS)
    node.kill()
    model.check(both_ports([node.start()]), ROUNDS)


def test_a_cluster_agrees_with_brute_force_through_a_failover_and_a_rebalance(tmp_path):
    cluster, model = (
        harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3),
        Model(harness.SEED + 1),
    )
    first, second, third = cluster.nodes
    writer, clients = moments.proxy(first), both_ports([first, third])
    model.create(writer)
    model.change(writer, 400)

    def change_and_check():
        """The first query comes right after the writes, on any node."""
        model.change(writer, 3)
        model.check(clients, 1)

    for _ in range(ROUNDS):
        change_and_check()
    model.expire(writer, 50)
    time.sleep(0.06)
    second.kill()
    model.check(clients, ROUNDS)
    model.change(writer, 100)
    second.start()
    # A rebalance is refused while the node gets its slots back.
    cluster.settled(balanced=True)
    clients += both_ports([second, cluster.add()])
    with moments.Program(tmp_path, first, "rebalance", "--wait", "--max-bandwidth", "20kb") as rebalance:
        during = 0
        while rebalance.child.poll() is None:
            change_and_check()
            during += 1
        assert rebalance.child.returncode == 0 and during > 3
    model.check(clients, ROUNDS)
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        node.start()
    cluster.settled()
    model.check(both_ports(cluster.nodes), ROUNDS)


def test_a_query_fails_while_a_slot_has_no_primary(tmp_path):
    cluster = harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3)
    client = moments.proxy(cluster.nodes[0])
    client.config_set("write-timeout", 500)
    client.execute_command("FT.CREATE", "i", "SCHEMA", "t", "TAG")
    for node in cluster.nodes[1:]:
        node.kill()
    with pytest.raises(redis.ResponseError, match=r"is not served|lease has expired"):
        client.execute_command("FT.SEARCH", "i", "*")


@pytest.mark.parametrize(
    ("count", "dimensions"), [(9000, 24), pytest.param(100_000, 384, marks=[pytest.mark.long, pytest.mark.alone])]
)
def test_recall_after_replacements_with_a_filter_and_after_a_failover(tmp_path, count, dimensions):
    cluster, generator = (
        harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3),
        np.random.default_rng(harness.SEED),
    )
    client, centres = moments.proxy(cluster.nodes[0]), generator.normal(size=(100, dimensions))

    def draw(size):
        vectors = centres[generator.integers(100, size=size)] + generator.normal(size=(size, dimensions))
        return (vectors / np.linalg.norm(vectors, axis=1, keepdims=True)).astype(np.float32)

    def write(numbers):
        vectors[numbers] = draw(len(numbers))
        for some in np.array_split(numbers, count // 500):
            pipeline = client.pipeline(transaction=False)
            for number in some:
                pipeline.hset(str(number), mapping={"v": vectors[number].tobytes(), "group": int(number % 100)})
            pipeline.execute()

        def is_built():
            info = client.ft("i").info()
            return (info["indexing"], info["vectors_not_in_graph"]) == (0, 0) or time.sleep(0.3)

        eventually("the graphs are built", is_built, seconds=1200)

    def recall(what, query="*", step=1):
        found = 0
        for vector in draw(100):
            truth = np.argsort(-(vectors[::step] @ vector))[:10] * step
            reply = client.execute_command(
                "FT.SEARCH", "i", f"{query}=>[KNN 10 @v $v]", "NOCONTENT", "PARAMS", 2, "v", vector.tobytes()
            )
            found += len(set(map(int, reply[1:])) & set(truth))
        print(f"recall {what}: {found / 1000}")
        return found / 1000

    vectors = np.zeros((count, dimensions), np.float32)
    schema = f"group TAG v VECTOR HNSW 6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC COSINE"
    client.execute_command("FT.CREATE", "i", "SCHEMA", *schema.split())
    write(np.arange(count))
    assert recall("at first") >= 0.95
    write(generator.permutation(count)[: count // 2])
    assert recall("after half were replaced") > 0.9
    assert recall("with a filter that passes 1 %", "@group:{0}", 100) > 0.9
    cluster.nodes[1].kill()
    assert recall("after a failover") > 0.9
