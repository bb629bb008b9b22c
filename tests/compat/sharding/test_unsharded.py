"""An unsharded database behaves as one Redis on the proxy port, and is data like any other to the tools."""

from contextlib import ExitStack, closing

import pytest

import accepted_proxy
import families
import generator
import harness
from deployment import OK, call, databases, failed, primary_of
from harness import Raw, encode, eventually
from importing import fill, run_import, source
from test_generated import SEED, Side, commands_of, core_forms
from test_generated_families import REQUESTS_MIN, FamilyPlay, Listener
from test_generated_proxy import REQUESTS_SMALL, ThroughProxy, play_and_check, proxy_ports, sizes


@pytest.fixture(scope="module")
def trio():
    with harness.Cluster(proxy=True).create(3, "--unsharded") as cluster:
        yield cluster


@pytest.fixture
def connect(trio):
    with ExitStack() as stack:

        def connect(index):
            return stack.enter_context(Raw(trio.nodes[index % 3].proxy_port))

        assert connect(0).call("FLUSHALL") == OK
        yield connect


class InOneDatabase(ThroughProxy):
    """Commands on all keys and scripts may stand anywhere in a transaction. What uses two databases is left out."""

    def allowed(self, requests):
        is_queued = self.queued[requests[0].connection] is not None
        for request in requests:
            words = [arg.upper() for arg in request.args]
            uses_two = words[0] in (b"MOVE", b"SWAPDB") or (words[0] == b"COPY" and b"DB" in words)
            if not uses_two and not (is_queued and request.name in {"SELECT", "FLUSHALL", "SCRIPT|FLUSH"}):
                yield request
            is_queued = words == [b"MULTI"] or (is_queued and words not in ([b"EXEC"], [b"DISCARD"], [b"RESET"]))


class FamilyInOneDatabase(InOneDatabase, FamilyPlay):
    pass


@sizes
def test_core_commands_are_answered_as_by_redis(trio, redis_server, is_full):
    with closing(Side(*proxy_ports(trio))) as ours, closing(Side(redis_server.port)) as theirs:
        left_out = {*accepted_proxy.LEFT_OUT, "MOVE"}
        forms = [form for form in core_forms(commands_of(ours)) if form.name not in left_out]
        wanted = {form.name for form in forms if is_full} - {"COPY", "SELECT"}
        play_and_check(InOneDatabase(ours, theirs), generator.Generator(forms, SEED), REQUESTS_SMALL, wanted)


@sizes
@pytest.mark.parametrize("kind", families.REQUEST_REPLY, ids=lambda kind: kind.__name__)
def test_a_family_is_answered_and_notified_as_by_the_reference(kind, trio, is_full, request):
    ports = proxy_ports(trio)[: 1 if kind.__name__ in accepted_proxy.ON_ONE_NODE else None]
    reference = request.getfixturevalue(kind.REFERENCE).port
    with ExitStack() as stack:
        sides = [stack.enter_context(closing(Side(*each))) for each in (ports, [reference])]
        listened = (ports[-1], reference) if kind.REFERENCE != "valkey" else ()
        listeners = [stack.enter_context(closing(Listener(port))) for port in listened]
        family, requests_min = kind(SEED), REQUESTS_MIN if is_full else REQUESTS_SMALL // 8
        play_and_check(FamilyInOneDatabase(*sides, family, listeners), family, requests_min, set())


def test_databases_spread_over_the_nodes(trio):
    assert len({database["primary"] for database in databases(trio.nodes[0])[:3]}) == 3


def test_a_script_uses_any_keys_and_all_keys(connect):
    raw = connect(1)
    assert raw.call("MSET", "cache:a", 1, "cache:b", 2, "user:a", 3) == OK
    script = (
        "redis.call('INCR', 'runs') for _, key in ipairs(redis.call('KEYS', 'cache:*')) do redis.call('DEL', key) end"
    )
    raw.call("EVAL", script, 0)
    assert raw.call("DBSIZE") == b":2\r\n"


