"""`rename-command`, at every place from which a command can be called."""

import urllib.error
import urllib.request

import pytest

import harness
from harness import Raw, try_admin

LINES = """\
rename-command FLUSHALL ""
rename-command DEL ""
rename-command SLOWLOG ""
rename-command CONFIG hidden-config-with-a-name-longer-than-any-command
rename-command SET put
rename-command MSET putmany
rename-command HSCAN fields
"""
CONFIG = "hidden-config-with-a-name-longer-than-any-command"
OK = b"+OK\r\n"


def with_file(server, path, text):
    path.write_text(text)
    server.argv.insert(1, str(path))
    return server


@pytest.fixture(scope="module")
def renamed(workspace):
    node = with_file(harness.carousel(workspace, shards=2), workspace / "renamed.conf", LINES)
    (node.admin_port,) = harness.free_ports(1)
    node.argv += ["--admin-port", str(node.admin_port)]
    return node.start()


@pytest.fixture
def raw(renamed):
    with Raw(renamed.port) as connection:
        yield connection


def test_replies_are_those_of_redis_with_the_same_lines(raw, workspace):
    reference = with_file(harness.reference(workspace), workspace / "reference.conf", LINES).start()
    requests = [
        *("FLUSHALL", "flushall ASYNC", "SET a 1", "PUT a 1", "put a", "GET a", "putmany a 2 b 3 c 4", "MGET a b c"),
        *("CONFIG GET timeout", f"{CONFIG} GET timeout", f"{CONFIG} SET timeout"),
        *("MULTI", "put a 5", "DEL b", "EXEC", "MGET a b", "MULTI", "put a 6", "GET a", "EXEC"),
        *("COMMAND INFO flushall set config|get", "COMMAND DOCS del", "COMMAND LIST FILTERBY PATTERN flusha*"),
        *("COMMAND LIST FILTERBY PATTERN put*", "COMMAND LIST FILTERBY PATTERN set"),
        *("COMMAND GETKEYS SET k v", "COMMAND GETKEYS put k v"),
        *("ACL SETUSER reader on ~* +@all -set", "ACL DRYRUN reader put k v", "ACL DRYRUN default SET k v"),
    ]
    with reference, Raw(reference.port) as theirs:
        for request in requests:
            ours, expected = raw.call(*request.split()), theirs.call(*request.split())
            # The wording of a denial differs between versions of Redis.
            if b"has no permissions" in expected:
                ours, expected = (reply[reply.index(b"has no") :] for reply in (ours, expected))
            assert ours == expected, request


def test_pipelined_and_inline_requests_are_translated(raw):
    requests = [("put", f"p{n}", n) if n % 3 else ("SET", f"p{n}", n) for n in range(50)]
    raw.socket.sendall(b"".join(map(harness.encode, requests)) + b'put "in line" x\r\nFLUSHALL\r\n')
    replies = [raw.reply() for _ in range(52)]
    assert [reply == OK for reply in replies] == [n % 3 != 0 for n in range(50)] + [True, False]
    assert raw.call("MGET", "p48", "p49", "in line") == b"*3\r\n$-1\r\n$2\r\n49\r\n$1\r\nx\r\n"
    raw.call("HSET", "h", "f", "v")
    assert raw.call("fields", "h", 0, "NOVALUES") == b"*2\r\n$1\r\n0\r\n*1\r\n$1\r\nf\r\n"


def test_scripts_and_batches_have_the_same_names(raw):
    assert raw.call("EVAL", "return redis.call('put', KEYS[1], 'kept')", 1, "s") == OK
    for call in ("redis.call('SET', 's', 'x')", "redis.call('flushall')", "redis.pcall('DEL', 's')"):
        assert b"Unknown Redis command" in raw.call("EVAL", f"return {call}", 0), call
    assert raw.call("EVAL", "return redis.acl_check_cmd('put', 's', 'x')", 0) == b":1\r\n"
    assert b"Invalid command" in raw.call("EVAL", "return redis.acl_check_cmd('del', 's')", 0)
    batch = ["CO.EXEC", "s", "DO", "3", "put", "s", "lost", "DO", "2", "DEL", "s"]
    assert raw.call(*batch) == b"-ERR unknown command 'DEL (disabled)' in CO.EXEC\r\n"
    assert b"DEL (disabled)" in raw.call("EVAL", "return redis.call(unpack(ARGV))", 1, "s", *batch)
    assert raw.call("GET", "s") == b"$4\r\nkept\r\n"
    assert raw.call("CO.EXEC", "s", "IF", "s", "VALUE", "kept", "DO", "3", "put", "s", "put").endswith(OK)
    assert raw.call("GET", "s") == b"$3\r\nput\r\n"


