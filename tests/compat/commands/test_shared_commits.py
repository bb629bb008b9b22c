"""Transactions over several slots that wait for the same key run together. Each client still gets its own result."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import harness
from deployment import call

CLIENTS, ROUNDS = 12, 40
SCRIPT = "redis.call('INCR', KEYS[1]) return {ARGV[1], redis.call('INCR', KEYS[2])}"


@pytest.fixture(scope="module")
def cluster():
    with harness.Cluster(proxy=True).create(3) as cluster:
        yield cluster


def test_each_gets_its_own_replies_and_a_refused_one_fails_alone(cluster):
    port = cluster.nodes[0].proxy_port
    with redis.Redis(harness.HOST, cluster.nodes[0].proxy_port) as client:
        session = client.execute_command("CO.OPEN", "lock", 60_000)
        assert client.execute_command("CO.LOCK", "lock", session, 1)

    def work(number):
        client, own, counts = redis.Redis(harness.HOST, port), f"own:{number}", []
        for count in range(1, ROUNDS + 1):
            if number == 0:
                with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                    client.pipeline().incr("hot").mset({"lock": 1, own: 1}).execute()
            elif number % 3 == 0:
                name, total = client.eval(SCRIPT, 2, own, "hot", own)
                assert name.decode() == own
                counts.append(total)
            else:
                mine, error, total = client.pipeline().incr(own).lpop(own).incr("hot").execute(raise_on_error=False)
                assert mine == count and "WRONGTYPE" in str(error)
                counts.append(total)
        return counts

    with ThreadPoolExecutor(CLIENTS) as threads:
        counts = [count for of_client in threads.map(work, range(CLIENTS)) for count in of_client]
    assert sorted(counts) == list(range(1, (CLIENTS - 1) * ROUNDS + 1))


def test_copied_bytes_are_counted_and_the_log_has_a_hint(cluster):
    node = cluster.nodes[1]
    call(node.proxy_port, "SET", "a", "x" * (8 << 20))
    # Each shard logs the hint after 64 MiB of its own.
    for _ in range(8 * harness.SHARDS):
        assert call(node.proxy_port, "EVAL", "return redis.call('EXISTS', KEYS[1], KEYS[2])", 2, "a", "b") == b":1\r\n"
    with redis.Redis(harness.HOST, node.proxy_port) as client:
        assert client.info("stats")["transaction_copied_bytes"] >> 20 == 64 * harness.SHARDS
    harness.eventually("the hint is logged", lambda: "use an unsharded database" in node.log_path.read_text())
