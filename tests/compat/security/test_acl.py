"""Users on one node: enforcement on every path, connections after a change, files, and secrecy of passwords."""

import hashlib
import signal

import pytest
import redis

import harness
from harness import Raw

OK = b"+OK\r\n"
#: Any user may run these, as in Redis.
WITHOUT_AUTH = {"auth", "hello", "quit", "reset"}


def define(node, name, rules):
    """Defines a user anew, with the password `pw`."""
    assert harness.call(node.port, "ACL", "SETUSER", name, "reset", "on", ">pw", *rules.split()) == OK


def user(node, name, rules):
    """A connection of a new user."""
    define(node, name, rules)
    return login(node, name, "pw")


def login(node, name, password):
    raw = Raw(node.port)
    assert raw.call("AUTH", name, password) == OK
    return raw


def is_closed(raw):
    try:
        return raw.file.read(1) == b""
    except ConnectionResetError:
        return True


def start(node):
    """Unlike `Process.start`, this does not need the user `default`."""

    def is_ready():
        return harness.call(node.port, "ACL", "WHOAMI", timeout=2).startswith((b"$", b"-NOAUTH"))

    node.spawn()
    harness.eventually(f"{node.name} answers", is_ready)
    return node


def loaded(raw):
    harness.eventually("the node has loaded its data", lambda: b"\nloading:0" in raw.call("INFO", "persistence"))
    return raw


@pytest.fixture
def lone(workspace):
    """A node that is not started yet."""
    with harness.carousel(workspace) as node:
        yield node


def command_table(node):
    """Each command and subcommand: its name, a request of the right length, its flags and its first key."""
    with redis.Redis(harness.HOST, node.port, protocol=2, decode_responses=True) as client:
        client.response_callbacks.clear()
        rows = client.execute_command("COMMAND")
    entries = [row for row in rows if not row[9] or abs(row[1]) == 1] + [sub for row in rows for sub in row[9]]
    for name, arity, flags, first_key, *_ in entries:
        words = name.split("|")
        yield name, words + ["1"] * (abs(arity) - len(words)), flags, first_key


def test_a_user_without_permission_is_refused_every_command(node):
    table = [entry for entry in command_table(node) if entry[0] not in WITHOUT_AUTH]
    assert len(table) > 350
    script = "return redis.pcall(unpack(ARGV))"
    with user(node, "none", "~* &*") as direct, user(node, "wrapped", "~* &* +multi +exec +eval") as wrapped:
        for name, request, flags, _ in table:
            denial = f"has no permissions to run the '{name}' command\r\n".encode()
            prefix = b"-EXECABORT Transaction discarded because of: " if name == "exec" else b"-"
            assert direct.call(*request) == prefix + b"NOPERM User none " + denial
            if name in ("multi", "exec", "eval"):
                continue
            assert wrapped.call("MULTI") == OK
            assert wrapped.call(*request) == b"-NOPERM User wrapped " + denial
            assert wrapped.call("EXEC").startswith(b"-EXECABORT"), name
            reply = wrapped.call("EVAL", script, 0, *request)
            if "noscript" in flags:
                assert b"not allowed from script" in reply, name
            else:
                assert reply == b"-ERR ACL failure in script: User wrapped " + denial
        # The subcommands that nodes send each other are in no table.
        assert direct.call("CAROUSEL", "PROBE").startswith(b"-NOPERM")


def test_a_user_without_keys_is_refused_every_command_that_has_a_key(node):
    no_keys = {"ssubscribe", "sunsubscribe", "spublish", "clusterscan"}
    table = [entry for entry in command_table(node) if entry[3] > 0 and entry[0] not in no_keys]
    assert len(table) > 150
    with user(node, "keyless", "+@all ~other") as raw:
        for name, request, flags, _ in table:
            assert raw.call(*request) == b"-NOPERM No permissions to access a key\r\n", name
            if "noscript" not in flags:
                reply = raw.call("EVAL", "return redis.pcall(unpack(ARGV))", 0, *request)
                assert reply == b"-ERR ACL failure in script: No permissions to access a key\r\n", name


def test_every_command_of_a_pipeline_over_several_shards_is_checked(node):
    with user(node, "piped", "+@all ~ok*") as raw, Raw(node.port) as admin:
        keys = [[f"ok{n}:{i}" for i in range(8)] + (["secret"] if n % 2 else []) for n in range(40)]
        raw.socket.sendall(b"".join(harness.encode(["MSET", *(w for key in row for w in (key, 1))]) for row in keys))
        assert [raw.reply()[:7] for _ in keys] == [OK, b"-NOPERM"] * 20
        assert admin.call("EXISTS", "secret", "ok1:0") == b":0\r\n"


