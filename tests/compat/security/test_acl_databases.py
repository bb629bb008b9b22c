"""The rules `db=`, `alldbs` and `resetdbs`: a comparison with Valkey, and the paths that only Carousel has."""

import base64
import shlex
from contextlib import closing
from http.client import HTTPConnection

import pytest

import harness
from importing import pairs
from ports import Client, Error, ask, info, multi, tags_at
from test_acl import command_table, define

DENIED = Error("NOPERM No permissions to access database")
DENIED_IN_SCRIPT = Error("ERR ACL failure in script: No permissions to access database")
UNSHARDED = 3

RULES = """db=1; db=3,1,1; db=1 db=2; DB=1; db=; db=1,; db=,1; db=1,,2; db=a; db=1x; db=-1; db=01; db=+1; db=99999;
db=2147483648; resetdbs; db=1 alldbs; db=1 reset; db=1 (+get) (db=2 ~a &b +set) (resetdbs); (db=1); (db=x)"""

#: The requests of a user with `db=1,2`. The operator sends those that start with ACL.
SESSION = """
GET k; OBJECT ENCODING k; WATCH k; DBSIZE; EVAL 'return 1' 0; PING; PUBLISH c m; SWAPDB 1 2;
ACL DRYRUN shop GET k; ACL DRYRUN shop SELECT 3; ACL DRYRUN shop SELECT 1; ACL DRYRUN shop FLUSHALL;
MULTI; SELECT 1; DISCARD; GET k; MULTI; GET k; SELECT 1; EXEC; MULTI; SELECT x; GET k; EXEC;
MULTI; SELECT 1; SET k v; SELECT 2; GET k; SELECT 1; EXEC;
SELECT 0; SELECT x; SELECT -1; GET k; MOVE k 0; COPY k j DB 2; MOVE k 2; SWAPDB 1 0; SWAPDB 0 1; FLUSHALL; FLUSHDB;
EVAL 'return redis.pcall("SELECT", 0)' 0; EVAL 'redis.call("SELECT", 2) return redis.call("GET", "k")' 0;
EVAL 'return {redis.acl_check_cmd("SELECT", 0), redis.acl_check_cmd("GET", "k")}' 0;
MULTI; SELECT 0; GET k; EXEC; MULTI; GET k; ACL SETUSER shop db=2; EXEC;
MULTI; SELECT 2; GET k; ACL SETUSER shop db=3; EXEC; ACL SETUSER shop -get; GET k;
ACL SETUSER shop (db=1,2 +get +select ~k); GET k; GET j; SET k v; SELECT 3; SET k v;
EVAL 'redis.call("SELECT", 2) return {redis.call("GET", "k"), redis.pcall("DEL", "k")}' 0;
ACL SETUSER shop clearselectors resetdbs; SET k v; SELECT 3; ACL SETUSER shop alldbs; FLUSHALL
"""


def login(port, database=None):
    client = Client(port)
    assert client.call("AUTH", "shop", "pw") == "OK"
    assert database is None or client.call("SELECT", database) == "OK"
    return client


@pytest.fixture(scope="module")
def nodes():
    with harness.Cluster(proxy=True, admin=True).create(3) as cluster:
        cluster.admin("database", "unshard", UNSHARDED)
        yield cluster.nodes


def test_rules_are_read_and_shown_as_in_valkey(lone, valkey):
    def outcome(server, rules):
        with Client(server.port) as client:
            change = ["ACL", "SETUSER", "ruled", "reset", *rules.split()]
            reply, lines, user = client.pipeline(change, ["ACL", "LIST"], ["ACL", "GETUSER", "ruled"])
        return reply, next(line for line in lines if line.startswith("user ruled")), pairs(user)

    for rules in RULES.split(";"):
        reply, line, user = outcome(valkey, rules)
        # A user without a limit is shown as in Redis.
        if "db=" not in line and "resetdbs" not in line:
            del user["databases"]
        assert outcome(lone, rules) == (reply, line.replace(" alldbs", ""), user), rules


def test_replies_and_the_log_are_those_of_valkey(node, valkey):
    def transcript(server):
        define(server, "shop", "~* &* +@all db=1,2")
        with Client(server.port) as operator, login(server.port) as shop:
            operator.call("ACL", "LOG", "RESET")
            before = int(info(server, "stats")["acl_access_denied_db"])
            for request in map(shlex.split, SESSION.split(";")):
                reply = (operator if request[0] == "ACL" else shop).call(*request)
                log, _ = operator.pipeline(["ACL", "LOG"], ["ACL", "LOG", "RESET"])
                yield request, reply, [entry[: entry.index("age-seconds")] for entry in log]
        yield int(info(server, "stats")["acl_access_denied_db"]) - before

    assert list(transcript(node)) == list(transcript(valkey))


def test_the_commands_that_need_a_database_are_those_of_valkey_and_a_few_more(lone, valkey):
    def denials(server):
        define(server, "shop", "~* &* +@all db=1")
        with Client(server.port) as client:
            table = [entry for entry in command_table(server) if not entry[0].endswith("|help")]
            return {name: client.call("ACL", "DRYRUN", "shop", *request) != "OK" for name, request, *_ in table}

    ours, theirs = denials(lone), denials(valkey)
    stricter = ["move", "copy", "monitor", "slowlog|get", "debug", "cluster|getkeysinslot", "cluster|countkeysinslot"]
    differences = {name: is_denied for name, is_denied in ours.items() if theirs.get(name, is_denied) != is_denied}
    assert differences == dict.fromkeys(stricter, True)


