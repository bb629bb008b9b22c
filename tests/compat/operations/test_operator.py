"""What an operator does with one node, beside a Redis where the answer is the same: watching, pausing, cutting off, timing."""

import contextlib
import os
import re
import signal
import socket
import stat
import time
from pathlib import Path

import harness
import pytest


@pytest.fixture
def both(node, redis_server):
    """A connection to either, ours first; both servers empty and with their usual settings."""
    with harness.Raw(node.port) as ours, harness.Raw(redis_server.port) as theirs:
        for raw in (ours, theirs):
            assert raw.call("FLUSHALL") == b"+OK\r\n"
            assert raw.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000) == b"+OK\r\n"
            assert raw.call("SLOWLOG", "RESET") == b"+OK\r\n"
        yield ours, theirs


def port_of(raw):
    return raw.socket.getpeername()[1]


def another(raw):
    return harness.Raw(port_of(raw))


def bulk(reply):
    return reply.split(b"\r\n", 1)[1].removesuffix(b"\r\n")


def test_a_monitor_sees_what_all_others_ask(both):
    seen = []
    for raw in both:
        with another(raw) as monitor, another(raw) as worker:
            assert monitor.call("MONITOR") == b"+OK\r\n"
            # Keys of any shard, and one request that no shard executes.
            for args in (["SET", "k", 'a "b"\r\n\x00\xff'.encode("latin1")], ["get", "k"], ["MSET", "x", 1, "y", 2], ["PING"]):
                worker.call(*args)
            worker.call("CONFIG", "GET", "port")
            worker.call("AUTH", "default", "secret")
            worker.call("NOSUCH")
            # Of a transaction what is executed is shown, when it is: not what is discarded, and not what a watched key stops.
            for args in (["MULTI"], ["SET", "k", 1], ["MSET", "x", 1, "y", 2], ["SELECT", 1], ["GET", "k"], ["SELECT", 0], ["exec"]):
                worker.call(*args)
            for args in (["MULTI"], ["SET", "k", 2], ["INCR", "k"], ["EXEC"], ["MULTI"], ["SET", "k", 3], ["DISCARD"]):
                worker.call(*args)
            for args in (["WATCH", "k"], ["SET", "k", 4], ["MULTI"], ["GET", "k"], ["EXEC"]):
                worker.call(*args)
            worker.call("ECHO", "end")
            lines = []
            while not lines or b'"end"' not in lines[-1]:
                lines.append(monitor.reply())
            assert all(re.match(rb'\+\d{10}\.\d{6} \[\d 127\.0\.0\.1:\d+\] "', line) for line in lines), lines
            seen.append([re.sub(rb"^\S+ \[(\d)[^\]]*\]", rb"\1", line) for line in lines])
            # It may leave; from then on it is a client as others are.
            assert monitor.call("RESET") == b"+RESET\r\n"
            assert monitor.call("GET", "k").startswith(b"$")
    assert seen[0] == seen[1]


def test_a_monitor_cannot_use_keys(both):
    for raw in both:
        with another(raw) as monitor:
            monitor.call("MONITOR")
            # Its own requests are among the lines.
            monitor.socket.sendall(harness.encode(["GET", "k"]))
            replies = [monitor.reply()]
            while not replies[-1].startswith(b"-"):
                replies.append(monitor.reply())
            assert replies[-1] == b"-ERR Replica can't interact with the keyspace\r\n"


def test_replies_can_be_switched_off(both):
    answers = []
    for raw in both:
        with another(raw) as client:
            requests = [
                ["PING"],
                ["CLIENT", "REPLY", "SKIP"],
                ["SET", "{a}1", 1],
                ["GET", "{a}1"],
                ["CLIENT", "REPLY", "OFF"],
                ["GET", "{b}1"],
                ["MGET", "{a}1", "{b}1", "{c}1", "{d}1"],
                ["NOSUCH"],
                ["CLIENT", "REPLY", "SKIP"],
                ["INCR", "{a}1"],
                ["CLIENT", "REPLY", "ON"],
                ["MGET", "{a}1", "{b}1"],
            ]
            answers.append(client.exchange(b"".join(map(harness.encode, requests))))
    assert answers[0] == answers[1]


