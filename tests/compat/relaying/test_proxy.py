"""The proxy ports of three nodes answer as one server. `test_generated_proxy.py` compares single replies with Redis."""

import hashlib
import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
import redis

import harness
from harness import Raw, encode, eventually
from test_acl import OK, define

QUEUED, NIL = b"+QUEUED\r\n", b"*-1\r\n"


def bulks(*texts):
    return encode(texts)


@pytest.fixture(scope="module")
def keys(proxy_trio):
    """One key of each node, in the order of the nodes."""
    names = [f"key{n}" for n in range(30)]
    return [next(name for name in names if proxy_trio.node_of(name) is node) for node in proxy_trio.nodes]


@pytest.fixture
def connect(proxy_trio):
    """Opens connections to a node's proxy port, and closes them after the test. The cluster starts without keys."""
    with ExitStack() as stack:

        def connect(index):
            return stack.enter_context(Raw(proxy_trio.nodes[index % 3].proxy_port, timeout=60))

        assert connect(0).call("FLUSHALL") == OK
        yield connect


@pytest.fixture
def clients(proxy_trio, connect):
    """A stock client without cluster support for each node."""
    with ExitStack() as stack:
        options = {"decode_responses": True, "socket_timeout": 60, "retry": None, "protocol": 2}
        yield [stack.enter_context(redis.Redis(harness.HOST, node.proxy_port, **options)) for node in proxy_trio.nodes]


def transaction(raw, *commands):
    assert raw.call("MULTI") == OK
    for command in commands:
        assert raw.call(*command) == QUEUED
    return raw.call("EXEC")


def await_blocked(clients, count):
    def blocked():
        return sum("b" in each["flags"] for client in clients for each in client.client_list())

    eventually(f"{count} clients are blocked", lambda: blocked() == count)


def assert_free(raw, keys):
    """A key that is still held would make this fail with TRYAGAIN."""
    assert raw.call("MSET", *(word for key in keys for word in (key, "free"))) == OK


def test_the_proxy_port_is_a_standalone_server_and_the_client_port_is_not(proxy_trio, clients, connect, keys):
    info = clients[0].info()
    assert (info["redis_mode"], info["cluster_enabled"]) == ("standalone", 0)
    proxy = connect(0)
    assert b"$4\r\nmode\r\n$10\r\nstandalone\r\n" in proxy.call("HELLO")
    for declared in ([], keys[1:2]):
        script = ("EVAL", "return redis.call('INFO', 'server')", len(declared), *declared)
        assert b"redis_mode:standalone" in proxy.call(*script)
    assert proxy.call("CLUSTER", "SLOTS") == b"-ERR This instance has cluster support disabled\r\n"
    assert proxy.call("SWAPDB", 0, 1).endswith(b" is not available where a cluster answers as one server\r\n")
    assert proxy.call("MSET", keys[0], "a", keys[1], "b") == OK
    with Raw(proxy_trio.nodes[0].port) as direct:
        assert b"redis_mode:cluster" in direct.call("INFO", "server")
        assert direct.call("GET", keys[0]) == b"$1\r\na\r\n"
        assert direct.call("GET", keys[1]).startswith(b"-MOVED ")
        assert direct.call("MGET", *keys).startswith(b"-CROSSSLOT ")


def test_a_pipeline_is_executed_and_answered_in_order(connect, keys):
    raw, requests, expected = connect(0), [], []
    for count in range(1, 301):
        requests += [("INCR", key) for key in keys] + [("ECHO", count)]
        expected += [b":%d\r\n" % count] * 3 + [bulks(count)[4:]]
        if count % 10 == 0:
            requests.append(("MGET", *keys))
            expected.append(bulks(count, count, count))
    raw.socket.sendall(b"".join(map(encode, requests)))
    assert [raw.reply() for _ in requests] == expected


