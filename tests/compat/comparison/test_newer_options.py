"""What clients use once a server reports Redis 7.4, and some options of Redis 8."""

import random

import pytest

import harness
from harness import Raw, eventually
from ports import Client, Error, ask, info, tags_at


@pytest.fixture(scope="module")
def node():
    with harness.Cluster(proxy=True).create(3) as cluster:
        yield cluster.nodes[0]


def test_bit_operations_agree_with_redis_8(node, redis_8):
    dice = random.Random(harness.SEED)
    with Raw(node.proxy_port) as ours, Raw(redis_8.port) as theirs:
        for _ in range(200):
            sources = [f"bits{dice.randrange(5)}" for _ in range(dice.randint(1, 4))]
            for request in (
                ["SET", f"bits{dice.randrange(4)}", dice.randbytes(dice.randrange(40))],
                ["BITOP", dice.choice(["DIFF", "diff1", "ANDOR", "ONE"]), "bits0", *sources],
                ["GET", "bits0"],
            ):
                assert ours.call(*request) == theirs.call(*request), request


def in_hours(reply):
    """Idle times are whole hours plus the time of the test."""
    if not isinstance(reply, list):
        return reply
    if len(reply) == 4 and isinstance(reply[2], int):
        return [*reply[:2], reply[2] // 3_600_000, reply[3]]
    return [in_hours(item) for item in reply]


def test_claiming_reads_agree_with_redis_8(node, redis_8):
    dice = random.Random(harness.SEED + 1)
    lines = [f"XGROUP CREATE {key} g 0 MKSTREAM" for key in ("jobs", "mail")]
    for number in range(1, 120):
        key, entry = dice.choice(["jobs", "mail"]), dice.randint(1, number)
        options = dice.choice(["COUNT 1", "COUNT 2", "NOACK", "", "CLAIM x", "CLAIM -1"])
        streams = dice.choice([f"{key} >", "jobs mail > >", "jobs mail > 0"])
        lines += [
            f"XADD {key} {number} f v",
            f"XCLAIM {key} g old 0 {entry} IDLE {3_600_000 * (number * 37 % 127)} JUSTID",
            f"XDEL {key} {dice.randint(1, 4 * number)}",
            f"XREADGROUP GROUP g new {options} CLAIM {dice.randrange(127) * 3_600_000 + 1_800_000} STREAMS {streams}",
            f"XPENDING {key} g - + 200",
        ]
    with Client(node.proxy_port) as ours, Client(redis_8.port) as theirs:
        for line in [*lines, "XREAD CLAIM 1 STREAMS jobs 0"]:
            assert in_hours(ours.call(*line.split())) == in_hours(theirs.call(*line.split())), line


@pytest.mark.parametrize("port", ["port", "proxy_port"])
def test_a_blocked_read_claims_an_entry_that_becomes_idle(node, port):
    for key in tags_at(node) if port == "port" else ["a", "b", "c"]:
        with Client(getattr(node, port)) as client:
            client.pipeline(["XADD", key, 1, "f", "v"], ["XGROUP", "CREATE", key, "g", 0])
            read = ["XREADGROUP", "GROUP", "g", "c", "CLAIM", 300, "BLOCK", 0, "STREAMS", key, ">"]
            first, [[_, [[entry, _, idle_ms, deliveries]]]] = client.pipeline(read, read)
            assert first == [[key, [["1-0", ["f", "v"], 0, 0]]]]
            assert (entry, deliveries) == ("1-0", 1) and idle_ms >= 300
            number = client.pipeline(["XACK", key, "g", 1], ["CLIENT", "ID"])[1]
            client.send(read)
            eventually("it is unblocked", lambda number=number: ask(node.port, "CLIENT", "UNBLOCK", number))
            assert client.reply() is None


def test_only_old_clients_are_killed_by_age(node):
    with Client(node.port) as old:
        kill = ["CLIENT", "KILL", "ID", old.call("CLIENT", "ID"), "MAXAGE"]
        assert ask(node.port, *kill, 0) == Error("ERR maxage should be greater than 0")
        assert ask(node.port, *kill, 1000) == 0
        eventually("it is a second old", lambda: ask(node.port, *kill, 1) == 1)


def test_the_reported_version_can_be_set_back(node):
    assert info(node, "server")["redis_version"] == ask(node.port, "HELLO")[3] == "7.4.0"
    assert "7.4.0 or 7.2.4" in ask(node.port, "CONFIG", "SET", "redis-version", "9").text
    assert ask(node.port, "CONFIG", "SET", "redis-version", "7.2.4") == "OK"
    assert info(node, "server")["redis_version"] == ask(node.port, "HELLO")[3] == "7.2.4"
    assert ask(node.port, "EVAL", "local t = os.clock() for i = 1, 1e6 do end return os.clock() > t", 0) == 1


def test_replication_commands_name_the_tool_to_use(node):
    for line, tool in (("REPLICAOF 127.0.0.1 1", "import"), ("SYNC", "export"), ("psync ? -1", "export")):
        assert f"cluster-admin {tool}" in ask(node.port, *line.split()).text


@pytest.mark.parametrize("quits", [True, False])
def test_a_tracking_client_hears_that_its_receiver_has_gone(node, quits):
    key = tags_at(node)[0] + "cached"
    for _ in range(30):
        with Client(node.port) as client, Client(node.port) as receiver, Client(node.port) as writer:
            number = receiver.pipeline(["CLIENT", "ID"], ["SUBSCRIBE", "__redis__:invalidate"])[0]
            client.pipeline(["HELLO", 3], ["CLIENT", "TRACKING", "ON", "REDIRECT", number], ["GET", key])
            if quits:
                receiver.send(["QUIT"])
            assert writer.call("SET", key, 1) == "OK"
            receiver.close()
            assert client.reply() == ["tracking-redir-broken", number]