def test_blocked_clients_are_served_in_order_and_before_the_next_command(trio, connect):
    primary, waiters = primary_of(trio), [connect(index) for index in range(6)]
    for count, raw in enumerate(waiters, 1):
        raw.socket.sendall(encode(["BLPOP", f"own:{count}", "queue", 0]))
        wanted = b"total_blocking_keys:%d\r" % (count + 1)
        eventually("it waits at the primary", lambda wanted=wanted: wanted in call(primary.port, "INFO", "clients"))
    pusher = connect(0)
    pusher.socket.sendall(encode(["RPUSH", "queue", *range(6)]) + encode(["LLEN", "queue"]))
    assert (pusher.reply(), pusher.reply()) == (b":6\r\n", b":0\r\n")
    assert [raw.reply() for raw in waiters] == [encode(["queue", number]) for number in range(6)]
    assert pusher.call("BLMOVE", "queue", "other", "LEFT", "LEFT", 0.05) == b"*-1\r\n"


SLOW_PUSH = """
redis.call('RPUSH', 'q', 'first')
redis.call('RPUSH', 'r', 'second')
local sum = 0
for n = 1, 2e7 do sum = sum + n end
return 1
"""


def test_a_script_beyond_the_busy_threshold_is_replicated_and_serves_blocked_clients():
    with (
        harness.Cluster(settings=["--busy-reply-threshold", "10"], lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(
            3, "--unsharded"
        ) as cluster,
        ExitStack() as stack,
    ):
        primary = primary_of(cluster)
        waiters = [stack.enter_context(Raw(node.proxy_port)) for node in cluster.nodes[:2]]
        waiters[0].socket.sendall(encode(["BLPOP", "q", "a", 0]))
        waiters[1].socket.sendall(encode(["BLMOVE", "r", "to", "LEFT", "LEFT", 0]))
        eventually("both wait", lambda: b"total_blocking_keys:3" in call(primary.port, "INFO"))
        assert call(primary.proxy_port, "EVAL", SLOW_PUSH, 0) == b":1\r\n"
        assert [waiter.reply().split()[-1] for waiter in waiters] == [b"first", b"second"]
        with failed(cluster, primary):
            pass
        assert call(primary.proxy_port, "KEYS", "*") == encode(["to"])
        harness.admin(primary, "check", "--deep")


def test_a_cluster_client_is_sent_to_the_proxy_port(trio):
    for request in (["GET", "key"], ["EVAL", "return 1", 0], ["SELECT", 3], ["FLUSHDB"], ["KEYS", "*"]):
        assert b"only on the proxy port" in call(trio.nodes[0].port, *request)


def test_it_is_imported_into_moved_backed_up_and_restored(trio, connect, tmp_path):
    node, origin = trio.nodes[0], source(tmp_path).start()
    with origin:
        fill(origin, 3000)
        call(origin.port, "RPUSH", "list", *range(5000))
        call(origin.port, "MOVE", "key:1", 2)
        status, *output = run_import(node, "--from", origin.address, "--replace", "--verify")
        assert status == 0, output
        slot, old = databases(node)[0]["slot"], primary_of(trio)
        new = next(one for one in trio.nodes if one is not old)
        harness.admin(node, "migrate", "--slots", slot, "--to", new.address, "--wait")
        assert primary_of(trio) is new
        harness.admin(node, "backup", tmp_path / "backup")
        harness.admin(node, "restore", tmp_path / "backup", "--replace")
        assert run_import(node, "--from", origin.address, "--verify-only")[0] == 0
        assert [one["keys"] for one in databases(node)[:3]] == [3000, 0, 1]
        assert connect(1).call("GET", "key:7") == b"$7\r\nvalue 7\r\n"
        harness.admin(node, "check", "--deep")


@pytest.mark.plain
def test_status_warns_before_a_database_fills_its_node():
    with harness.Cluster(settings=["--maxmemory", "40mb"], proxy=True).create(3, "--unsharded") as cluster:
        with Raw(cluster.nodes[0].proxy_port) as raw:
            replies = (raw.call("SET", number, "x" * 20_000) for number in range(4000))
            assert next(reply for reply in replies if reply != OK).startswith(b"-OOM")
        assert any("holds unsharded databases" in note for note in cluster.status()["notes"])