@pytest.mark.parametrize("watched", [[0, 1, 2], [1]], ids=["three nodes", "one remote slot"])
def test_exec_fails_exactly_if_a_watched_key_has_changed(connect, keys, watched):
    raw, other, keys = connect(0), connect(2), [keys[index] for index in watched]
    increments = [("INCR", key) for key in keys]
    changes = [("SET", key, 1) for key in keys] + [("MSET", keys[0], 1, "elsewhere", 1), ("FLUSHALL",)]
    for change in changes:
        assert other.call("MSET", *(word for key in keys for word in (key, 1))) == OK
        assert raw.call("WATCH", *keys) == OK
        assert other.call(*change) == OK
        assert transaction(raw, *increments, ("SET", "ran", 1)) == NIL, change
        assert raw.call("EXISTS", "ran") == b":0\r\n"
    # Neither a read of the key nor a write to another key of its slot is a change.
    assert raw.call("WATCH", *keys) == OK
    assert other.call("MSET", *(word for key in keys for word in (f"{{{key}}}neighbour", 1))) == OK
    assert other.call("EXISTS", *keys) == b":0\r\n"
    assert transaction(raw, *increments) == b"*%d\r\n" % len(keys) + b":1\r\n" * len(keys)


def test_transfers_under_watch_keep_the_total_for_concurrent_readers(clients, keys):
    clients[0].mset(dict.fromkeys(keys, 100))

    def transfer(index):
        source, target = keys[index], keys[index - 1]

        def move(pipe):
            amounts = [int(amount) for amount in pipe.mget(source, target)]
            pipe.multi()
            pipe.set(source, amounts[0] - index - 1).set(target, amounts[1] + index + 1)

        for _ in range(20):
            clients[index].transaction(move, source, target)
            assert sum(map(int, clients[index].mget(keys))) == 300

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(transfer, range(3)))
    assert clients[0].mget(keys) == ["120", "120", "60"]


def test_a_command_on_all_keys_may_stand_only_at_the_ends_of_a_transaction(connect, keys):
    raw = connect(0)
    writes = [("SET", key, 1) for key in keys[:2]]
    assert transaction(raw, writes[0], ("DBSIZE",), writes[1]).startswith(b"-EXECABORT ")
    assert transaction(raw, ("DBSIZE",), *writes, ("DBSIZE",)) == b"*4\r\n:0\r\n" + OK + OK + b":2\r\n"


def test_a_script_that_one_node_has_loaded_runs_through_any_node(clients, keys):
    source = "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('INCR', key) end return sum"
    digest = clients[0].script_load(source)
    assert [client.evalsha(digest, 3, *keys) for client in clients] == [3, 6, 9]
    assert clients[2].evalsha(digest, 1, keys[1]) == 4
    assert clients[1].script_flush()
    with pytest.raises(redis.exceptions.NoScriptError):
        clients[0].evalsha(digest, 3, *keys)
    # EVAL caches it on this node, which sends it along to the key's primary.
    assert clients[0].eval(source, 0) == 0
    assert clients[0].evalsha(hashlib.sha1(source.encode()).hexdigest(), 1, keys[2]) == 4


def test_a_script_may_use_undeclared_keys(clients, connect, keys):
    client = clients[0]
    client.set(keys[1], keys[2])
    follow = "return redis.call('INCR', redis.call('GET', KEYS[1]))"
    assert client.eval(follow, 1, keys[1]) == 1
    assert client.pipeline().eval(follow, 1, keys[1]).get(keys[1]).execute() == [2, keys[2]]
    assert client.pipeline().set(keys[0], 1).eval("return redis.call('INCR', ARGV[1])", 0, keys[2]).execute()[1] == 3
    write_first = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])"
    assert client.eval(write_first, 2, keys[0], keys[1], keys[2]) == 4
    assert client.eval(write_first, 1, keys[0], keys[2]) == 5
    assert client.mget(keys[0], keys[2]) == ["3", "5"]
    assert b"cannot run this command on all keys" in connect(0).call("EVAL", "return redis.call('DBSIZE')", 1, keys[1])