def test_sort_patterns_need_permission_to_read_all_keys(node):
    with user(node, "sorter", "+@all ~list ~w*") as raw, Raw(node.port) as admin:
        admin.call("RPUSH", "list", 1)
        admin.call("SET", "w1", 7)
        for option in ("BY", "GET"):
            expected = f"-ERR {option} option of SORT denied due to insufficient ACL permissions.\r\n".encode()
            assert raw.call("SORT", "list", option, "w*") == expected
            assert raw.call("EVAL", f"return redis.pcall('SORT_RO', 'list', '{option}', 'w*')", 0) == expected
        admin.call("ACL", "SETUSER", "sorter", "%R~*")
        assert raw.call("SORT", "list", "GET", "w*") == b"*1\r\n$1\r\n7\r\n"


def test_a_function_runs_with_the_permissions_of_its_caller(node):
    code = "#!lua name=acl\nredis.register_function('peek', function(_, args) return redis.call('GET', args[1]) end)"
    with user(node, "caller", "+fcall +get ~mine*") as raw, Raw(node.port) as admin:
        admin.call("FUNCTION", "LOAD", "REPLACE", code)
        for n in range(8):
            assert raw.call("FCALL", "peek", 1, f"mine{n}", f"mine{n}") == b"$-1\r\n"
            assert b"No permissions to access a key" in raw.call("FCALL", "peek", 1, f"mine{n}", "theirs")


def test_coordination_commands_are_checked_for_all_that_they_reach(node):
    with user(node, "co", "+@all -del ~{a}own/* ~{a}one ~{a}x\\* %W~{a}drop/* %R~{a}seen/*") as raw:
        for request, is_allowed in [
            ("CO.GET {a}one", True),
            ("CO.GET {a}one PREFIX", False),
            ("CO.GET {a}x* PREFIX", False),
            ("CO.GET {a}own/ PREFIX", True),
            ("CO.GET {a}drop/ PREFIX", False),
            ("CO.WATCH {a}one 0 COUNT 1 PREFIX", False),
            ("CO.WATCH {a}seen/ 0 PREFIX", True),
            ("CO.PUT {a}one VALUE sequential", True),
            ("CO.PUT {a}one VALUE v SEQUENTIAL", False),
            ("CO.PUT {a}seen/ VALUE v", False),
            ("CO.EXEC {a}one IF {a}seen/1 VERSION 0 DO 3 SET {a}drop/1 v", True),
            ("CO.EXEC {a}one IF {a}drop/1 VALUE v", False),
            ("CO.EXEC {a}one DO 3 SET {a}own/1 v DO 2 GET {a}other", False),
            ("CO.EXEC {a}one DO 2 DEL {a}one", False),
            ("CO.EXEC {a}one DO 3 CO.GET {a}one PREFIX", False),
            ("CO.EXEC {a}one DO 6 CO.EXEC {a}one DO 2 GET {a}other", False),
        ]:
            assert raw.call(*request.split()).startswith(b"-NOPERM") != is_allowed, request
        assert raw.call("EXISTS", "{a}own/1") == b":0\r\n"


def test_exec_checks_queued_commands_again(node):
    with user(node, "queuer", "+@all ~q*") as raw, Raw(node.port) as admin:
        raw.call("MULTI")
        for key in ("q1", "q2", "q3", "q4"):
            assert raw.call("SET", key, 1) == b"+QUEUED\r\n"
        admin.call("ACL", "SETUSER", "queuer", "resetkeys", "~q[13]")
        replies = raw.call("EXEC").split(b"\r\n")[1:-1]
        assert [reply[:7] for reply in replies] == [b"+OK", b"-NOPERM"] * 2
        assert admin.call("EXISTS", "q2", "q4") == b":0\r\n"


def test_a_deleted_user_loses_its_connections(node):
    with (
        user(node, "gone", "+@all ~*") as idle,
        login(node, "gone", "pw") as blocked,
        login(node, "gone", "pw") as deleter,
    ):
        blocked.socket.sendall(harness.encode(["BLPOP", "nothing", 0]))
        harness.eventually("a client blocks", lambda: b"cmd=blpop user=gone" in deleter.call("CLIENT", "LIST"))
        assert deleter.call("ACL", "DELUSER", "gone") == b":1\r\n"
        assert is_closed(idle) and is_closed(blocked) and is_closed(deleter)
    with user(node, "kicked", "+ping") as raw, Raw(node.port) as admin:
        assert admin.call("CLIENT", "KILL", "USER", "kicked") == b":1\r\n"
        assert is_closed(raw)


