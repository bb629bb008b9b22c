"""Shards share connections and threads, and still do not wait for each other."""

import itertools
import select
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
import redis
from redis.crc import key_slot

import harness
from harness import Raw, eventually
from test_tls import Certificates

OK = b"+OK\r\n"


@contextmanager
def nodes_of(shard_counts, *settings):
    with harness.Cluster(settings=settings, proxy=True) as cluster:
        cluster.nodes = [cluster.new_node(shards=shards).start() for shards in shard_counts]
        yield cluster.form(cluster.nodes) if len(shard_counts) > 1 else cluster


def info(node):
    with redis.Redis(harness.HOST, node.port) as client:
        return client.info()


def key_at(cluster, node, shard, shards):
    keys = (key for key in map(str, itertools.count()) if key_slot(key.encode()) // 16 % shards == shard)
    return next(key for key in keys if cluster.node_of(key) is node)


def one_per_thread(node, shards, stack):
    """A new client goes to the first thread that has the fewest."""
    eventually("the earlier clients have left", lambda: info(node)["connected_clients"] == 1)
    time.sleep(0.3)
    clients = [stack.enter_context(Raw(node.port)) for _ in range(shards)]
    assert all(client.call("PING") == b"+PONG\r\n" for client in clients)
    return clients


@pytest.mark.parametrize(("runtime", "busy"), [("auto", 1), ("epoll", 1), ("auto", 2)])
def test_busy_shards_do_not_stop_the_commits_of_their_lane(runtime, busy):
    # Without a threshold, a script keeps its thread and its shard.
    with nodes_of([4, 4], "--runtime", runtime, "--busy-reply-threshold", 0) as cluster, ExitStack() as stack:
        node, other = cluster.nodes
        keys = [key_at(cluster, node, shard, 4) for shard in range(4)]
        remote_key = key_at(cluster, other, 3, 4)
        clients, remote = one_per_thread(node, 4, stack), stack.enter_context(Raw(other.port))
        for client, key in zip(clients[:busy], keys, strict=False):
            client.socket.sendall(harness.encode(["EVAL", "while true do end", 1, key]))
        time.sleep(0.1)
        for count in range(1, 200):
            # Each needs both copies: the busy node is the primary of one, and the replica of the other.
            assert clients[3].call("INCR", keys[2]) == remote.call("INCR", remote_key) == b":%d\r\n" % count
        assert not select.select([client.socket for client in clients[:busy]], [], [], 0)[0], "the scripts still run"


def test_a_gathered_client_takes_its_long_script_to_another_thread():
    with nodes_of([4, 4], "--busy-reply-threshold", 0) as cluster, ExitStack() as stack:
        node = cluster.nodes[0]
        busy_key, key = key_at(cluster, node, 3, 4), key_at(cluster, node, 2, 4)
        clients = one_per_thread(node, 32, stack)

        def gather():
            for _ in range(20):
                for client in clients:
                    client.socket.sendall(harness.encode(["SET", key, 1]))
                assert all(client.reply() == OK for client in clients)
            return int(clients[0].call("INFO", "stats").split(b"total_client_moves:")[1].split()[0]) >= 24

        eventually("the clients are gathered", gather)
        clients[3].socket.sendall(harness.encode(["EVAL", "while true do end", 1, busy_key]))
        time.sleep(0.1)
        assert all(client.call("SET", key, 2) == OK for client in clients[::2])


def test_a_pipeline_over_eight_shards_needs_few_sends():
    with nodes_of([8, 8, 8]) as cluster:
        node = cluster.nodes[0]
        keys = [key_at(cluster, node, shard, 8) for shard in range(8)]
        before = info(node)
        with Raw(node.port) as client:
            for _ in range(500):
                client.socket.sendall(b"".join(harness.encode(["SET", key, 1]) for key in keys))
                assert [client.reply() for _ in keys] == [OK] * 8
        after = info(node)
    grown = {name: after[name] - before[name] for name in after if name.startswith(("total_repl_", "total_log_"))}
    assert 2 * 3900 <= grown["total_repl_records"] <= 2 * grown["total_log_records"]
    assert 500 <= grown["total_repl_sends"] < 4000, "a connection per shard would need a send per record"
    assert after["records_per_log_write"] >= 1 and after["records_per_repl_send"] > 2


def test_nodes_with_different_numbers_of_lanes_keep_all_writes_through_restarts():
    with nodes_of([9, 2, 17]) as cluster:
        values = {f"key:{n}": bytes([n % 251]) * (9 << 20 if n < 2 else 50) for n in range(600)}
        with redis.Redis(harness.HOST, cluster.nodes[0].proxy_port) as client:
            assert all(client.set(key, value) for key, value in values.items())
        for node, shards in zip(cluster.nodes[::2], [12, 3], strict=True):
            node.kill()
            node.argv += ["--shards", str(shards)]
            node.start()
            eventually("all copies are in sync", lambda: harness.admin(cluster.nodes[1], "status"))
        with redis.Redis(harness.HOST, cluster.nodes[2].proxy_port) as client:
            assert all(client.getset(key, "") == value for key, value in values.items())


@pytest.mark.parametrize("way", ["plain", "epoll", "tls", "proxy"])
def test_a_connection_keeps_its_state_when_it_moves_between_threads(way, tmp_path):
    settings, tls_port = ["--runtime", "epoll" if way == "epoll" else "auto"], harness.free_port()
    if way == "tls":
        certificates = Certificates(tmp_path)
        settings += ["--tls-port", tls_port, "--tls-auth-clients", "no", *certificates.settings]
    with nodes_of([4, 4] if way == "proxy" else [4], *settings) as cluster, ExitStack() as stack:
        node = cluster.nodes[0]
        port = {"tls": tls_port, "proxy": node.proxy_port}.get(way, node.port)
        clients, admin = [stack.enter_context(Raw(port)) for _ in range(32)], stack.enter_context(Raw(node.port))
        for number, client in enumerate(clients):
            if way == "tls":
                context = ssl.create_default_context(cafile=certificates.ca)
                client.socket = context.wrap_socket(client.socket, server_hostname=harness.HOST)
                client.file = client.socket.makefile("rb")
            assert client.call("CLIENT", "SETNAME", f"c{number}") == client.call("SELECT", number % 2) == OK
        ids, counts = [client.call("CLIENT", "ID") for client in clients], itertools.count(1)
        watchers = clients[:4]
        assert all(client.call("WATCH", "watched") == OK for client in watchers)

        def load_until(moves):
            deadline = time.monotonic() + 60
            while info(node)["total_client_moves"] < moves:
                assert time.monotonic() < deadline, "the connections do not move"
                for count in itertools.islice(counts, 10):
                    # A connection may also move in the middle of a request.
                    for part in (slice(count % 20), slice(count % 20, None)):
                        for number, client in enumerate(clients):
                            client.socket.sendall(harness.encode(["INCR", f"counter:{number // 2}"])[part])
                    assert [client.reply() for client in clients] == [b":%d\r\n" % count] * len(clients)

        load_until(12)
        assert admin.call("CLIENT", "KILL", "ID", int(ids.pop()[1:])) == b":1\r\n"
        with pytest.raises(OSError):
            clients.pop().call("PING")
        assert admin.call("CONFIG", "SET", "gather-clients", "no") == OK
        load_until(22)
        assert [client.call("CLIENT", "ID") for client in clients] == ids
        assert clients[9].call("CLIENT", "GETNAME") == b"$2\r\nc9\r\n"
        assert clients[8].call("SET", "watched", 1) == clients[9].call("SET", "watched", 1) == OK
        assert all((client.call("MULTI"), client.call("EXEC")) == (OK, b"*-1\r\n") for client in watchers)


def test_scripts_with_and_without_the_script_lock_are_atomic_and_none_starves():
    declared = "return redis.call('incr', KEYS[1]) + redis.call('decr', KEYS[2])"
    undeclared = "return redis.call('incr', ARGV[1]) + redis.call('decr', ARGV[2])"
    with nodes_of([8]) as cluster:
        rounds = [0] * 16

        def work(number):
            script = [declared, 2] if number % 4 == 0 else [undeclared, 0]
            pipeline = harness.encode(["EVAL", *script, *(["a", "b"] if number % 3 else ["b", "a"])]) * 16
            with Raw(cluster.nodes[0].port) as client:
                # All keep going until the slowest is done.
                while min(rounds) < 30 and rounds[number] < 20_000:
                    client.socket.sendall(pipeline)
                    assert [client.reply() for _ in range(16)] == [b":0\r\n"] * 16
                    rounds[number] += 1

        with ThreadPoolExecutor(16) as pool:
            list(pool.map(work, range(16)))
    assert max(rounds) < 20_000


def test_a_script_with_declared_keys_does_not_wait_for_another_script():
    with nodes_of([2], "--busy-reply-threshold", 0) as cluster, ExitStack() as stack:
        slow, quick, blocked = (stack.enter_context(Raw(cluster.nodes[0].port)) for _ in range(3))
        slow.socket.sendall(harness.encode(["EVAL", "while true do end", 1, "slow"]))
        blocked.socket.sendall(harness.encode(["BLMOVE", "a", "b", "LEFT", "LEFT", 0]))
        eventually("it blocks", lambda: b"flags=b" in quick.call("CLIENT", "LIST"))
        assert quick.call("EVAL", "return redis.call('rpush', KEYS[1], 'job')", 1, "a") == b":1\r\n"
        assert blocked.reply() == quick.call("LPOP", "b") == b"$3\r\njob\r\n"
        eventually("the slow one still runs", lambda: quick.call("SCRIPT", "KILL") == OK)


def test_an_idle_member_of_64_shards_takes_little_disk_and_keeps_its_slots():
    with nodes_of([64, 2]) as cluster:
        node = cluster.nodes[0]
        assert sum(path.stat().st_blocks * 512 for path in node.directory.rglob("*.log")) <= 256 << 20
        key = key_at(cluster, node, 37, 64)
        with Raw(node.port) as client:
            # It expires while its shard dozes, and after more than one lease.
            assert client.call("SET", key, 1, "PX", 3000 + harness.LONG_LEASE_MS) == OK
            time.sleep(3 + harness.LONG_LEASE_MS / 1000)
            eventually("it expires", lambda: info(node)["expired_keys"] == 1)
            assert client.call("SET", key, 2) == OK
