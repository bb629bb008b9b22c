"""Scripts and functions on real nodes: the cache, bad scripts, and where libraries are stored."""

import hashlib

import pytest

import harness
from harness import Raw, eventually

OK = b"+OK\r\n"


def library(name, function, result, padding=0):
    code = f"redis.register_function('{function}', function() return {result} end)"
    return f"#!lua name={name}\n{code}\n--{'x' * padding}"


def bulk(text):
    return b"$%d\r\n%s\r\n" % (len(text), text.encode())


def body(reply):
    return reply[reply.index(b"\n") + 1 : -2]


def call(node, *args):
    return harness.call(node.port, *args)


@pytest.fixture
def start():
    """Starts lone nodes, and stops them after the test."""
    with harness.Workspace() as path:
        yield lambda: harness.carousel(path, shards=2).start()


def test_a_loaded_script_runs_on_every_shard_until_the_cache_is_flushed(node):
    source = "return redis.call('incrby', KEYS[1], ARGV[1])"
    sha = hashlib.sha1(source.encode()).hexdigest()
    keys = [f"counter:{number}" for number in range(12)]
    with Raw(node.port) as raw:
        assert raw.call("SCRIPT", "LOAD", source) == bulk(sha)
        assert raw.call("SCRIPT", "EXISTS", sha.upper(), "0" * 40, "x") == b"*3\r\n:1\r\n:0\r\n:0\r\n"
        assert [raw.call("EVALSHA", sha, 1, key, 5) for key in keys] == [b":5\r\n"] * len(keys)
        assert b"number_of_cached_scripts:1\r\n" in raw.call("INFO", "memory")
        assert call(node, "SCRIPT", "FLUSH") == OK
        assert all(raw.call("EVALSHA", sha, 1, key, 5).startswith(b"-NOSCRIPT") for key in keys)


@pytest.mark.parametrize(
    "source, error",
    [
        ("local function f() return 1 + f() end return f()", b"stack overflow"),
        ("local function f() ('a'):gsub('a', f) end f()", b"stack overflow"),
        ("return ('a'):rep(3e5):find(('a?'):rep(3e5))", b"pattern too complex"),
        ("return ('x'):rep(2^31)", b"not enough memory"),
        ("local t = {} t[1] = t return t", b"cyclic"),
        ("local t = {} t.t = t return cjson.encode(t)", b"excessive nesting"),
        ("return {err = 'ERR a\\r\\n+OK'}", b"ERR a  +OK"),
    ],
)
def test_a_bad_script_gets_one_error_and_the_node_goes_on(node, source, error):
    with Raw(node.port) as raw:
        reply = raw.call("EVAL", source, 0)
        assert reply.startswith(b"-") and error in reply
        assert raw.call("EVAL", "return 7", 0) == b":7\r\n"


@pytest.mark.parametrize("kind", ["SCRIPT", "FUNCTION"])
def test_an_endless_loop_makes_the_node_busy_until_it_is_killed(start, kind):
    node = start()
    loop = "while true do pcall(function() while true do end end) end"
    assert call(node, "CONFIG", "SET", "busy-reply-threshold", 50) == OK
    assert call(node, "FUNCTION", "LOAD", library("lib", "spin", f"(function() {loop} end)()")) == bulk("lib")
    with Raw(node.port) as runner, Raw(node.port) as other:
        runner.socket.sendall(harness.encode(["EVAL", loop, 1, "k"] if kind == "SCRIPT" else ["FCALL", "spin", 1, "k"]))
        if kind == "FUNCTION":
            eventually("FUNCTION STATS shows it", lambda: bulk("spin") in other.call("FUNCTION", "STATS"), 10)
        eventually("the node is busy", lambda: other.call("GET", "k").startswith(b"-BUSY"), 10)
        assert other.call(kind, "KILL") == OK
        assert runner.reply().startswith(b"-ERR Script killed by user")
        assert other.call("GET", "k") == b"$-1\r\n"
        assert other.call(kind, "KILL").startswith(b"-NOTBUSY")