def test_a_blocked_command_ends_when_its_permission_does(node):
    with user(node, "waiter", "+@all ~*") as stays, login(node, "waiter", "pw") as ends, Raw(node.port) as admin:
        stays.socket.sendall(harness.encode(["BLPOP", "kept", 0]))
        ends.socket.sendall(harness.encode(["BLPOP", "lost", 0]))
        harness.eventually("both block", lambda: admin.call("CLIENT", "LIST").count(b"cmd=blpop user=waiter") == 2)
        admin.call("ACL", "SETUSER", "waiter", "resetkeys", "~kept")
        assert ends.reply() == b"-NOPERM No permissions to access a key\r\n"
        admin.call("RPUSH", "kept", "item")
        assert b"item" in stays.reply()


@pytest.mark.parametrize(("command", "name"), [("SUBSCRIBE", "b1"), ("SSUBSCRIBE", "b1"), ("PSUBSCRIBE", "b*")])
def test_a_subscriber_that_loses_a_channel_is_disconnected(node, command, name):
    with (
        user(node, "listener", "+@all &a* &b*") as stays,
        login(node, "listener", "pw") as goes,
        Raw(node.port) as admin,
    ):
        stays.call("SUBSCRIBE", "a1")
        assert goes.call(command, name).startswith(b"*3")
        admin.call("ACL", "SETUSER", "listener", "resetchannels", "&a*")
        assert is_closed(goes)
        admin.call("PUBLISH", "a1", "still here")
        assert b"still here" in stays.reply()


def test_bad_rules_change_nothing(node):
    with Raw(node.port) as raw:
        raw.call("ACL", "SETUSER", "steady", "on", ">pw", "~a*", "+get")
        before = raw.call("ACL", "LIST")
        too_many = [f"~{n}{'x' * 1000}" for n in range(1100)]
        for bad in (["+nope"], ["(+get"], ["<other"], ["#00"], ["~*", "~b"], ["%Z~a"], [b"+\xff"], too_many):
            for name in ("steady", "fresh", "default"):
                assert raw.call("ACL", "SETUSER", name, "off", "resetpass", "-@all", *bad).startswith(b"-ERR"), bad[0]
        assert raw.call("ACL", "DELUSER", "steady", "default").startswith(b"-ERR")
        assert raw.call("ACL", "LIST") == before


def test_users_survive_a_crash_and_default_can_be_turned_off(lone):
    with user(lone.start(), "admin", "+@all ~* &*") as admin:
        admin.call("ACL", "SETUSER", "app", "on", ">x", b"~\xff*", "+select|0", "(%R~r* &c +get)")
        assert admin.call("ACL", "SETUSER", "default", "off") == OK
        before = admin.call("ACL", "LIST")
    lone.kill()
    with Raw(start(lone).port) as raw:
        assert raw.call("CONFIG", "GET", "port").startswith(b"-NOAUTH")
        assert raw.call("AUTH", "default", "x").startswith(b"-WRONGPASS")
        assert raw.call("HELLO", 3, "AUTH", "admin", "pw").startswith(b"%")
        assert raw.call("ACL", "LIST") == before
    lone.kill()
    stored = lone.directory / "users"
    stored.write_bytes(stored.read_bytes().replace(b"off", b"on "))
    status, said = lone.refuses_to_start()
    assert status != 0 and "cannot read the users" in said


def test_requirepass_is_a_password_of_default(lone):
    lone.argv += ["--requirepass", "first"]
    with Raw(start(lone).port) as raw:
        assert raw.call("AUTH", "first") == OK
        assert loaded(raw).call("ACL", "SETUSER", "default", "-flushall") == OK
        assert raw.call("FLUSHALL").startswith(b"-NOPERM")
        assert raw.call("AUTH", "any").startswith(b"-WRONGPASS")
        assert raw.call("CONFIG", "SET", "requirepass", "second") == OK
        assert raw.call("ACL", "SETUSER", "default", ">stored") == OK
        assert [raw.call("AUTH", word)[:3] for word in ("first", "second", "stored")] == [b"-WR", b"+OK", b"+OK"]
        # The flag still has a password.
        assert raw.call("CONFIG", "SET", "requirepass", "").startswith(b"-ERR")
    assert harness.call(lone.port, "PING").startswith(b"-NOAUTH")