def test_paused_writes_wait_and_reads_do_not(both):
    for raw in both:
        with another(raw) as writer, another(raw) as reader:
            assert raw.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"+OK\r\n"
            writer.socket.sendall(harness.encode(["SET", "paused", 1]))
            assert reader.call("GET", "paused") == b"$-1\r\n"
            harness.eventually("the writer waits", lambda: b"blocked_clients:1\r\n" in reader.call("INFO", "clients"))
            assert raw.call("CLIENT", "UNPAUSE") == b"+OK\r\n"
            assert writer.reply() == b"+OK\r\n"
            assert reader.call("GET", "paused") == b"$1\r\n1\r\n"


def test_all_clients_wait_until_a_pause_is_over(both):
    for raw in both:
        with another(raw) as reader:
            before = time.monotonic()
            assert raw.call("CLIENT", "PAUSE", 300) == b"+OK\r\n"
            assert reader.call("PING") == b"+PONG\r\n"
            assert time.monotonic() - before >= 0.29


def test_a_client_that_waits_can_be_killed(both):
    ours, _ = both
    with another(ours) as writer:
        number = int(writer.call("CLIENT", "ID")[1:])
        ours.call("CLIENT", "PAUSE", 100_000, "WRITE")
        writer.socket.sendall(harness.encode(["SET", "paused", 1]))
        harness.eventually("the writer waits", lambda: b"blocked_clients:1\r\n" in ours.call("INFO", "clients"))
        assert ours.call("CLIENT", "KILL", "ID", number) == b":1\r\n"
        assert writer.file.read() == b""
        harness.eventually("it is gone", lambda: ours.call("CLIENT", "LIST", "ID", number) == b"$0\r\n\r\n")
        ours.call("CLIENT", "UNPAUSE")
    assert ours.call("GET", "paused") == b"$-1\r\n"


def test_the_slow_log_has_what_took_long(both):
    for raw in both:
        with another(raw) as client:
            client.call("CLIENT", "SETNAME", "sluggish")
            raw.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
            client.call("SET", "k", "v" * 200)
            # Of one slot: each shard notes its own part of a command.
            client.call("DEL", *(f"{{t}}{n}" for n in range(40)))
            raw.call("CONFIG", "SET", "slowlog-log-slower-than", -1)
            client.call("GET", "k")
    entries = []
    for raw in both:
        # Newest first; the settings' own requests are there as well.
        reply = raw.call("SLOWLOG", "GET", -1)
        assert b"sluggish" in reply and re.search(rb"\r\n\$15\r\n127\.0\.0\.1:\d+\r\n|\r\n\$1\d\r\n127", reply)
        args = [part.split(b"\r\n$")[0] for part in reply.split(b"\r\n*6\r\n")]
        assert args
        shown = re.findall(rb"\*\d+\r\n\$\d+\r\n(?:SET|DEL)\r\n.*?(?=\r\n\$\d+\r\n127)", reply, re.DOTALL)
        entries.append(shown)
        length = int(raw.call("SLOWLOG", "LEN")[1:])
        assert length >= 3
        raw.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000)
    assert entries[0] == entries[1] and len(entries[0]) >= 2


