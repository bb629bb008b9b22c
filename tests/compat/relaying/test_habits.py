"""What users of Redis rely on without thinking of it works in a standalone cluster, or gets a word of warning."""

import hashlib
import os
import time

import pytest

import harness
import healing
import importing
import moments
from harness import Raw, encode, eventually
from ports import Client, Error, ask, info, multi

NO_WRITES = "#!lua flags=no-writes\nreturn redis.call('GET', KEYS[1])"


@pytest.fixture(scope="module")
def trio():
    with harness.Cluster(shards=3, settings=["--enable-debug-command", "yes"]) as cluster:
        yield cluster.create(3, "--standalone", "--server-scope", "cluster")


def test_a_pause_of_writes_lets_scripts_run_that_cannot_write(trio):
    for node in trio.nodes:
        with Client(node.port) as operator, Client(node.port) as client:
            assert operator.pipeline(["SET", "paused", "v"], ["CLIENT", "PAUSE", 60_000, "WRITE"]) == ["OK", "OK"]
            assert client.call("EVAL", NO_WRITES, 1, "paused") == "v"
            assert client.pipeline(*multi(["EVAL", NO_WRITES, 1, "paused"]))[-1] == ["v"]
            client.send(["EVAL", "return 1", 0])
            assert not client.has_input(0.1)
            assert (operator.call("CLIENT", "UNPAUSE"), client.reply()) == ("OK", 1)


@pytest.mark.parametrize("shebang", ["", "#!lua\n", "#!lua flags=no-writes\n"], ids=["none", "no flags", "no writes"])
def test_a_transaction_finds_a_script_only_after_its_eval(trio, lone, shebang):
    for node in [lone, *trio.nodes]:
        source = f"{shebang}return {node.port}"
        digest = hashlib.sha1(source.encode()).hexdigest()
        by_digest = ["EVALSHA", digest, 1, "queued"]
        with Client(node.port) as client:
            early, *later = client.pipeline(*multi(by_digest, ["EVAL", source, 1, "queued"], by_digest))[-1]
        assert (early.text[:8], later) == ("NOSCRIPT", [node.port] * 2)


def test_a_pause_caches_no_script_of_a_client_without_a_login(tmp_path, stop_servers):
    node = harness.carousel(tmp_path).start()
    with Client(node.port) as operator:
        assert operator.pipeline(["CONFIG", "SET", "requirepass", "secret"], ["AUTH", "secret"]) == ["OK", "OK"]
        with Raw(node.port) as stranger:
            assert operator.call("CLIENT", "PAUSE", 200, "WRITE") == "OK"
            assert stranger.call("EVAL", NO_WRITES, 1, "paused").startswith(b"-NOAUTH")
        assert operator.call("SCRIPT", "EXISTS", hashlib.sha1(NO_WRITES.encode()).hexdigest()) == [0]


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("muting", ["OFF", "SKIP"])
def test_muted_replies_hide_no_confirmation_of_a_subscription(trio, valkey, protocol, muting):
    def replies(port, request):
        with Raw(port) as raw:
            raw.call("HELLO", protocol)
            requests = [["CLIENT", "REPLY", muting], request, ["RESET"], ["ECHO", "end"]]
            raw.socket.sendall(b"".join(map(encode, requests)))
            return list(iter(raw.reply, b"$3\r\nend\r\n"))

    for request in (["SUBSCRIBE", "a", "b"], ["PSUBSCRIBE", "a*"], ["SSUBSCRIBE", "a"], ["UNSUBSCRIBE"], ["SUBSCRIBE"]):
        assert replies(trio.nodes[0].port, request) == replies(valkey.port, request), request


def test_debug_populate_works_at_every_node(trio):
    for number, node in enumerate(trio.nodes):
        with Client(node.port, 5) as client:
            assert client.pipeline(["DEBUG", "POPULATE", 700, number], ["DBSIZE"]) == ["OK", 700 * (number + 1)]


def test_no_error_speaks_of_a_proxy_port(trio):
    with Client(trio.nodes[0].port) as client:
        errors = client.pipeline(["SWAPDB", 0, 1], ["MIGRATE", "host", 1, "key", 0, 1])
        errors += client.pipeline(*multi(["DEBUG", "OBJECT", "key"]))[-1]
    assert all(isinstance(error, Error) and "proxy" not in error.text for error in errors), errors


def test_keys_have_idle_times_from_the_setting_on(trio):
    with Client(trio.nodes[0].port, 6) as client:
        assert client.call("CONFIG", "SET", "keep-idle-time", "yes") == "OK"
        assert client.call("SET", "forgotten", 1) == "OK"
        # The first question would begin the count by itself, so it cannot be polled.
        time.sleep(2.1)
        assert client.call("OBJECT", "IDLETIME", "forgotten") >= 1


def test_one_database_may_track_as_many_keys_as_the_node(trio):
    node = trio.nodes[0]
    with Client(node.port, 7) as client:
        assert client.call("CONFIG", "SET", "tracking-table-max-keys", 90) == "OK"
        client.call("HELLO", 3)
        assert client.call("CLIENT", "TRACKING", "ON") == "OK"
        assert client.pipeline(*(["GET", f"{{one}}{number}"] for number in range(90))) == [None] * 90
        assert client.call("GET", "{one}90")[0] == "invalidate"
        assert info(node, "stats")["tracking_total_keys"] == "90"


def test_bgsave_says_once_that_it_writes_no_dump(trio):
    node = trio.nodes[0]
    for _ in range(2):
        eventually("a save begins", lambda: ask(node.port, "BGSAVE") == "Background saving started")
    eventually("the warning", lambda: "cluster-admin backup" in healing.log(node))
    assert healing.log(node).count("no dump.rdb") == 1


def test_lua_hashes_all_bytes_of_long_strings(trio, redis_server):
    """Only then do the keys of a table have the same order."""
    script = "local t, all = {}, {} for i = 1, #ARGV do t[ARGV[i]] = i end "
    script += "for _, i in pairs(t) do all[#all + 1] = i end return all"
    request = ["EVAL", script, 0, *(f"{'prefix:' * 20}{number}:end" for number in range(100, 200))]
    assert ask(trio.nodes[0].port, *request) == ask(redis_server.port, *request)


def test_a_link_named_redis_server_passes_the_checks_of_test_fixtures(tmp_path, stop_servers):
    node = harness.carousel(tmp_path, shards=1)
    os.symlink(node.argv[0], link := tmp_path / "redis-server")
    assert harness.run_tool([node.argv[0], "--version"]).startswith("carousel-server ")
    node.argv[0] = str(link)
    version = info(node.start(), "server")["redis_version"]
    assert harness.run_tool([link, "--version"]).startswith(f"Redis server v={version} ")
    eventually("the start line", lambda: "Ready to accept connections" in node.log_tail())


def test_an_import_names_the_settings_that_differ_with_their_command(tmp_path, stop_servers):
    source, target = importing.source(tmp_path).start(), moments.lone(tmp_path)

    def notes():
        report = moments.report(target, "import", "--from", source.address, "--replace")
        return [note for note in report["notes"] if "config set" in note]

    assert notes() == []
    ask(source.port, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "notify-keyspace-events", "Ex")
    (note,) = notes()
    harness.admin(target, *note.split("`")[1].split()[1:])
    assert notes() == []
    assert ask(target.port, "CONFIG", "GET", "maxmemory-policy")[1] == "allkeys-lru"
