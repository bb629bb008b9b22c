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