def test_commands_are_counted_and_timed(both):
    stats = []
    for raw in both:
        assert raw.call("CONFIG", "RESETSTAT") == b"+OK\r\n"
        for n in range(50):
            raw.call("SET", f"k{n}", n)
            raw.call("LPUSH", "list", n)
        raw.call("LPUSH", "k1", 1)
        raw.call("LPUSH")
        raw.call("NOSUCH")
        raw.call("CONFIG", "GET", "port")
        raw.call("config", "get", "port")
        raw.call("CONFIG", "GET")
        raw.call("CONFIG", "SET", "nosuch", 1)
        raw.call("CLIENT", "NOSUCH")
        raw.call("OBJECT", "ENCODING", "k1")
        info = raw.call("INFO", "everything").decode()
        counts = {}
        for name in ("set", "lpush", r"config\|get", r"config\|set", r"object\|encoding"):
            found = re.search(rf"cmdstat_{name}:calls=(\d+),usec=(\d+),usec_per_call=([\d.]+),rejected_calls=(\d+),failed_calls=(\d+)", info)
            calls, usec, per_call, rejected, failed = found.groups()
            assert int(usec) > 0 or int(calls) < 3
            # Both are rounded.
            assert abs(float(per_call) - int(usec) / int(calls)) < 0.1 + 1 / int(calls)
            counts[name] = (calls, rejected, failed)
            percentiles = re.search(rf"latency_percentiles_usec_{name}:p50=([\d.]+),p99=([\d.]+),p99\.9=([\d.]+)", info)
            values = [float(value) for value in percentiles.groups()]
            assert 0 < values[0] <= values[1] <= values[2]
        counts["errors"] = sorted(re.findall(r"errorstat_\w+:count=\d+", info))
        # A container is not called.
        assert not re.search(r"(cmdstat|usec)_(config|object|client):", info), info
        stats.append(counts)
        # A container stands for its subcommands.
        for name in (b"config|get", b"CONFIG"):
            assert b"$10\r\nconfig|get\r\n*4\r\n$5\r\ncalls\r\n:2\r\n" in raw.call("LATENCY", "HISTOGRAM", name)
        assert b"config|set" in raw.call("LATENCY", "HISTOGRAM", "config")
        histogram = raw.call("LATENCY", "HISTOGRAM", "set")
        assert histogram.startswith(b"*2\r\n$3\r\nset\r\n*4\r\n$5\r\ncalls\r\n:50\r\n$14\r\nhistogram_usec\r\n*"), histogram
    assert stats[0] == stats[1]


def test_who_does_not_read_is_cut_off(both):
    """By the hard limit for one reply, by the soft one for replies that stay for too long."""
    for raw in both:
        raw.call("SET", "large", b"x" * 8_000_000)
        for limit, seconds in (("normal 1000000 0 0", 10), ("normal 0 100000 1", 15)):
            assert raw.call("CONFIG", "SET", "client-output-buffer-limit", limit) == b"+OK\r\n"
            with another(raw) as lazy:
                number = int(lazy.call("CLIENT", "ID")[1:])
                with contextlib.suppress(ConnectionError):  # It may be cut off while it asks.
                    for _ in range(20):
                        lazy.socket.sendall(harness.encode(["GET", "large"]))
                is_gone = lambda: raw.call("CLIENT", "LIST", "ID", number) == b"$0\r\n\r\n"
                harness.eventually(f"it is cut off by {limit}", is_gone, seconds)
        assert raw.call("CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0") == b"+OK\r\n"
        info = raw.call("INFO", "stats")
        if raw is both[0]:
            assert b"client_output_buffer_limit_disconnections:2\r\n" in info


def test_who_pipelines_and_does_not_read_is_cut_off_by_the_hard_limit(both):
    for raw in both:
        raw.call("SET", "k", b"x" * 100)
        assert raw.call("CONFIG", "SET", "client-output-buffer-limit", "normal 8000000 0 0") == b"+OK\r\n"
        with another(raw) as lazy:
            lazy.socket.settimeout(30)
            with pytest.raises(ConnectionError):
                while True:
                    lazy.socket.sendall(harness.encode(["GET", "k"]) * 10_000)
        assert raw.call("CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0") == b"+OK\r\n"