def test_aclfile_is_loaded_and_saved(lone):
    path = lone.directory.parent / f"{lone.port}.acl"
    path.write_text("# users\nuser a on >pw ~* +@all\n\nuser b on >pw +ping\n")
    lone.argv += ["--aclfile", str(path), "--acl-pubsub-default", "allchannels"]
    with login(lone.start(), "a", "pw") as a, login(lone, "b", "pw") as b:
        assert a.call("PUBLISH", "c", "m") == b":0\r\n"
        before = a.call("ACL", "LIST")
        path.write_text("user a off\nuser c on +nope\n")
        assert f"{path}:2: rule '+nope'".encode() in a.call("ACL", "LOAD")
        assert a.call("ACL", "LIST") == before
        path.write_text("user a on >pw ~* +@all\nuser c on >pw (+get ~x)\n")
        assert a.call("ACL", "LOAD") == OK
        assert is_closed(b)
        a.call("ACL", "SETUSER", "d", "on", ">pw", "resetchannels")
        assert a.call("ACL", "SAVE") == OK
        before = a.call("ACL", "LIST")
        assert path.read_bytes().splitlines() == before.split(b"\r\n")[2::2]
        assert a.call("ACL", "LOAD") == OK and a.call("ACL", "LIST") == before
    lone.stop()
    path.write_text("user a on hunter2\n")
    status, said = lone.refuses_to_start()
    assert status != 0 and f"{path}:1" in said and "hunter2" not in said


def test_user_lines_apply_when_they_change(lone):
    def names_after_start_with(*lines):
        path.write_text("".join(f"user {line}\n" for line in lines))
        with Raw(lone.start().port) as raw:
            return raw.call("ACL", "USERS").decode().split("\r\n")[2::2]

    path = lone.directory.parent / f"{lone.port}.conf"
    lone.argv.insert(1, str(path))
    assert names_after_start_with("a on >1", "b on >1", "c on >1") == ["a", "b", "c", "default"]
    with Raw(lone.port) as raw:
        raw.call("ACL", "DELUSER", "a")
        raw.call("ACL", "SETUSER", "made")
        assert raw.call("CONFIG", "REWRITE") == OK
    assert "user b on >1\n" in path.read_text()
    lone.stop()
    assert names_after_start_with("a on >1", "b on >2") == ["b", "default", "made"]
    with login(lone, "b", "2") as raw:
        assert raw.call("AUTH", "b", "1").startswith(b"-WRONGPASS")


def test_the_log_groups_entries_and_keeps_its_length(lone):
    with (
        user(lone.start(), "noisy", "+get") as raw,
        redis.Redis(harness.HOST, lone.port, decode_responses=True) as admin,
    ):
        admin.config_set("acllog-max-len", 3)
        for key in "abcdd":
            raw.call("GET", key)
        assert [(entry["object"], entry["count"]) for entry in admin.acl_log()] == [("d", 2), ("c", 1), ("b", 1)]
        assert admin.info("stats")["acl_access_denied_key"] == 5
        assert [len(admin.acl_genpass(bits)) for bits in (None, 5)] == [64, 2]
        assert admin.acl_genpass() != admin.acl_genpass()


def test_passwords_appear_nowhere(lone):
    secret = "hunter2"
    lone.argv += ["--loglevel", "debug", "--slowlog-log-slower-than", "0", "--user", "declared", "on", f">{secret}"]
    with Raw(lone.start().port) as raw, Raw(lone.port) as monitor:
        assert monitor.call("MONITOR") == OK
        seen = b""
        for request in (
            f"ACL SETUSER u on >{secret} +@all ~*",
            f"ACL SETUSER u <{secret}x",
            f"ACL SETUSER u #{secret}",
            f"ACL SETUSER u (>{secret})",
            f"ACL SETUSER u (>{secret}",
            f"ACL DRYRUN u AUTH u {secret}",
            f"AUTH u {secret}x",
            f"HELLO 2 AUTH u {secret}x",
            f"HELLO 2 AUTH u {secret}",
            "MULTI",
            f"AUTH u {secret}",
            f"ACL SETUSER u >{secret}",
            "EXEC",
            f"CONFIG SET masterauth {secret}",
            "ACL LOG",
            "ACL LIST",
            "SLOWLOG GET 100",
            "CLIENT LIST",
            "INFO everything",
            "ECHO done",
        ):
            seen += raw.call(*request.split())
        while b'"done"' not in seen:
            seen += monitor.reply()
    lone.end(signal.SIGTERM)
    assert b'"AUTH" "(redacted)"' in seen and hashlib.sha256(secret.encode()).hexdigest().encode() in seen
    assert secret.encode() not in seen + lone.log_path.read_bytes() + (lone.directory / "users").read_bytes()