def test_every_destination_of_a_copy_is_checked(lone):
    define(lone, "shop", "~* +@all db=1")
    with login(lone.port, 1) as shop:
        for options in ("DB 0", "REPLACE db 0", "DB 1 DB 0", "DB 0 DB 1"):
            assert shop.call("COPY", "a", "b", *options.split()) == DENIED
        assert shop.pipeline(["SET", "DB", "v"], ["COPY", "DB", "0", "DB", 1]) == ["OK", 1]


def test_scripts_and_functions_are_checked_on_other_nodes_and_across_nodes(nodes):
    body = "redis.call('SELECT', ARGV[1]) return redis.pcall('MGET', unpack(KEYS))"
    library = f"#!lua name=reader\nredis.register_function('read', function(KEYS, ARGV) {body} end)"
    assert ask(nodes[0].port, "FUNCTION", "LOAD", library) == "reader"
    define(nodes[1], "shop", "~* +@all db=1,2 (+select db=4)")
    keys = [tags_at(node)[0] for node in nodes]
    with login(nodes[0].proxy_port, 1) as shop:
        for used in (keys[:1], keys[1:2], keys):
            for program in (["EVAL", body], ["FCALL", "read"]):
                request = [*program, len(used), *used]
                assert shop.call(*request, 2) == [None] * len(used)
                assert "'mget' command" in shop.call(*request, 4).text
                ask(nodes[0].port, "ACL", "LOG", "RESET")
                assert DENIED_IN_SCRIPT.text in shop.call(*request, 0).text
                assert DENIED_IN_SCRIPT.text in shop.pipeline(*multi([*request, 0]))[-1][0].text
                [entry] = map(pairs, ask(nodes[0].port, "ACL", "LOG"))
                assert [entry[name] for name in ("count", "reason", "context", "object")] == [2, "database", "lua", "0"]


def test_a_queued_select_that_fails_does_not_open_the_database_before_it(nodes):
    node, key = nodes[0], tags_at(nodes[0])[0] + "queued"
    define(node, "shop", f"~* +@all db={UNSHARDED},99")
    for port, database in [(node.port, 99), (node.proxy_port, 99), (node.port, UNSHARDED)]:
        with login(port) as shop:
            select, write = shop.pipeline(*multi(["SELECT", database], ["SET", key, 1]))[-1]
        assert isinstance(select, Error) and write.text.startswith("NOPERM")
    with login(node.proxy_port) as shop:
        assert shop.pipeline(*multi(["SELECT", UNSHARDED], ["SET", key, 1]))[-1] == ["OK", "OK"]
    assert ask(node.port, "EXISTS", key) == 0


def test_a_blocked_client_that_loses_its_database_gets_nothing(nodes):
    node = nodes[0]
    for port, primary, database in [(node.port, 0, 1), (node.proxy_port, 1, 1), (node.proxy_port, 1, UNSHARDED)]:
        key = tags_at(nodes[primary])[0] + "jobs"
        define(node, "shop", f"~* +@all db={database}")
        with login(port, database) as shop, Client(node.proxy_port, database) as operator:
            shop.send(["BLPOP", key, 0])
            harness.eventually("the client waits", lambda: info(node, "clients")["blocked_clients"] == "1")
            assert ask(nodes[2].port, "ACL", "SETUSER", "shop", "db=0") == "OK"
            assert shop.reply() == DENIED
            assert operator.pipeline(["RPUSH", key, "job"], ["LPOP", key]) == [1, "job"]


def test_an_index_needs_its_prefixes_from_a_selector_of_its_database(lone):
    define(lone, "shop", "~own:* +@all db=1 (~* +@all db=2)")
    for database, is_allowed in [(1, False), (2, True)]:
        with Client(lone.port, database) as operator, login(lone.port, database) as shop:
            assert operator.call("FT.CREATE", "all", "SCHEMA", "t", "TAG") == "OK"
            assert (shop.call("FT.SEARCH", "all", "*") == [0]) == is_allowed


def test_a_session_of_another_database_cannot_be_ended(lone):
    define(lone, "shop", "~* +@all db=1")
    session = ask(lone.port, "CO.OPEN", "lock", 60_000)
    with login(lone.port, 1) as shop:
        assert shop.call("CO.CLOSE", "lock", session) == 0
    assert ask(lone.port, "CO.CLOSE", "lock", session) == 1


def test_the_pages_that_show_keys_need_all_databases(nodes):
    def status(path):
        with closing(HTTPConnection(harness.HOST, nodes[0].admin_port, timeout=60)) as connection:
            connection.request("GET", path, headers={"Authorization": b"Basic " + base64.b64encode(b"shop:pw")})
            return connection.getresponse().status

    for rule, expected in [("db=0", 403), ("db=1", 403), ("alldbs", 200)]:
        define(nodes[0], "shop", f"~* +@all {rule}")
        assert [status(path) for path in ("/metrics", "/api/overview", "/api/top")] == [200, expected, expected]


def test_the_prompt_works_in_the_database_of_its_user(nodes, monkeypatch):
    define(nodes[0], "shop", "~* db=1 +@all -@admin")
    monkeypatch.setenv("CAROUSEL_PASSWORD", "pw")
    for node in nodes:
        assert harness.admin(node, "--user", "shop", "cli", "-n", 1, "SET", "title", "Hello") == "OK\n"
        refused = harness.try_admin(node, "--user", "shop", "cli", "GET", "title")
        assert DENIED.text in refused.stdout + refused.stderr


def test_a_rule_from_the_settings_and_a_later_one_survive_a_restart(workspace):
    with harness.carousel(workspace, settings=["--user", "shop", "on", ">pw", "+@all", "db=1"]).start() as node:
        assert ask(node.port, "ACL", "SETUSER", "shop", "(db=2 +select)") == "OK"
        node.kill()
        with login(node.start().port) as shop:
            assert [shop.call("SELECT", number) for number in range(3)] == [DENIED, "OK", "OK"]