@pytest.mark.parametrize("command", ["BLPOP", "BLMOVE"])
def test_blocked_clients_get_each_element_exactly_once(clients, connect, keys, command):
    waiting = [connect(index) for index in range(18)]
    for index, raw in enumerate(waiting):
        args = keys if command == "BLPOP" else [keys[index // 6], "taken", "LEFT", "LEFT"]
        raw.socket.sendall(encode([command, *args, 0]))
    await_blocked(clients, len(waiting))
    elements = [[f"{key}:{n}" for n in range(6)] for key in keys]
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda index: [clients[index - 1].rpush(keys[index], e) for e in elements[index]], range(3)))
    expected = sorted(itertools.chain(*elements))
    assert sorted(raw.reply().split()[-1].decode() for raw in waiting) == expected
    assert clients[0].exists(*keys) == 0
    assert sorted(clients[0].lrange("taken", 0, -1)) == (expected if command == "BLMOVE" else [])


def test_a_client_that_is_gone_or_unblocked_takes_nothing(clients, connect, keys):
    gone, timed_out, failed, last = (connect(0) for _ in range(4))
    ids = [int(raw.call("CLIENT", "ID")[1:]) for raw in (timed_out, failed)]
    for count, raw in enumerate((gone, timed_out, failed, last), 1):
        raw.socket.sendall(encode(["BRPOP", *keys, 0]))
        await_blocked(clients, count)
    gone.__exit__()
    assert clients[0].client_unblock(ids[0]) and timed_out.reply() == NIL
    assert clients[0].client_unblock(ids[1], error=True) and failed.reply().startswith(b"-UNBLOCKED ")
    await_blocked(clients, 1)
    clients[1].rpush(keys[2], "left", "taken")
    assert last.reply() == bulks(keys[2], "taken")
    assert clients[1].lrange(keys[2], 0, -1) == ["left"]
    assert last.call("BLPOP", keys[0], keys[1], 0.05) == NIL


def test_xread_with_a_dollar_gets_only_entries_from_after_it_began(clients, keys):
    for key in keys[:2]:
        clients[0].xadd(key, {"age": "old"}, id="1-1")
    for key in keys[1:]:
        with ThreadPoolExecutor(1) as pool:
            read = pool.submit(clients[0].xread, dict.fromkeys(keys, "$"), block=30_000)
            await_blocked(clients, 1)
            clients[2].xadd(key, {"age": "new"}, id="2-1")
            assert read.result() == [[key, [("2-1", {"age": "new"})]]]


def test_commands_on_all_keys_cover_all_nodes(clients, keys):
    first, second, third = clients
    names = {f"name:{n}" for n in range(500)}
    first.mset(dict.fromkeys(names, 1))
    first.sadd("a set", 1)
    assert second.dbsize() == 501
    assert sorted(third.keys("name:*")) == sorted(names)
    assert list(second.scan_iter(_type="set", count=1_000)) == ["a set"]
    # A cursor is valid at every node.
    found, cursor = [], 0
    for client in itertools.cycle(clients):
        cursor, some = client.scan(cursor, match="name:*", count=20)
        found += some
        if cursor == 0:
            break
    assert sorted(found) == sorted(names)
    assert third.flushall()
    assert (first.dbsize(), first.randomkey(), first.scan(count=10)[1]) == (0, None, [])
    first.mset(dict.fromkeys(keys, 1))
    drawn = set()
    eventually("RANDOMKEY has drawn each node's key", lambda: drawn.add(first.randomkey()) or drawn == set(keys))


