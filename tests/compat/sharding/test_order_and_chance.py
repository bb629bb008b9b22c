"""Where keys are spread: the order around the other keys, and scripts that draw their keys."""

import pytest

import harness
from deployment import primary_of
from peer_relay import PROXY, held, links, relayed
from ports import Client, primary_port

PARTLY_SHARDED = 1
DRAWS = {
    "member": "redis.call('SPOP', KEYS[1])",
    "number": "math.random(1000000)",
    "time": "table.concat(redis.call('TIME'), '.')",
}


@pytest.fixture(scope="module")
def cluster():
    with relayed(settings=["--write-timeout", "30000", "--local-reads", "no"]) as cluster:
        cluster.admin("database", "shard", PARTLY_SHARDED, "--only", "page")
        yield cluster


@pytest.mark.parametrize("first", ["home", "spread"])
def test_a_request_in_the_home_and_a_spread_one_keep_their_order(cluster, first):
    home = primary_of(cluster, PARTLY_SHARDED)
    near, far = (node for node in cluster.nodes if node is not home)
    page = next(key for number in range(999) if primary_port(far, key := f"page:{number}") == far.port)
    (earlier, its_node), (later, _) = [("version", home), (page, far)][:: 1 if first == "home" else -1]
    with Client(near.proxy_port, PARTLY_SHARDED) as writer, Client(far.proxy_port, PARTLY_SHARDED) as reader:
        assert writer.pipeline(["SET", earlier, "old"], ["SET", later, "old"]) == ["OK", "OK"]
        with held(link.requests for link in links(PROXY, near, its_node)) as flows:
            writer.send(["SET", earlier, "new"], ["SET", later, "new"])
            harness.eventually("the first is on its way", lambda: any(b"new" in flow.waiting for flow in flows))
            assert [reader.call("GET", later) for _ in range(50)] == ["old"] * 50
        assert writer.replies(2) == ["OK", "OK"]


def test_the_tool_says_that_spread_keys_have_no_order(cluster):
    done = harness.try_admin(cluster.nodes[0], "database", "shard", PARTLY_SHARDED, "--dry-run")
    assert "write with MULTI and read with MGET" in done.stdout


@pytest.mark.parametrize("draw", DRAWS)
def test_a_script_may_build_a_key_from_what_it_draws(cluster, draw):
    script = f"local id = {DRAWS[draw]} redis.call('INCR', '{draw}:' .. id) return tostring(id)"
    with Client(cluster.nodes[0].proxy_port) as client:
        client.call("SADD", "pending", *range(5000))
        ids = [client.call("EVAL", script, 1, "pending") for _ in range(3)]
        assert len(set(ids)) == 3
        assert [client.call("GET", f"{draw}:{id}") for id in ids] == ["1"] * 3