def test_a_request_without_end_is_cut_off(both):
    for raw in both:
        assert raw.call("CONFIG", "SET", "client-query-buffer-limit", 1_048_576) == b"+OK\r\n"
        with another(raw) as endless:
            with contextlib.suppress(ConnectionError):
                endless.socket.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100000000\r\n" + b"x" * 5_000_000)
                assert endless.file.read() == b""
        assert raw.call("CONFIG", "SET", "client-query-buffer-limit", "1gb") == b"+OK\r\n"
        assert raw.call("EXISTS", "k") == b":0\r\n"


def test_settings_change_together_or_not_at_all(both):
    for raw in both:
        assert raw.call("CONFIG", "SET", "timeout", 100, "maxclients", 500) == b"+OK\r\n"
        assert raw.call("CONFIG", "SET", "timeout", 200, "maxclients", "many").startswith(b"-ERR CONFIG SET failed")
        assert raw.call("CONFIG", "GET", "timeout") == b"*2\r\n$7\r\ntimeout\r\n$3\r\n100\r\n"
        assert raw.call("CONFIG", "SET", "timeout", 0, "maxclients", 10_000) == b"+OK\r\n"


def test_too_many_clients_are_told_so(both):
    for raw in both:
        harness.eventually("earlier clients are gone", lambda: b"connected_clients:1\r\n" in raw.call("INFO", "clients"))
        assert raw.call("CONFIG", "SET", "maxclients", 3) == b"+OK\r\n"
        with another(raw) as first, another(raw) as second:
            assert first.call("PING") == b"+PONG\r\n"
            harness.eventually("three are connected", lambda: second.call("PING") == b"+PONG\r\n")
            with another(raw) as fourth:
                assert fourth.file.read() == b"-ERR max number of clients reached\r\n"
            assert second.call("PING") == b"+PONG\r\n"
        assert raw.call("CONFIG", "SET", "maxclients", 10_000) == b"+OK\r\n"


@contextlib.contextmanager
def own_node(*settings, shards=2):
    """A node with settings of its own, in a workspace of its own."""
    with harness.Workspace() as path:
        node = harness.carousel(path, shards=shards)
        node.argv += [str(word) for word in settings]
        node.start()
        yield node


class OverUnix(harness.Raw):
    """A connection by a Unix socket."""

    def __init__(self, path):
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.settimeout(20)
        self.socket.connect(str(path))
        self.file = self.socket.makefile("rb")


@pytest.mark.parametrize("runtime", ["uring", "epoll"])
def test_clients_come_by_a_unix_socket(runtime, tmp_path):
    path = tmp_path / "c.sock"
    with own_node("--unixsocket", path, "--unixsocketperm", 700, "--runtime", runtime) as node:
        assert stat.S_IMODE(path.stat().st_mode) == 0o700
        with OverUnix(path) as client, OverUnix(path) as other, harness.Raw(node.port) as tcp:
            large = b"x" * 5_000_000
            for raw in (client, other):
                assert raw.call("SET", "large", large) == b"+OK\r\n"
                assert raw.call("GET", "large") == b"$5000000\r\n" + large + b"\r\n"
            line = client.call("CLIENT", "INFO").decode()
            assert f" addr={path}:0 laddr={path}:0 " in line and " flags=U " in line
            number = int(other.call("CLIENT", "ID")[1:])
            assert tcp.call("CLIENT", "KILL", "ID", number) == b":1\r\n"
            assert other.file.read() == b""
            assert tcp.call("CLIENT", "KILL", "ADDR", f"{path}:0") == b":1\r\n"
            assert client.file.read() == b""
        node.stop()
        assert not path.exists()


def test_a_socket_left_by_a_dead_process_is_replaced(tmp_path):
    path = tmp_path / "c.sock"
    with own_node("--unixsocket", path) as node:
        node.kill()
        assert path.exists()
        node.start()
        with OverUnix(path) as client:
            assert client.call("PING") == b"+PONG\r\n"