def test_a_library_that_never_ends_is_refused_while_the_node_serves(node):
    with Raw(node.port) as loader:
        loader.socket.sendall(harness.encode(["FUNCTION", "LOAD", "#!lua name=slow\nwhile true do end"]))
        assert call(node, "SET", "served", 1) == OK
        assert b"FUNCTION LOAD timeout" in loader.reply()


def test_libraries_move_to_and_from_redis_as_dumps(start, redis_8):
    node = start()
    assert call(redis_8, "FUNCTION", "LOAD", library("theirs", "f", 1, padding=500)) == bulk("theirs")
    assert call(node, "FUNCTION", "RESTORE", body(call(redis_8, "FUNCTION", "DUMP"))) == OK
    listed = call(redis_8, "FUNCTION", "LIST", "WITHCODE")
    assert call(node, "FUNCTION", "LIST", "WITHCODE") == listed
    assert call(redis_8, "FUNCTION", "RESTORE", body(call(node, "FUNCTION", "DUMP")), "FLUSH") == OK
    assert call(redis_8, "FUNCTION", "LIST", "WITHCODE") == listed


def test_a_lone_node_keeps_its_libraries_through_a_crash_and_refuses_a_damaged_file(start):
    node = start()
    assert call(node, "FUNCTION", "LOAD", library("kept", "f", 1)) == bulk("kept")
    assert call(node, "FUNCTION", "LOAD", library("kept", "f", 1)) == b"-ERR Library 'kept' already exists\r\n"
    assert call(node, "FUNCTION", "LOAD", "REPLACE", library("kept", "f", 2)) == bulk("kept")
    assert call(node, "FUNCTION", "LOAD", library("gone", "g", 3)) == bulk("gone")
    assert call(node, "FUNCTION", "DELETE", "gone") == OK
    node.kill()
    node.start()
    assert call(node, "FCALL", "f", 0) == b":2\r\n"
    assert call(node, "FCALL", "g", 0) == b"-ERR Function not found\r\n"

    node.kill()
    file = node.directory / "functions"
    file.write_bytes(file.read_bytes().replace(b"return 2", b"return 3"))
    status, said = node.refuses_to_start()
    assert status != 0 and "cannot read the function libraries" in said


def test_a_cluster_stores_libraries_once_for_all_its_members(start):
    nodes = [start() for _ in range(3)]
    assert call(nodes[1], "FUNCTION", "LOAD", library("early", "early", 1)) == bulk("early")
    harness.admin(nodes[0], "create", *(node.address for node in nodes))
    assert [call(node, "FCALL", "early", 0) for node in nodes] == [b":1\r\n"] * 3
    assert not (nodes[1].directory / "functions").exists()

    # Cluster clients send each command to every primary.
    for node in nodes:
        assert call(node, "FUNCTION", "LOAD", library("large", "f", 2, padding=1_000_000)) == bulk("large")
        assert [call(each, "FCALL", "f", 0) for each in nodes] == [b":2\r\n"] * 3
    assert call(nodes[2], "FUNCTION", "LOAD", library("large", "f", 3)).startswith(b"-ERR Library 'large' already")
    assert b"at most" in call(nodes[2], "FUNCTION", "LOAD", library("larger", "g", 3, padding=1_500_000))
    assert [call(node, "FUNCTION", "DELETE", "early") for node in nodes] == [OK] * 3
    assert call(nodes[0], "FUNCTION", "DELETE", "early") == b"-ERR Library not found\r\n"

    newcomer = start()
    assert call(newcomer, "FUNCTION", "LOAD", library("clash", "f", 4)) == bulk("clash")
    assert call(newcomer, "FUNCTION", "LOAD", library("late", "late", 5)) == bulk("late")
    harness.admin(nodes[0], "add-node", newcomer.address)
    nodes.append(newcomer)
    assert b"name=clash" in (newcomer.directory / "functions-not-merged").read_bytes()

    def results(node):
        return [call(node, "FCALL", name, 0) for name in ("f", "late", "early")]

    expected = [b":2\r\n", b":5\r\n", b"-ERR Function not found\r\n"]
    assert [results(node) for node in nodes] == [expected] * 4
    for node in nodes:
        node.kill()
    for node in nodes:
        node.spawn()
    for node in nodes:
        eventually(f"{node.name} has the libraries again", lambda node=node: results(node) == expected)
