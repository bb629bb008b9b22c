"""cluster-admin standby."""

import random
import time

import pytest
import redis

import harness
import moments
from harness import admin, eventually
from moments import Load, Program, proxy, refusal, report

pytestmark = pytest.mark.usefixtures("stop_servers")
LIBRARY = "#!lua name=greetings\nredis.register_function('hello', function() return 'hello' end)"


def await_moment(standby):
    """Until reads show the present. A moment is reported when it is committed, and applied before the next one is."""

    def moment_after(unix_ms):
        moment_ms = report(standby, "standby", "--status")["moment_ms"] or 0
        return moment_ms > unix_ms and moment_ms

    now_ms = time.time() * 1000
    committed_ms = eventually("the standby holds a later moment", lambda: moment_after(now_ms))
    eventually("it has applied that moment", lambda: moment_after(committed_ms))


def assert_refuses_writes(node):
    client = proxy(node)
    for write in [
        ["SET", "a", 1],
        ["MSET", "a", 1, "b", 1],
        ["FLUSHALL"],
        ["EVAL", "return redis.call('DEL', KEYS[1])", 1, "a"],
    ]:
        with pytest.raises(redis.ResponseError, match="standby"):
            client.execute_command(*write)


@pytest.mark.alone
def test_a_promoted_standby_has_an_exact_total_after_its_source_is_lost(tmp_path):
    source, standby = (
        harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3),
        harness.Cluster(tmp_path, proxy=True).create(2).nodes[0],
    )
    command = (tmp_path, standby, "standby", "--from", source.nodes[0].address)
    with Load(source.nodes) as load:
        for _ in range(harness.size(2, 3)):
            with Program(*command) as program:
                program.says("follows")
                time.sleep(random.random())
        assert "copying" not in program.output()
        with Program(*command) as program:
            program.says("follows")
            assert_refuses_writes(standby)
            assert int(proxy(standby).get("a")) > 0
            source.nodes[0].kill()
            load.await_writes()
            await_moment(standby)
            source.stop()
            moment = report(standby, "standby", "--promote")["moment_ms"] / 1000
            assert program.says("promoted").child.wait(timeout=60) == 0
    load.check(standby, moment - 1, moment)
    assert proxy(standby).set("a", 0)
    assert report(standby, "standby", "--status", code=3)["state"] == "promoted"


def test_a_planned_switch_loses_nothing_and_can_be_reversed(tmp_path):
    first, second = moments.lone(tmp_path, shards=2), moments.lone(tmp_path, shards=1)
    proxy(second).set("precious", 1)
    assert "not empty" in refusal(second, "standby", "--from", first.address)
    assert "same cluster" in refusal(second, "standby", "--from", second.address, "--replace")
    assert "not a standby" in refusal(second, "standby", "--promote")
    assert proxy(second).incr("precious") == 2
    proxy(first).function_load(LIBRARY)
    session = proxy(first).execute_command("CO.OPEN", "lock", 3000)
    token = proxy(first).execute_command("CO.LOCK", "lock", session, 1)
    with Load([first]) as load:
        for source, standby in [(first, second), (second, first)]:
            with Program(tmp_path, standby, "standby", "--from", source.address, "--replace") as program:
                program.says("follows")
                load.nodes = [first, second]
                load.await_writes()
                admin(standby, "standby", "--promote", "--stop-source")
            assert_refuses_writes(source)
            assert "promoted" in refusal(standby, "standby", "--from", source.address, "--replace")
            assert proxy(standby).fcall("hello", 0) == b"hello" and not proxy(standby).exists("precious")
            load.await_writes()
    load.check(first, time.time())
    with proxy(first) as client:
        assert sum(client.llen(f"{{{account}}}log") for account in moments.ACCOUNTS) == load.transfers
        rival = client.execute_command("CO.OPEN", "lock", 600_000)
        assert client.execute_command("CO.LOCK", "lock", rival, 1, "QUEUE") is not None
        assert eventually("the lock passes on", lambda: client.execute_command("CO.LOCK", "lock", rival, 1)) > token


def test_a_standby_follows_the_modes_of_databases_and_expires_nothing_itself(tmp_path):
    source, standby = (harness.Cluster(tmp_path, proxy=True).create(1).nodes[0] for _ in range(2))
    proxy(source, db=3).set("old", 1)
    with Program(tmp_path, standby, "standby", "--from", source.address) as program:
        program.says("follows")
        proxy(source, db=3).flushdb()
        admin(source, "database", "unshard", 3)
        proxy(source, db=3).mset({"x": 1, "y": 2})
        proxy(source).set("brief", 1, px=3000)
        await_moment(standby)
        assert sorted(proxy(standby, db=3).keys()) == [b"x", b"y"]
        program.stop()
    proxy(source).persist("brief") or proxy(source).set("brief", 1)
    eventually("the standby hides the key", lambda: proxy(standby).get("brief") is None)
    admin(standby, "standby", "--promote")
    assert proxy(standby).get("brief") == b"1"


def test_a_standby_changes_nothing_itself_and_a_failed_catch_up_leaves_a_whole_moment(tmp_path):
    source, standby = moments.lone(tmp_path), moments.lone(tmp_path)
    client, keys = proxy(source), [f"key:{number}" for number in range(2000)]
    client.function_load(LIBRARY)
    client.mset(dict.fromkeys(keys, "old"))
    with Program(tmp_path, standby, "standby", "--from", source.address) as program:
        program.says("follows")
        proxy(standby).function_flush()
        for count in range(1, 4):
            client.pfadd("sketch", count)
            await_moment(standby)
            assert proxy(standby).pfcount("sketch") == count
        assert proxy(standby).fcall("hello", 0) == b"hello"
        program.stop()
    proxy(standby).config_set("maxmemory", proxy(standby).info()["used_memory"] + 14_000_000)
    client.mset(dict.fromkeys(keys, bytes(10_000)))
    assert "missing here" in admin(standby, "standby", "--promote")
    assert set(proxy(standby).mget(keys)) == {b"old"}