def tcp_sockets_of(pid):
    """The local ends of a process' TCP sockets."""
    inodes = {re.search(r"socket:\[(\d+)\]|$", os.readlink(fd))[1] for fd in Path(f"/proc/{pid}/fd").iterdir() if fd.is_symlink()}
    rows = [row.split() for family in ("tcp", "tcp6") for row in Path(f"/proc/{pid}/net/{family}").read_text().splitlines()[1:]]
    return [row[1] for row in rows if row[9] in inodes]


def test_without_a_port_clients_come_by_the_socket_alone(tmp_path):
    path, node = tmp_path / "c.sock", harness.carousel(tmp_path)
    settings = ["--port", 0, "--unixsocket", path]
    node.argv += [str(word) for word in settings]

    def answer():
        with OverUnix(path) as raw:
            return raw.call("PING") == b"+PONG\r\n"

    def start():
        node.spawn()
        harness.eventually("it answers", answer)

    start()
    assert tcp_sockets_of(node.child.pid) == []
    with OverUnix(path) as raw:
        assert raw.call("SET", "k", "v") == b"+OK\r\n"
        info = raw.call("INFO", "server").decode()
        assert "\ntcp_port:0\r" in info and "\ncarousel_peer_port:0\r" in info
        refused = raw.call("CAROUSEL", "CREATE", node.address)
        assert refused == b"-ERR other nodes and clients cannot reach this node: start it with a port\r\n"
    said = harness.run_tool([harness.BIN_DIR / "cluster-admin", "--node", path, "cli", "GET", "k"])
    assert said == 'v\n' and f" is ready at {path}: " in node.log_tail()
    node.stop()
    start()
    node.stop()


def test_without_a_port_there_must_be_a_socket_and_no_cluster(tmp_path):
    node = harness.carousel(tmp_path)
    usual = list(node.argv)
    node.argv = [*usual, "--port", "0"]
    status, said = node.refuses_to_start()
    assert status != 0 and "clients cannot connect with port 0 and no unixsocket" in said
    node.argv = usual
    node.start()
    harness.admin(node, "create", node.address)
    node.stop()
    node.argv = [*usual, "--port", "0", "--unixsocket", str(tmp_path / "c.sock")]
    status, said = node.refuses_to_start()
    assert status != 0 and "a member of a cluster needs a TCP port. Set port" in said
    node.argv = usual
    node.start()
    node.stop()


def test_where_a_server_listens_and_whether_it_logs_changes_while_it_runs(tmp_path):
    taken = harness.reference(tmp_path).start()
    servers = [harness.reference(tmp_path), *(harness.carousel(tmp_path, shards=shards, appendonly=False) for shards in (1, 3))]
    answers = []
    try:
        for server in servers:
            server.start()
            port = harness.free_port()
            changes = [
                ["port", taken.port],
                ["timeout", 100, "port", taken.port],
                ["port", 70_000],
                ["port", "x"],
                ["bind", "192.0.2.1"],
                ["unixsocket", "x"],
                ["timeout", 200, "port", port],
                ["bind", "127.0.0.1 127.0.0.2"],
                ["appendonly", "maybe"],
                ["appendonly", "yes"],
                ["appendonly", "yes"],
                ["appendonly", "no"],
            ]
            with harness.Raw(server.port) as early, harness.Raw(server.port) as idle:
                said = [early.call("CONFIG", "SET", *words) for words in changes]
                said += [early.call("CONFIG", "GET", name) for name in ("timeout", "bind", "appendonly")]
                assert idle.call("SET", "k", "v") == b"+OK\r\n"
                with harness.Raw(port) as late:
                    assert late.call("GET", "k") == b"$1\r\nv\r\n"
                    assert f"\ntcp_port:{port}\r" in late.call("INFO", "server").decode()
            with pytest.raises(ConnectionRefusedError):
                harness.Raw(server.port)
            answers.append(said)
    finally:
        for server in (taken, *servers):
            if server.child:
                server.kill()
    assert answers[0].count(b"+OK\r\n") == 5
    assert answers[1:] == [answers[0]] * 2


