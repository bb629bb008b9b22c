"""The audit log, and `log-format json`."""

import json

import pytest

import harness
from deployment import primary_of
from harness import eventually
from ports import Client, multi

pytestmark = pytest.mark.usefixtures("stop_servers")

LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 'hunter2' end)"


def audited(node):
    lines = [json.loads(line) for line in node.log_path.read_text().splitlines()]
    return [line for line in lines if line["message"] == "audit"]


def test_the_node_of_the_client_logs_who_changed_what_and_no_secret(tmp_path):
    cluster = harness.Cluster(tmp_path, shards=3, settings=["--log-format", "json", "--loglevel", "warning"])
    primary = primary_of(cluster.create(3, "--standalone"))
    node = next(node for node in cluster.nodes if node is not primary)
    earlier = len(audited(node))
    with Client(node.port) as client:
        client.call("ACL", "SETUSER", "ann\n", "on", ">hunter2")
        client.call("ACL", "SETUSER", "bob", "on", ">hunter2", "~*", "+@all", "-swapdb")
        client.call("AUTH", "bob", "hunter2")
        client.call("SET", "key", "hunter2")
        client.call("CONFIG", "GET", "timeout")
        client.call("CONFIG", "SET", "timeout", "hunter2")
        client.call("CONFIG", "SET", "timeout", 1234)
        client.call("CONFIG", "SET", "masterauth", "my", "hunter2", "phrase")
        client.call("CONFIG", "SET", "requirepass hunter2", "")
        client.call("CONFIG", "SET", "masterauth", "my", "save")
        client.call("ACL", "SETUSER", "cy on >hunter2")
        client.call("ACL", "SETUSER", ">hunter2", "no-such-rule")
        client.call("ACL", "DELUSER", *range(33))
        client.call("FUNCTION", "LOAD", LIBRARY)
        session = client.call("CO.OPEN", "lock", 10_000)
        client.call("CO.CLOSE", "lock", session, "AFTERTTL")
        client.call("SWAPDB", 0, 1)
        client.call("FLUSHDB")
        client.pipeline(*multi(["SET", "key", 1], ["FLUSHDB", "SYNC"]))
        client.call("EVAL", "return redis.call('FLUSHDB', 'ASYNC')", 0)
        client.call("CAROUSEL", "REBALANCE", "DRYRUN")
        client.call("CAROUSEL", "BANDWIDTH", 50_000_000)
    eventually("the last line", lambda: "BANDWIDTH" in audited(node)[-1]["command"])
    lines = audited(node)[earlier:]
    assert [(line["user"], line["command"], line["outcome"]) for line in lines[1:]] == [
        ("default", "ACL SETUSER bob", "OK"),
        ("bob", "CONFIG SET timeout", "ERR"),
        ("bob", "CONFIG SET timeout", "OK"),
        ("bob", "CONFIG SET masterauth", "ERR"),
        ("bob", "CONFIG SET", "ERR"),
        ("bob", "CONFIG SET", "ERR"),
        ("bob", "ACL SETUSER", "ERR"),
        ("bob", "ACL SETUSER", "ERR"),
        ("bob", f"ACL DELUSER {' '.join(map(str, range(30)))} (and 3 more)", "OK"),
        ("bob", "FUNCTION LOAD", "OK"),
        ("bob", f"CO.CLOSE lock {session} AFTERTTL", "OK"),
        ("bob", "SWAPDB 0 1", "NOPERM"),
        ("bob", "FLUSHDB", "OK"),
        ("bob", "FLUSHDB SYNC", "OK"),
        ("bob", "FLUSHDB ASYNC", "OK"),
        ("bob", "CAROUSEL BANDWIDTH 50000000", "OK"),
    ]
    assert lines[0]["command"] == "ACL SETUSER ann\\x0a"
    assert all(line["address"].startswith(harness.HOST) and line["timestamp"] for line in lines)
    assert not any("hunter2" in one.log_path.read_text() for one in cluster.nodes)