def test_publish_reaches_and_counts_the_subscribers_of_all_nodes(connect, keys):
    publisher, subscribers = connect(0), [connect(index) for index in range(5)]
    for raw in subscribers[:3]:
        raw.call("SUBSCRIBE", "news")
    for raw in subscribers[3:]:
        raw.call("PSUBSCRIBE", "n*")
    assert publisher.call("PUBSUB", "NUMSUB", "news") == b"*2\r\n$4\r\nnews\r\n:3\r\n"
    assert publisher.call("PUBSUB", "NUMPAT") == b":1\r\n"
    assert publisher.call("PUBLISH", "news", "plain") == b":5\r\n"
    assert transaction(publisher, ("SET", keys[1], 1), ("PUBLISH", "news", "queued")) == b"*2\r\n" + OK + b":5\r\n"
    # This script runs again for each key, but publishes once.
    script = "local count = redis.call('PUBLISH', 'news', 'script') redis.call('DEL', ARGV[1]) return count"
    assert publisher.call("EVAL", script, 0, keys[1]) == b":5\r\n"
    for index, raw in enumerate(subscribers):
        head = ["message"] if index < 3 else ["pmessage", "n*"]
        for text in ("plain", "queued", "script"):
            assert raw.reply() == bulks(*head, "news", text)
        assert raw.call("PING") == bulks("pong", "")


def test_a_subscriber_gets_the_keyspace_notifications_of_all_nodes(connect, keys):
    raw, subscriber = connect(0), connect(1)
    assert raw.call("CONFIG", "SET", "notify-keyspace-events", "EA") == OK
    try:
        subscriber.call("PSUBSCRIBE", "__keyevent@0__:*")
        assert raw.call("MSET", keys[0], 1, keys[1], 1) == OK
        assert raw.call("RENAME", keys[0], keys[2]) == OK
        assert raw.call("PEXPIRE", keys[2], 200) == b":1\r\n"
        events = [("set", 0), ("set", 1), ("rename_from", 0), ("rename_to", 2), ("expire", 2), ("expired", 2)]
        expected = [bulks("pmessage", "__keyevent@0__:*", f"__keyevent@0__:{name}", keys[at]) for name, at in events]
        assert sorted(subscriber.reply() for _ in events) == sorted(expected)
    finally:
        assert raw.call("CONFIG", "SET", "notify-keyspace-events", "") == OK


def test_a_users_permissions_apply_on_every_node(proxy_trio, connect, keys):
    allowed, secrets = [f"app:{{{key}}}" for key in keys], [f"secret:{{{key}}}" for key in keys]
    define(proxy_trio.nodes[0], "app", "+@all -flushall ~app:*")
    raw, admin = connect(0), connect(1)
    assert admin.call("MSET", *(word for key in secrets for word in (key, "hidden"))) == OK
    assert raw.call("AUTH", "app", "pw") == OK
    assert raw.call("MSET", *(word for key in allowed for word in (key, 1))) == OK
    session = raw.call("CO.OPEN", allowed[0], 60_000).split()[-1]
    for request in (
        ("GET", secrets[1]),
        ("MSET", allowed[0], 2, secrets[1], 2),
        ("BLPOP", "app:list", secrets[2], 0),
        ("FLUSHALL",),
        ("CO.EXEC", allowed[0], "ONCE", session, 1, "ANYSLOT", "DO", 2, "DEL", secrets[1]),
        ("CO.EXEC", allowed[0], "ONCE", session, 1, "ANYSLOT", "IF", secrets[1], "VALUE", "hidden"),
    ):
        assert raw.call(*request).startswith(b"-NOPERM "), request
    # With one key the script runs at that key's primary, otherwise on this node.
    for declared in ([allowed[1]], allowed, []):
        script = ("EVAL", "return redis.call('GET', ARGV[1])", len(declared), *declared)
        assert raw.call(*script, allowed[1]) == b"$1\r\n1\r\n"
        reply = raw.call(*script, secrets[1])
        assert reply.startswith(b"-") and b"No permissions to access a key" in reply, declared
    assert raw.call("RPUSH", "app:list", keys[1]) == b":1\r\n"
    assert raw.call("SORT", "app:list", "BY", "nosort", "GET", "secret:{*}").startswith(b"-")
    assert admin.call("MGET", allowed[0], *secrets) == bulks(1, "hidden", "hidden", "hidden")