def test_clients_without_a_descriptor_are_told_so_and_others_go_on():
    with own_node(shards=1) as node:
        node.kill()
        node.argv = ["bash", "-c", 'ulimit -n 250; exec "$@"', "bash", *node.argv]
        node.start()
        with contextlib.ExitStack() as stack:
            clients = [stack.enter_context(harness.Raw(node.port)) for _ in range(100)]
            answers = []
            for client in clients:
                with contextlib.suppress(ConnectionError):
                    client.socket.sendall(harness.encode(["PING"]))
                try:
                    answers.append(client.reply())
                except ConnectionError:
                    answers.append(b"")  # The error was reset away by our own request.
            assert answers.count(b"+PONG\r\n") >= 20
            assert set(answers) <= {b"+PONG\r\n", b"-ERR max number of clients reached\r\n", b""}
            assert len(set(answers)) > 1
            assert clients[0].call("SET", "k", "v" * 100_000) == b"+OK\r\n"
        # Those who went have their places freed at the server's next look.
        harness.eventually("another is served", lambda: one_reply(node, "STRLEN", "k") == b":100000\r\n")
        node.stop()


def one_reply(node, *args):
    with harness.Raw(node.port) as raw:
        return raw.call(*args)


def test_debug_is_for_those_who_may(redis_server):
    with own_node() as node, harness.Raw(node.port) as raw:
        assert raw.call("DEBUG", "SLEEP", 0).startswith(b"-ERR DEBUG command not allowed.")
        assert raw.call("DEBUG", "OBJECT", "k").startswith(b"-ERR DEBUG command not allowed.")
    with own_node("--enable-debug-command", "local") as node, harness.Raw(node.port) as raw:
        raw.call("SET", "k", "12")
        assert re.match(rb"\+Value at:0x\S+ refcount:1 encoding:int serializedlength:2 lru:\d+ ", raw.call("DEBUG", "OBJECT", "k"))
        assert raw.call("DEBUG", "OBJECT", "none") == b"-ERR no such key\r\n"
        raw.call("CONFIG", "SET", "latency-monitor-threshold", 100)
        before = time.monotonic()
        with another(raw) as other:
            number = other.call("CLIENT", "ID")
            raw.socket.sendall(harness.encode(["DEBUG", "SLEEP", "0.3"]))
            # Another connection, perhaps on another shard, waits as well.
            deadline = time.monotonic() + 5
            while time.monotonic() - before < 0.29 and time.monotonic() < deadline:
                assert other.call("CLIENT", "ID") == number
        assert raw.reply() == b"+OK\r\n" and time.monotonic() - before >= 0.29
        assert b"\r\nSLEEP\r\n" in raw.call("SLOWLOG", "GET", 1)
        assert raw.call("LATENCY", "LATEST").startswith(b"*1\r\n*4\r\n$7\r\ncommand\r\n")


