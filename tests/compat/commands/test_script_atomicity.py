"""A script is atomic: across shards, beside other transactions, through a crash, and through a failover."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import harness
from harness import Raw, eventually

ACCOUNTS = [f"account:{n}" for n in range(24)]
TRANSFER = """
for i = 1, #ARGV, 2 do
    redis.call('DECRBY', 'account:' .. ARGV[i], 7)
    redis.call('INCRBY', 'account:' .. ARGV[i + 1], 7)
end
"""
# Writes, runs for ARGV[1] milliseconds, and writes again.
SLOW = """
local function ms() local t = redis.call('TIME') return t[1] * 1000 + t[2] / 1000 end
redis.call('RPUSH', KEYS[1], 'first')
local deadline = ms() + ARGV[1]
while ms() < deadline do end
return redis.call('RPUSH', KEYS[1], 'second')
"""


def client(node):
    return redis.Redis(harness.HOST, node.port, socket_timeout=60, retry=None, decode_responses=True)


def lone(workspace, appendonly=True):
    return harness.carousel(workspace, shards=3, appendonly=appendonly).start()


def total(values):
    return sum(int(value or 0) for value in values)


def one_step(r, dice):
    """A transfer in one of several ways, or a check that no half of one is visible."""
    numbers = [dice.randrange(len(ACCOUNTS)) for _ in range(4)]
    kind = dice.randrange(7)
    if kind < 2:
        r.eval(TRANSFER, kind, *ACCOUNTS[numbers[0] :][:kind], *numbers)
    elif kind == 2:
        r.pipeline().decr(ACCOUNTS[numbers[0]]).eval(TRANSFER, 0, *numbers).incr(ACCOUNTS[numbers[3]]).execute()
    elif kind == 3:
        r.pipeline().decr(ACCOUNTS[numbers[0]]).incr(ACCOUNTS[numbers[1]]).execute()
    elif kind == 4:
        assert total(r.mget(ACCOUNTS)) == 0
    elif kind == 5:
        read = "local sum = 0 for i = 0, 23 do sum = sum + (redis.call('GET', 'account:' .. i) or 0) end return sum"
        assert r.eval_ro(read, 0) == 0
    else:
        r.mset({f"other:{n}": n for n in numbers})


@pytest.mark.parametrize("appendonly", [True, False], ids=["log", "checkpoints"])
def test_transfers_on_undeclared_keys_are_never_seen_or_recovered_in_half(workspace, appendonly):
    with lone(workspace, appendonly) as node:
        for first_seed in range(0, 18, 6):
            steps, killed = [0] * 6, threading.Event()

            def work(n, steps=steps, killed=killed, first_seed=first_seed):
                r, dice = client(node), random.Random(first_seed + n)
                try:
                    for steps[n] in range(100_000):
                        one_step(r, dice)
                except redis.ConnectionError:
                    assert killed.is_set()

            with ThreadPoolExecutor(len(steps)) as pool:
                workers = [pool.submit(work, n) for n in range(len(steps))]
                try:
                    for least in (60, 120):
                        eventually(
                            "every client makes progress",
                            lambda s=steps, n=least, all=workers: min(s) >= n or any(w.done() for w in all),
                        )
                        if least == 60:
                            client(node).save()
                finally:
                    killed.set()
                    node.kill()
                for worker in workers:
                    worker.result()
            values = client(node.start()).mget(ACCOUNTS)
            assert any(values) and total(values) == 0


def test_a_blocked_move_gets_what_a_script_pushes_before_anybody_else(workspace):
    with lone(workspace) as node, Raw(node.port) as waiter:
        r = client(node)
        for n in range(8):
            waiter.socket.sendall(harness.encode(["BLMOVE", f"from:{n}", f"to:{n}", "LEFT", "LEFT", 0]))
            eventually("the client is blocked", lambda: r.info("clients")["blocked_clients"] == 1)
            pipeline = r.pipeline(transaction=False)
            pipeline.eval("return redis.call('RPUSH', ARGV[1], 'x')", 0, f"from:{n}").lrange(f"to:{n}", 0, -1)
            assert pipeline.execute() == [1, ["x"]]
            assert waiter.reply() == b"$1\r\nx\r\n"


def start_endless_write(node, raw, key):
    client(node).config_set("busy-reply-threshold", 100)
    with Raw(node.port) as other:
        raw.socket.sendall(harness.encode(["EVAL", SLOW, 1, key, 600_000]))
        eventually("the node is busy", lambda: other.call("PING").startswith(b"-BUSY"))
        assert other.call("SCRIPT", "KILL").startswith(b"-UNKILLABLE")


def shut_down_without_saving(node):
    with Raw(node.port) as raw, pytest.raises(ConnectionError):
        raw.call("SHUTDOWN", "NOSAVE")
    node.child.wait(60)
    node.kill()


def test_a_shutdown_in_the_middle_of_a_script_leaves_nothing_of_it(workspace):
    with lone(workspace) as node, Raw(node.port) as raw:
        client(node).set("before", 1)
        start_endless_write(node, raw, "list")
        shut_down_without_saving(node)
        assert client(node.start()).keys() == ["before"]


def test_a_script_in_a_cluster_uses_one_slot_and_fails_over_whole_or_not_at_all(cluster):
    node, survivor = cluster.nodes[:2]
    r = client(node)
    with Raw(node.port) as raw:
        tags = [f"{{{n}}}" for n in range(60) if not raw.call("GET", f"{{{n}}}").startswith(b"-")][:8]
    for tag in tags:
        assert r.eval("return redis.call('INCR', KEYS[1] .. ':undeclared')", 1, tag) == 1
        assert r.eval("return redis.call('INCR', ARGV[1])", 0, f"{tag}:undeclared") == 2
        assert r.pipeline().incr(tag).eval("return redis.call('INCR', ARGV[1])", 0, tag).get(tag).execute() == [
            1,
            2,
            "2",
        ]
    with pytest.raises(redis.ResponseError, match="same slot"):
        r.eval("return redis.call('GET', ARGV[1])", 1, tags[0], tags[1])

    # Longer than a failover takes, but below the threshold.
    slots, began = r.cluster("SLOTS"), time.monotonic()
    assert r.eval(SLOW, 1, f"{tags[0]}slow", 3500) == 2
    assert time.monotonic() - began >= 3.5 and r.cluster("SLOTS") == slots

    r.config_set("busy-reply-threshold", 20)
    assert r.eval(SLOW, 1, f"{tags[0]}busy", 100) == 2
    with Raw(node.port) as raw:
        start_endless_write(node, raw, f"{tags[0]}endless")
        shut_down_without_saving(node)
    eventually(
        "the slots have failed over", lambda: harness.is_whole(survivor) and node.port not in primaries(survivor)
    )
    everywhere = redis.RedisCluster(harness.HOST, survivor.port, decode_responses=True)
    lists = [everywhere.lrange(tags[0] + name, 0, -1) for name in ("slow", "busy", "endless")]
    assert lists == [["first", "second"], ["first", "second"], []]


def primaries(node):
    return {run[2][1] for run in client(node).cluster("SLOTS")}