@pytest.mark.parametrize("port", ["client port", "proxy port"])
def test_a_batch_over_three_nodes_runs_once(proxy_trio, clients, keys, port):
    home = proxy_trio.nodes[0].port if port == "client port" else proxy_trio.nodes[1].proxy_port
    with redis.Redis(harness.HOST, home, decode_responses=True, protocol=2) as client:
        session = client.execute_command("CO.OPEN", keys[0], 60_000)
        increments = [word for key in keys for word in ("DO", 2, "INCR", key)]

        def batch(number, *words):
            return client.execute_command("CO.EXEC", keys[0], "ONCE", session, number, "ANYSLOT", *words)

        first = batch(1, *increments)
        assert first[::2] == [1, [1, 1, 1]]
        assert batch(1, *increments) == first
        conditions = ["IF", keys[1], "VALUE", 1, "IF", keys[2], "VALUE", 2]
        assert batch(2, *conditions, *increments) == [0, 1]
        clients[0].set(keys[2], 2)
        assert batch(2, *conditions, *increments) == [0, 1]
        assert batch(3, *conditions, *increments)[::2] == [1, [2, 2, 3]]
    assert clients[2].mget(keys) == ["2", "2", "3"]


def test_a_bad_batch_is_refused_and_changes_nothing(proxy_trio, connect, keys):
    proxy = connect(1)
    session = proxy.call("CO.OPEN", keys[0], 60_000).split()[-1]
    write = ("DO", 2, "INCR", keys[1])
    assert proxy.call("CO.EXEC", keys[0], "ONCE", session, 1, "ANYSLOT", *write).startswith(b"*3\r\n:1\r\n")
    too_many = [word for n in range(100) for word in ("DO", 2, "INCR", f"many{n}")]
    with Raw(proxy_trio.nodes[0].port) as direct, Raw(proxy_trio.nodes[2].port) as elsewhere:
        for raw in (proxy, direct):
            for words, error in (
                (("ANYSLOT", *write), b"-ERR syntax"),
                (("ONCE", session, 2, *write), b"-CROSSSLOT "),
                (("ONCE", session, 1, "ANYSLOT", *write, *write), b"-ERR "),
                (("ONCE", session, 2, "ANYSLOT", *write, "DO", 3, "RENAME", *keys[:2]), b"-CROSSSLOT "),
                (("ONCE", session, 2, "ANYSLOT", *write, "DO", 4, "SORT", keys[2], "BY", "w*"), b"-CROSSSLOT "),
                (("ONCE", session, 2, "ANYSLOT", *write, "DO", 3, "BLPOP", keys[2], 0), b"-ERR "),
                (("ONCE", session, 2, "ANYSLOT", *write, *too_many), b"-LIMIT "),
                (("ONCE", "0" * len(session), 2, "ANYSLOT", *write), b"-NOSESSION "),
            ):
                assert raw.call("CO.EXEC", keys[0], *words).startswith(error), words
        assert direct.call("CLIENT", "QUORUM", "W", 3) == OK
        assert direct.call("CO.EXEC", keys[0], "ONCE", session, 3, "ANYSLOT", "DO", 3, "SET", keys[1], 1).startswith(
            b"*"
        )
        assert elsewhere.call("CO.EXEC", keys[0], "ONCE", session, 2, "ANYSLOT", *write).startswith(b"-MOVED ")
    assert proxy.call("DBSIZE") == b":1\r\n" and proxy.call("GET", keys[1]) == b"$1\r\n1\r\n"
    assert_free(proxy, keys)


def test_a_lock_passes_to_a_client_that_waits_at_another_node(clients, connect, keys):
    holder, waiter, lock = connect(0), connect(2), keys[1]
    first, second = (raw.call("CO.OPEN", lock, 60_000).split()[-1] for raw in (holder, waiter))
    token = int(holder.call("CO.LOCK", lock, first, 1)[1:])
    assert token > 0
    assert waiter.call("CO.LOCK", lock, second, 1, "BLOCK", 20) == b":0\r\n"
    waiter.socket.sendall(encode(["CO.LOCK", lock, second, 1, "BLOCK", 30_000]))
    await_blocked(clients, 1)
    assert holder.call("CO.UNLOCK", lock, first, 1) == b":1\r\n"
    assert int(waiter.reply()[1:]) > token
    assert waiter.call("CO.UNLOCK", lock, second, 1) == b":1\r\n"