def test_fingerprints_of_values_are_those_of_redis(tmp_path):
    redis = harness.reference(tmp_path)
    redis.argv += ["--enable-debug-command", "yes"]
    values = [
        ["SET", "text", "v"],
        ["SET", "number", 12345],
        ["SET", "long", "x" * 1_000],
        ["SET", "expires", "v", "PX", 10**9],
        ["RPUSH", "list", *"abca"],
        ["RPUSH", "big list", *range(5_000)],
        ["SADD", "set", *"cab"],
        ["SADD", "integers", *range(100)],
        ["SADD", "big set", *(f"member {n}" for n in range(1_000))],
        ["HSET", "hash", "f", "v", "n", 12],
        ["HSET", "big hash", *range(3_000)],
        ["ZADD", "zset", 1, "a", -2.5, "b", "inf", "c", 1e20, "d"],
        ["ZADD", "big zset", *(word for n in range(1_000) for word in (n, f"member {n}"))],
    ]
    with redis.start():
        with own_node("--enable-debug-command", "yes") as node, harness.Raw(node.port) as ours, harness.Raw(redis.port) as theirs:
            for command in values:
                assert ours.call(*command) == theirs.call(*command)
            for key in [command[1] for command in values] + ["none"]:
                digest = ours.call("DEBUG", "DIGEST-VALUE", key)
                assert digest == theirs.call("debug", "digest-value", key), key
                assert (digest == b"*1\r\n+" + b"0" * 40 + b"\r\n") == (key == "none")
            several = ["DEBUG", "DIGEST-VALUE", *(f"{{tag}}{n}" for n in range(3))]
            assert ours.call("SET", "{tag}1", "v") == theirs.call("SET", "{tag}1", "v")
            assert ours.call(*several) == theirs.call(*several)
            assert ours.call("DEBUG", "DIGEST-VALUE", *(command[1] for command in values)).startswith(b"-ERR these keys are of several shards")
            for wrong in (["DEBUG", "OBJECT"], ["DEBUG", "OBJECT", "a", "b"], ["DEBUG", "DIGEST-VALUE"]):
                assert ours.call(*wrong).startswith(b"-ERR unknown subcommand or wrong number of arguments")


def test_all_keys_are_made_compared_and_read_again_as_by_redis(tmp_path):
    redis = harness.reference(tmp_path)
    redis.argv += ["--enable-debug-command", "yes"]
    with redis.start():
        for shards in (1, 3):
            node = harness.carousel(tmp_path, shards=shards)
            node.argv += ["--enable-debug-command", "yes"]
            node.start()
            with harness.Raw(node.port) as ours, harness.Raw(redis.port) as theirs:
                theirs.call("FLUSHALL")

                def same(*command):
                    reply = ours.call(*command)
                    assert reply == theirs.call(*command), command
                    return reply

                assert same("DEBUG", "DIGEST") == b"+" + b"0" * 40 + b"\r\n"
                same("SET", "key:7", "mine")
                same("DEBUG", "POPULATE", 3_000)
                same("DEBUG", "POPULATE", 10, "short", 3)
                same("DEBUG", "POPULATE", 10, "long", 100_000)
                for wrong in (["x"], [-1], [1, "p", "x"], [1, "p", -1]):
                    same("DEBUG", "POPULATE", *wrong)
                same("GET", "key:7")
                same("GET", "key:2999")
                same("GET", "short:9")
                same("GET", "long:9")
                same("SELECT", 9)
                same("RPUSH", "list", *range(5_000))
                same("HSET", "hash", *range(3_000))
                same("SADD", "set", *"cab")
                same("ZADD", "zset", *(word for n in range(1_000) for word in (n, f"member {n}")))
                same("PEXPIRE", "zset", 10**9)
                same("DBSIZE")
                before = same("DEBUG", "DIGEST")
                assert same("DEBUG", "RELOAD") == b"+OK\r\n"
                assert same("DEBUG", "DIGEST") == before
                assert same("SWAPDB", 9, 8) == b"+OK\r\n"
                assert same("DEBUG", "DIGEST") != before
            node.kill()
            node.start()
            assert one_reply(node, "DEBUG", "DIGEST") == one_reply(redis, "DEBUG", "DIGEST"), "after a restart"
            node.stop()


def spikes(raw):
    """Events that took long, by what LATENCY calls them."""
    latest = raw.call("LATENCY", "LATEST")
    return set(re.findall(rb"\*4\r\n\$\d+\r\n([a-z-]+)\r\n", latest))


@pytest.mark.parametrize("appendfsync", ["everysec", "always"])
def test_a_slow_disk_is_a_spike_of_its_own(appendfsync):
    with own_node("--appendfsync", appendfsync, "--latency-monitor-threshold", 1) as node, harness.Raw(node.port) as raw:
        large = b"x" * 50_000_000

        def is_noted():
            assert raw.call("SET", "large", large) == b"+OK\r\n"
            expected = {b"aof-write"} | ({b"aof-fsync-always"} if appendfsync == "always" else set())
            return expected <= spikes(raw)

        harness.eventually("a large write takes a millisecond", is_noted)
        assert appendfsync == "always" or b"aof-fsync-always" not in spikes(raw)
        assert b"aof-write" in raw.call("LATENCY", "DOCTOR")
        assert raw.call("LATENCY", "RESET", "aof-write") == b":1\r\n"


