"""A relayed request keeps its client's tracking options and rights."""

import itertools
from contextlib import ExitStack

import pytest

import harness
from ports import Client, Error, multi

NUMBERS = itertools.count()


def new_tag():
    """A late invalidation from an earlier test cannot name it."""
    return f"{{{next(NUMBERS)}}}"


@pytest.fixture(scope="module")
def nodes():
    with harness.Cluster().create(3, "--standalone") as cluster:
        cluster.admin("database", "shard", 1)
        yield cluster.nodes


@pytest.fixture(params=[0, 1], ids=["unsharded", "sharded"])
def connect(request, nodes):
    with ExitStack() as stack:
        yield lambda index: stack.enter_context(Client(nodes[index % 3].port, request.param))


def set_by_script(key):
    return ["EVAL", "return redis.pcall('SET', ARGV[1], 1)", 0, key]


@pytest.mark.parametrize("broadcasts", [False, True], ids=["by key", "broadcast"])
@pytest.mark.parametrize("index", range(3))
def test_noloop_hides_only_a_clients_own_writes(connect, index, broadcasts):
    client, other, tag = connect(index), connect(index + 1), new_tag()
    own, foreign = f"{tag}own", f"{tag}foreign"
    mode = ["BCAST", "PREFIX", tag] if broadcasts else []
    client.pipeline(["HELLO", 3], ["CLIENT", "TRACKING", "ON", "NOLOOP", *mode], ["MGET", own, foreign])
    script = ["EVAL", "return redis.call('INCR', KEYS[1])", 1, own]
    assert client.pipeline(["SET", own, 1], script, *multi(["INCR", own])) == ["OK", 2, "OK", "QUEUED", [3]]
    for key in (foreign, own):
        other.call("SET", key, 0)
        assert client.reply() == ["invalidate", [key]]


@pytest.mark.parametrize("index", range(3))
def test_noloop_hides_writes_on_several_slots(connect, index):
    client, other, prefix = connect(index), connect(index + 1), f"wide{next(NUMBERS)}:"
    own, foreign = [f"{prefix}{number}" for number in range(6)], f"{prefix}foreign"
    client.pipeline(["HELLO", 3], ["CLIENT", "TRACKING", "ON", "NOLOOP", "BCAST", "PREFIX", prefix])
    script = ["EVAL", "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return 0", len(own), *own]
    writes = [["MSET", *(word for key in own for word in (key, 1))], script, ["MOVE", own[0], 2]]
    assert client.pipeline(*writes) == ["OK", 0, 1]
    # Each shard reports its keys in order, so an invalidation of an own write would come first, or be a second one.
    other.call("MSET", foreign, 0, *(word for key in own for word in (key, 0)))
    invalidated = []
    while len(invalidated) <= len(own):
        invalidated += client.reply()[1]
    assert sorted(invalidated) == [*own, foreign]


@pytest.mark.parametrize("index", range(3))
def test_a_blocked_client_that_loses_its_rights_takes_no_element(connect, index):
    worker, operator, queue = connect(index), connect(index + 1), new_tag()
    assert operator.call("ACL", "SETUSER", "worker", "reset", "on", ">pw", "~*", "+@all") == "OK"
    number = worker.pipeline(["AUTH", "worker", "pw"], ["CLIENT", "ID"])[1]
    worker.send(["BLPOP", queue, 0])
    harness.eventually("the block", lambda: " flags=b " in operator.call("CLIENT", "LIST", "ID", number))
    assert operator.pipeline(["ACL", "SETUSER", "worker", "resetkeys"], ["RPUSH", queue, "job"]) == ["OK", 1]
    assert worker.reply().text.startswith("NOPERM")
    assert operator.call("LPOP", queue) == "job"


@pytest.mark.parametrize("index", range(3))
def test_redirect_reaches_a_connection_of_another_node(connect, index):
    reader, listener, writer = (connect(index + offset) for offset in range(3))
    number = listener.pipeline(["CLIENT", "ID"], ["SUBSCRIBE", "__redis__:invalidate"])[0]
    reader.call("HELLO", 3)
    assert "does not exist" in reader.call("CLIENT", "TRACKING", "ON", "REDIRECT", number + 10**6).text
    assert reader.pipeline(["CLIENT", "TRACKING", "ON", "REDIRECT", number], ["CLIENT", "GETREDIR"]) == ["OK", number]
    for key in (new_tag() for _ in range(3)):
        reader.call("GET", key)
        writer.call("SET", key, 1)
        assert listener.reply() == ["message", "__redis__:invalidate", [key]]
    listener.close()
    assert reader.reply() == ["tracking-redir-broken", number]


@pytest.mark.parametrize("login", [["AUTH"], ["HELLO", 2, "SETNAME", "auth", "AUTH"]], ids=["AUTH", "HELLO"])
def test_a_login_in_a_transaction_applies_to_the_commands_after_it(connect, login):
    client = connect(0)
    assert client.call("ACL", "SETUSER", "shop", "on", ">pw", "~shop:*", "+@all") == "OK"
    good, bad, write = [*login, "shop", "pw"], [*login, "shop", "wrong"], ["SET", "other", 0]

    assert client.pipeline(*multi(bad, write))[-1][1] == "OK"
    assert client.pipeline(["WATCH", "other"], write, *multi(good, write))[-1] is None
    assert client.pipeline(*multi(set_by_script("a"), good, set_by_script("a")))[-1].text.startswith("EXECABORT")
    assert client.pipeline(["ACL", "WHOAMI"], write) == ["default", "OK"]

    denied = [["INCR", "other"], set_by_script("other"), ["PUBLISH", "news", 1]]
    replies = client.pipeline(*multi(write, good, ["SET", "shop:1", 1], *denied))[-1]
    assert [isinstance(reply, Error) for reply in replies] == [False] * 3 + [True] * 3
    assert client.call(*write).text.startswith("NOPERM")
    assert connect(1).call("GET", "other") == "0"