def test_a_transaction_beyond_a_limit_changes_and_holds_nothing(connect, keys):
    raw = connect(0)
    assert raw.call("SET", keys[0], "kept") == OK
    assert raw.call("DEL", *keys, *range(100_000)).startswith(b"-LIMIT ")
    assert raw.call("MSET", keys[0], bytes(33 << 20), keys[1], bytes(33 << 20)).startswith(b"-LIMIT ")
    for rest in ("while true do end", "redis.call('SET', 'undeclared' .. os.clock(), 1)"):
        assert raw.call("EVAL", f"redis.call('DEL', KEYS[1]) {rest}", 3, *keys).startswith(b"-LIMIT ")
    assert raw.call("KEYS", "*") == bulks(keys[0]) and raw.call("GET", keys[0]) == b"$4\r\nkept\r\n"
    assert_free(raw, keys)


def test_a_client_that_disconnects_in_a_transaction_leaves_nothing_held(clients, connect, keys):
    requests = [("WATCH", *keys), ("MULTI",), *(("INCR", key) for key in keys), ("EXEC",)]
    for index, sent in itertools.product(range(3), range(1, len(requests) + 1)):
        with connect(index) as raw:
            for request in requests[: sent - 1]:
                raw.call(*request)
            raw.socket.sendall(encode(requests[sent - 1]))
        assert len(set(clients[index - 1].mget(keys))) == 1, "it has run on all nodes or on none"
    assert len(set(clients[0].pipeline().incr(keys[0]).incr(keys[1]).incr(keys[2]).execute())) == 1


def test_a_push_waits_for_the_earlier_writes_of_its_pipeline(proxy_trio, connect, keys):
    producer, consumer = connect(0), connect(2)
    with Raw(proxy_trio.nodes[1].port) as slow:
        assert slow.call("CLIENT", "PAUSE", 300, "WRITE") == OK
    producer.socket.sendall(encode(["SET", keys[1], "job"]) + encode(["LPUSH", keys[2], keys[1]]))
    assert consumer.call("BRPOP", keys[2], 0) == bulks(keys[2], keys[1])
    assert consumer.call("GET", keys[1]) == b"$3\r\njob\r\n"
    assert [producer.reply(), producer.reply()] == [OK, b":1\r\n"]


def test_concurrent_scripts_may_name_a_key_after_a_counter(clients, keys):
    add_job = """local id = redis.call('INCR', KEYS[1])
        redis.call('SET', 'job:' .. id, 1)
        return redis.call('LPUSH', KEYS[2], id)"""
    with ThreadPoolExecutor(24) as pool:
        lengths = pool.map(lambda index: clients[index % 3].eval(add_job, 2, *keys[:2]), range(120))
        assert sorted(lengths) == list(range(1, 121))
    assert clients[0].exists(*(f"job:{number}" for number in range(1, 121))) == 120


def test_a_pop_that_was_delayed_until_its_client_is_gone_takes_nothing(proxy_trio, connect, keys):
    raw, gone = connect(0), connect(0)
    assert raw.call("RPUSH", keys[1], "element") == b":1\r\n"
    with Raw(proxy_trio.nodes[1].port) as slow:
        assert slow.call("CLIENT", "PAUSE", 300, "WRITE") == OK
    gone.socket.sendall(encode(["BRPOP", keys[1], keys[2], 0]))
    gone.__exit__()
    assert raw.call("RPUSHX", keys[1], "another") == b":2\r\n"
    assert transaction(raw, ("LLEN", keys[1]), ("DEL", keys[2])) == b"*2\r\n:2\r\n:0\r\n"
