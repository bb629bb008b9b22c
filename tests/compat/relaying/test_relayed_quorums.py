"""A connection's own W and R where its requests are relayed: in a standalone cluster, and on the proxy port."""

import signal
from contextlib import ExitStack, contextmanager

import pytest
from redis.crc import key_slot

import harness
from deployment import primary_of
from harness import eventually
from ports import Client, Error, ask, info, multi, tags_at
from test_quorums import ranges

SET_ALL = "for _, key in ipairs(KEYS) do redis.call('SET', key, 1) end return 1"


@contextmanager
def standalone(**options):
    """The cluster, the primary of database 0, and its replicas."""
    with harness.Cluster(shards=3, **options).create(3, "--standalone", "--server-scope", "node") as cluster:
        primary = primary_of(cluster)
        yield cluster, primary, *(node for node in cluster.nodes if node is not primary)


def connect(port, *quorums, readonly=False):
    client = Client(port)
    if quorums:
        assert client.call("CLIENT", "QUORUM", *quorums) == "OK"
    if readonly:
        assert client.call("READONLY") == "OK"
    return client


def set_write_timeout(nodes, ms):
    for node in nodes:
        assert ask(node.port, "CONFIG", "SET", "write-timeout", ms) == "OK"


def code(reply):
    return reply.text.split()[0] if isinstance(reply, Error) else None


def writes(port, a, b):
    """Requests of each kind, on keys that begin with `a` and `b`."""
    assert ask(port, "RPUSH", f"{a}list", "job") > 0
    session = ask(port, "CO.OPEN", a, 60_000)
    return [
        [("SET", f"{a}1", 1)],
        [("MSET", f"{a}2", 1, f"{b}2", 1)],
        [("EVAL", SET_ALL, 1, f"{a}3")],
        [("EVAL", SET_ALL, 2, f"{a}4", f"{b}4")],
        multi(("INCR", f"{a}5")),
        multi(("INCR", f"{a}6"), ("INCR", f"{b}6"), ("PUBLISH", "news", 1)),
        [("BLPOP", f"{a}list", 0)],
        [("CO.LOCK", f"{a}lock{session}", session, 1, "BLOCK", 0)],
    ]


def last_replies(port, kinds, *quorums):
    """Sends all at once, each on a connection of its own."""
    with ExitStack() as stack:
        clients = [stack.enter_context(connect(port, *quorums)) for _ in kinds]
        for client, requests in zip(clients, kinds, strict=True):
            client.send(*requests)
        return [client.replies(len(requests))[-1] for client, requests in zip(clients, kinds, strict=True)]


def assert_writes_need_third_copy(ports, tags, running, third):
    for port in ports:
        assert not any(map(code, last_replies(port, writes(port, *tags), "W", 3)))
    kinds = {port: writes(port, *(f"{tag}{port}" for tag in tags)) for port in ports}
    set_write_timeout(running, 500)
    third.suspend()
    for port in ports:
        # A blocking pop waits for the copy to return once the primary has given it up.
        bounded = [[(*kind[0][:2], 2)] if kind[0][0] == "BLPOP" else kind for kind in kinds[port]]
        for requests, reply in zip(bounded, last_replies(port, bounded, "W", 3), strict=True):
            assert code(reply) in ("NOQUORUM", "NOREPLICAS", "TRYAGAIN") or reply is None, (requests, reply)
    eventually("the cluster's W is met", lambda: all(ask(port, "SET", tags[0], 1) == "OK" for port in ports))


def test_each_kind_of_write_waits_for_the_connections_quorum_at_any_node():
    with standalone() as (_, primary, replica, third):
        with connect(replica.port, "W", 3) as client:
            assert client.pipeline(("SET", "a", 1), ("FLUSHALL",), ("CLIENT", "QUORUM")) == [
                "OK",
                "OK",
                ["w", 3, "r", 2],
            ]
        assert_writes_need_third_copy([primary.port, replica.port], ["{a}", "{b}"], [primary, replica], third)


def test_the_proxy_port_counts_the_copies_of_transactions_across_nodes():
    with harness.Cluster(proxy=True).create(3) as cluster:
        first, second, third = cluster.nodes
        tags = [tags_at(node)[0] for node in (first, second)]
        assert_writes_need_third_copy([second.proxy_port], tags, [first, second], third)


def test_a_repeated_request_waits_for_the_copies_of_its_first_attempt():
    with standalone() as (_, primary, replica, third), connect(replica.port, "W", 3) as client:
        once = ("CO.EXEC", "key", "ONCE", client.call("CO.OPEN", "key", 60_000), 1, "DO", 2, "INCR", "key")
        third.suspend()
        assert ask(primary.port, *once)[-1] == [1]
        set_write_timeout([primary, replica], 300)
        assert all(map(code, last_replies(replica.port, [[once], multi(once)], "W", 3)))
        third.child.send_signal(signal.SIGCONT)
        assert eventually("it has its copies", lambda: not code(reply := client.call(*once)) and reply)[-1] == [1]