@pytest.mark.parametrize("event", ["expire-cycle", "eviction-cycle"])
def test_removing_keys_is_a_spike_of_its_own_where_it_is_held_up(event):
    settings = ["--latency-monitor-threshold", 1, "--enable-debug-command", "yes", "--maxmemory-policy", "allkeys-random"]
    with own_node(*settings, shards=1) as node, harness.Raw(node.port) as raw:

        def is_noted():
            raw.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
            raw.call("CONFIG", "SET", "maxmemory", 0)
            keys = 50_000
            raw.socket.sendall(b"".join(harness.encode(["SET", f"k{n}", "v", "PX", 1 if event == "expire-cycle" else 10**9]) for n in range(keys)))
            assert {raw.reply() for _ in range(keys)} == {b"+OK\r\n"}
            raw.call(*(["DEBUG", "SET-ACTIVE-EXPIRE", 1] if event == "expire-cycle" else ["CONFIG", "SET", "maxmemory", 1]))
            # As a machine that is short of processors does it.
            for _ in range(50):
                node.child.send_signal(signal.SIGSTOP)
                time.sleep(0.002)
                node.child.send_signal(signal.SIGCONT)
                time.sleep(0.002)
            return event.encode() in spikes(raw)

        harness.eventually("a step is held up", is_noted)


@pytest.mark.parametrize("word", ["string", "integer", "double", "null", "array", "set", "map", "verbatim", "true", "false", "nosuch"])
def test_debug_protocol_shows_all_types(word):
    with harness.Workspace() as path:
        reference = harness.reference(path)
        reference.argv += ["--enable-debug-command", "yes"]
        reference.start()
        with own_node("--enable-debug-command", "yes") as node:
            with harness.Raw(node.port) as ours, harness.Raw(reference.port) as theirs:
                for version in (2, 3):
                    answers = []
                    for raw in (ours, theirs):
                        raw.call("HELLO", version)
                        answers.append(raw.call("DEBUG", "PROTOCOL", word))
                    assert answers[0] == answers[1]


@pytest.mark.parametrize("appendfsync", ["everysec", "always", "no"])
def test_waitaof_waits_for_the_disk(appendfsync):
    with own_node("--appendfsync", appendfsync) as node, harness.Raw(node.port) as raw:
        for n in range(20):
            raw.call("SET", f"k{n}", n)
        assert raw.call("WAITAOF", 1, 0, 10_000) == b"*2\r\n:1\r\n:0\r\n"
        # In one batch with a write.
        raw.socket.sendall(harness.encode(["SET", "k", 1]) + harness.encode(["WAITAOF", 1, 0, 0]) + harness.encode(["PING"]))
        assert [raw.reply() for _ in range(3)] == [b"+OK\r\n", b"*2\r\n:1\r\n:0\r\n", b"+PONG\r\n"]


def test_long_replies_of_other_shards_come_a_few_at_a_time():
    with own_node(shards=3) as node, harness.Raw(node.port) as raw:
        large, count = b"x" * 8_000_000, 40
        for key in "abcdef":  # On every shard.
            assert raw.call("SET", key, large) == b"+OK\r\n"
        raw.socket.sendall(b"".join(harness.encode(["GET", "abcdef"[n % 6]]) for n in range(count)))
        for _ in range(count):
            assert raw.reply() == b"$8000000\r\n" + large + b"\r\n"
        peak = int(re.search(rb"used_memory_peak:(\d+)", raw.call("INFO", "memory"))[1])
        assert peak < 6 * len(large) + 250_000_000