def test_acl_rules_and_monitor_use_the_original_names(renamed, raw):
    assert raw.call("ACL", "SETUSER", "limited", "on", ">pw", "~*", "+@all", "-set") == OK
    with Raw(renamed.port) as limited, Raw(renamed.port) as monitor:
        assert limited.call("AUTH", "limited", "pw") == OK
        assert limited.call("put", "k", "v").startswith(b"-NOPERM")
        assert limited.call("CO.EXEC", "k", "DO", "3", "put", "k", "v").startswith(b"-NOPERM")
        assert monitor.call("MONITOR") == OK
        raw.call("put", "k", "v")
        assert monitor.reply().endswith(b'"SET" "k" "v"\r\n')
    everything = raw.call("COMMAND")
    assert CONFIG.encode() not in everything + raw.call("COMMAND", "DOCS") + raw.call("INFO", "everything")
    assert everything.startswith(b"*" + raw.call("COMMAND", "COUNT")[1:]) and b"\nflushall\r" not in everything


def test_the_console_and_cluster_admin_name_the_command_that_they_lack(renamed):
    url = f"http://{harness.HOST}:{renamed.admin_port}"
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"{url}/metrics", timeout=20) as metrics:
        assert metrics.status == 200
    with pytest.raises(urllib.error.HTTPError) as refused:
        direct.open(f"{url}/api/overview", timeout=20)
    with refused.value as response:
        assert response.code == 403 and b"SLOWLOG, which rename-command" in response.read()
    done = try_admin(renamed, "config", "get", "timeout")
    assert done.returncode != 0 and "CONFIG is renamed or disabled" in done.stdout + done.stderr


def test_replace_is_refused_without_flushall_and_deletes_nothing(renamed, raw, tmp_path):
    assert raw.call("put", "old", "v") == OK
    harness.admin(renamed, "export", "--rdb", tmp_path / "dump.rdb")
    done = try_admin(renamed, "import", "--rdb", tmp_path / "dump.rdb", "--replace")
    assert done.returncode == 1 and "--replace needs FLUSHALL" in done.stderr and "data was deleted" not in done.stderr
    assert raw.call("EXISTS", "old") == b":1\r\n"


def test_cluster_admin_explains_a_disabled_carousel_or_auth(workspace):
    node = harness.carousel(workspace)
    node.argv += ["--rename-command", "CAROUSEL", "", "--rename-command", "AUTH", "login"]
    with node.start():
        assert "rename-command CAROUSEL: cluster-admin and joining nodes" in node.log_tail()
        assert "rename-command has disabled CAROUSEL" in try_admin(node, "status").stderr
        error = try_admin(node, "--password", "hunter2", "status").stderr
        assert "disabled AUTH" in error and "hunter2" not in error


def test_config_rewrite_keeps_the_lines_and_adds_the_arguments(workspace):
    included, path = workspace / "included.conf", workspace / "rewritten.conf"
    included.write_text('rename-command KEYS ""\n')
    node = with_file(harness.carousel(workspace), path, f"{LINES}include {included}\n")
    plain = list(node.argv)
    for argv in ([*plain, "--rename-command", "FLUSHDB", ""],) * 2 + (plain,):
        node.argv = argv
        with node.start(), Raw(node.port) as raw:
            for name in ("FLUSHALL", "FLUSHDB", "KEYS", "CONFIG"):
                assert raw.call(name).startswith(b"-ERR unknown command"), name
            assert raw.call(CONFIG, "SET", "rename-command", "").startswith(b"-ERR")
            assert raw.call(CONFIG, "REWRITE") == OK
        text = path.read_text()
        assert text.startswith(LINES) and text.count("FLUSHDB") == 1 and "KEYS" not in text