def test_a_batch_on_any_slots_counts_the_copies_of_them_all():
    with harness.Cluster(proxy=True).create(4) as cluster:
        first, *_, last = cluster.nodes
        runs = ranges(first)

        def key_with(is_wanted):
            slots = {
                slot for run in runs if is_wanted(run["replicas"]) for slot in range(run["first"], run["last"] + 1)
            }
            return next(key for key in map(str, range(1000)) if key_slot(key.encode()) in slots)

        whole = key_with(lambda nodes: last.address not in nodes)
        lacking = key_with(lambda nodes: last.address in nodes[1:])
        with connect(first.proxy_port, "W", 3) as client:
            session = client.call("CO.OPEN", whole, 60_000)
            last.suspend()
            client.send(("CO.EXEC", whole, "ONCE", session, 1, "ANYSLOT", "DO", 2, "INCR", lacking))
            eventually("it is committed", lambda: ask(first.proxy_port, "GET", lacking) == "1")
            assert not client.has_input(0.3)
            last.child.send_signal(signal.SIGCONT)
            assert client.reply()[-1] == [1]


def test_a_blocked_pop_waits_for_the_quorum_too():
    with standalone() as (_, primary, replica, third), connect(primary.port, "W", 3) as worker:
        worker.send(("BLPOP", "jobs", 0))
        eventually("it blocks", lambda: info(primary, "clients")["blocked_clients"] == "1")
        third.suspend()
        assert ask(replica.port, "RPUSH", "jobs", "job") == 1
        assert not worker.has_input(0.3)
        third.child.send_signal(signal.SIGCONT)
        assert worker.reply() == ["jobs", "job"]


def test_a_write_that_survives_a_failover_is_acknowledged_once_it_has_its_copies_again():
    with standalone(lease_ms=harness.SHORT_LEASE_MS) as (cluster, primary, replica, third):
        set_write_timeout(cluster.nodes, 60_000)
        with connect(replica.port, "W", 3) as client:
            client.socket.settimeout(90)
            assert client.call("INCR", "count") == 1
            third.suspend()
            # Unlike a plain write, a script runs even if the primary has already given the third copy up.
            client.send(("EVAL", "return redis.call('INCR', KEYS[1])", 1, "count"))
            eventually("it is committed", lambda: ask(primary.port, "GET", "count") == "2")
            primary.kill()
            third.child.send_signal(signal.SIGCONT)
            eventually("a new primary serves", lambda: ask(replica.port, "GET", "count") == "2")
            assert not client.has_input(0.3)
            primary.start()
            assert client.reply() == 2
            assert client.call("GET", "count") == "2"


def test_a_lower_quorum_answers_before_the_commit():
    with standalone() as (_, primary, *replicas), connect(primary.port, "W", 1) as client:
        assert client.pipeline(("SET", "views", 1), ("WAIT", 2, 0)) == ["OK", 2]
        for replica in replicas:
            replica.suspend()
        assert client.pipeline(("INCR", "views"), ("WAIT", 1, 50)) == [2, 0]


def is_read_at(node, client):
    before = info(node, "stats")["keyspace_hits"]
    assert client.call("EXISTS", "key") == 1
    return info(node, "stats")["keyspace_hits"] != before


@pytest.mark.remote_reads
def test_strong_reads_at_a_copy_keep_the_order_of_a_pipeline():
    with standalone() as (cluster, primary, replica, _), connect(replica.port, readonly=True) as client:
        cluster.admin("quorum", "--read-quorum", 1)
        cluster.settled()
        assert client.pipeline(("SET", "key", 0), ("CLIENT", "QUORUM")) == ["OK", ["w", 2, "r", 2]]
        eventually("the copy answers", lambda: is_read_at(replica, client))
        for value in range(1, 100, 2):
            assert ask(primary.port, "INCR", "key") == value
            # `WAIT` lets the write end, so that the last read is at the copy again.
            replies = client.pipeline(("GET", "key"), ("INCR", "key"), ("WAIT", 0, 0), ("GET", "key"))
            assert [replies[0], replies[3]] == [str(value), str(value + 1)]
        assert client.pipeline(("INCR", "key"), ("MGET", "key", "other"), ("DBSIZE",)) == [101, ["101", None], 1]
        assert client.call("CLIENT", "QUORUM", "W", 1) == "OK"
        assert not is_read_at(replica, client), "the copy may lack a write that has been acknowledged"


@pytest.mark.remote_reads
@pytest.mark.parametrize("mode", ["unsharded", pytest.param("sharded", marks=pytest.mark.long)])
def test_only_eventual_reads_go_on_without_the_primary(mode):
    with standalone() as (cluster, *_):
        if mode == "sharded":
            cluster.admin("database", "shard", 0)
        with Client(cluster.nodes[0].port) as plain:
            assert plain.pipeline(("SET", "key", 1), ("WAIT", 2, 0)) == ["OK", 2]
            primary = eventually(
                "a node executes", lambda: next((n for n in cluster.nodes if is_read_at(n, plain)), None)
            )
        replica = next(node for node in cluster.nodes if node is not primary)
        with ExitStack() as stack:
            eventual, watching = (stack.enter_context(connect(replica.port, "R", 1, readonly=True)) for _ in range(2))
            strong = stack.enter_context(connect(replica.port, readonly=True))
            assert watching.call("WATCH", "key") == "OK"
            eventually("the copy answers", lambda: eventual.call("GET", "key") == "1" and is_read_at(replica, eventual))
            primary.suspend()
            for client in (strong, watching):
                client.send(("GET", "key"))
            assert eventual.call("GET", "key") == "1"
            assert not strong.has_input(0.2)
            assert not watching.has_input()
            primary.child.send_signal(signal.SIGCONT)
            assert [strong.reply(), watching.reply()] == ["1", "1"]
