"""For the tests of `cluster-admin import`: sources, a running import, a mixed load, and a reader of all data."""

import json
import os
import random
import re
import signal
import subprocess
import threading
from contextlib import contextmanager

import redis

import harness
from harness import eventually

PROGRAMS = {"redis 7": "redis-server", "redis 8": harness.REDIS_8, "valkey": harness.VALKEY}
LAG_BYTES_MAX = 50_000
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return '{0}' end)"


def client(server, database=0, **options):
    """Replies are as they are on the wire, without redis-py's conversions."""
    connection = redis.Redis(harness.HOST, server.port, database, protocol=2, socket_timeout=60, **options)
    connection.response_callbacks.clear()
    return connection


def call(server, *args, database=0):
    with client(server, database) as connection:
        return connection.execute_command(*args)


def source(directory, program="redis 8", *settings):
    """Not started yet."""
    server = harness.reference(directory, PROGRAMS[program])
    server.argv += ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes", *map(str, settings)]
    return server


def source_cluster(directory, program, replicas=0):
    settings = ["--cluster-enabled", "yes", "--cluster-node-timeout", 5000]
    nodes = [source(directory, program, *settings).start() for _ in range(3 * (1 + replicas))]
    for node, first, last in zip(nodes, (0, 5000, 11000), (4999, 10999, 16383), strict=False):
        call(node, "CLUSTER", "ADDSLOTSRANGE", first, last)
        call(node, "CLUSTER", "SET-CONFIG-EPOCH", first + 1)
    for index, node in enumerate(nodes):
        for other in nodes[:index]:
            call(node, "CLUSTER", "MEET", harness.HOST, other.port)
    for node in nodes:
        eventually("the source cluster is formed", lambda node=node: harness.is_whole(node))
    for primary, replica in zip(nodes, nodes[3:], strict=False):
        call(replica, "CLUSTER", "REPLICATE", call(primary, "CLUSTER", "MYID"))
        eventually("the replica is in sync", lambda r=replica: b"link_status:up" in call(r, "INFO", "replication"))
    # A primary votes only for a node that it knows to be a replica.
    for node in nodes:
        eventually("all know the replicas", lambda n=node: call(n, "CLUSTER", "NODES").count(b"slave") == 3 * replicas)
    return nodes


def fill(server, keys):
    with client(server).pipeline(transaction=False) as pipeline:
        for number in range(keys):
            pipeline.execute_command("SET", f"key:{number}", f"value {number}")
        pipeline.execute()


def run_import(target, *arguments, stdin=None):
    argv = harness.admin_argv(target, "import", *arguments)
    done = subprocess.run(argv, input=stdin, capture_output=True, timeout=300, check=False)
    return done.returncode, done.stdout.decode(), done.stderr.decode()


class Running:
    """A program whose output is watched."""

    def __init__(self, argv):
        self.lines, self.seen = [], 0
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        self.child = subprocess.Popen([str(a) for a in argv], preexec_fn=harness.die_with_parent, **pipes)
        self.reader = threading.Thread(target=lambda: [self.lines.append(line) for line in self.child.stdout])
        self.reader.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.child.kill()
        self.wait()
        print("".join(self.lines))

    def expect(self, text):
        """Waits for a line with this text, after the line that was expected last."""

        def find():
            is_over = not self.reader.is_alive()
            found = next((i + 1 for i in range(self.seen, len(self.lines)) if text in self.lines[i]), None)
            if is_over and not found:
                raise EndedError(f"the import ended without '{text}'")
            return found

        self.seen = eventually(f"the import prints '{text}'", find)

    def await_safe(self):
        """Waits until the import's latest advice is to switch, and returns that line."""

        def advice():
            lines = [line for line in self.lines if line.startswith(("safe to switch", "do not switch"))]
            return lines and lines[-1].startswith("safe") and lines[-1].strip()

        return eventually("the import says that it is safe to switch", advice)

    @contextmanager
    def frozen(self):
        self.child.send_signal(signal.SIGSTOP)
        os.waitpid(self.child.pid, os.WUNTRACED)
        try:
            yield
        finally:
            self.child.send_signal(signal.SIGCONT)

    def wait(self):
        code = self.child.wait(timeout=120)
        self.reader.join()
        return code

    def finish(self, code=0):
        """Ctrl-C. Returns the JSON report."""
        self.child.send_signal(signal.SIGINT)
        assert self.wait() == code
        return json.loads("".join(self.lines[self.lines.index("{\n") :]))


class EndedError(Exception):
    """Not one of the errors that `eventually` waits out."""


def following(target, origin, *arguments):
    return Running(harness.admin_argv(target, "import", "--from", origin.address, "--follow", "--json", *arguments))


def commands(rng, tag, program):
    """One round of writes of every kind. With a tag, all keys are in one slot."""

    def key(kind):
        return f"{tag}{kind}:{rng.randrange(12)}"

    item, stream = rng.randrange(50), key("stream")
    script = "redis.call('incr', KEYS[1]) redis.call('rpush', KEYS[2], math.random(99))"
    yield from [
        ("INCR", key("n")),
        ("INCRBYFLOAT", key("f"), 0.1),
        ("APPEND", key("s"), item),
        ("SET", key("s"), item, "EX", 1000),
        ("SET", key("s"), item, rng.choice(["NX", "XX", "KEEPTTL", "GET"])),
        ("GETEX", key("s"), "PERSIST"),
        ("MSET", key("s"), item, key("s"), "two"),
        ("RENAME", key("s"), key("s")),
        ("COPY", key("l"), key("l"), "REPLACE"),
        ("BITOP", "XOR", key("bits"), key("s"), key("n")),
        ("DEL", key("s"), key("z")),
        ("EXPIRE", key(rng.choice("nlhz")), 2000),
        ("RPUSH", key("l"), item, item + 1),
        ("LMOVE", key("l"), key("l"), "LEFT", "RIGHT"),
        ("BLPOP", key("l"), 0.001),
        ("SORT", key("l"), "LIMIT", 0, 5, "STORE", key("l")),
        ("SADD", key("set"), item, "a", "b"),
        ("SPOP", key("set")),
        ("SMOVE", key("set"), key("set"), "a"),
        ("SUNIONSTORE", key("set"), key("set"), key("set")),
        ("HINCRBY", key("h"), item, 1),
        ("HINCRBYFLOAT", key("h"), "float", 1.5),
        ("HDEL", key("h"), item),
        ("ZINCRBY", key("z"), 0.1, item),
        ("ZUNIONSTORE", key("z"), 2, key("z"), key("z"), "AGGREGATE", "MAX"),
        ("GEOADD", key("geo"), item, item, item),
        ("PFADD", key("hll"), rng.random()),
        ("XADD", stream, "MAXLEN", "~", 20, "*", "field", item),
        ("XGROUP", "CREATE", stream, "group", 0),
        ("XREADGROUP", "GROUP", "group", f"c{item % 3}", "COUNT", 1, "STREAMS", stream, ">"),
        ("XAUTOCLAIM", stream, "group", "c0", 0, 0, "COUNT", 1),
        ("EVAL", script, 2, key("n"), key("l")),
        ("PUBLISH", "channel", item),
        ("MULTI",),
        ("DECR", key("n")),
        ("LPUSH", key("l"), item),
        ("EXEC",),
    ]
    if program != "redis 7":
        yield ("HEXPIRE", key("h"), 3000, "FIELDS", 2, item, "float")
        yield ("HSETEX", key("h"), "EX", 3000, "FIELDS", 1, item, 7)
        yield ("HPERSIST", key("h"), "FIELDS", 1, item)
    if not tag:
        yield ("MOVE", key("n"), rng.choice([0, 3]))
        yield ("COPY", key("h"), key("h"), "DB", rng.choice([0, 3]), "REPLACE")
        yield ("SELECT", rng.choice([0, 3]))


def lag_bytes(raw):
    """How far the slowest replica that has its snapshot is behind."""
    info = raw.call("INFO", "replication")
    end = int(re.search(rb"master_repl_offset:(\d+)", info)[1])
    return end - min(map(int, re.findall(rb"state=online,offset=(\d+)", info)), default=end)


class Writer(threading.Thread):
    """Writes to each node until the block ends. Errors are ignored: only what the source executes counts."""

    def __init__(self, nodes, program):
        super().__init__()
        self.nodes, self.program, self.rounds, self.stopped = nodes, program, 0, threading.Event()
        self.seed = random.randrange(2**32)

    def __enter__(self):
        print(f"the writer's seed is {self.seed}")
        self.start()
        self.go_on(5)
        return self

    def __exit__(self, *_):
        self.stop()

    def stop(self):
        self.stopped.set()
        self.join()

    def go_on(self, rounds):
        goal = self.rounds + rounds
        eventually("the writer makes progress", lambda: self.rounds >= goal)

    def run(self):
        rng = random.Random(self.seed)
        connections = [harness.Raw(node.port, timeout=60) for node in self.nodes]
        while not self.stopped.wait(0.005):
            # On a busy machine, an unlimited writer would outrun the import for good.
            if any(lag_bytes(raw) > LAG_BYTES_MAX for raw in connections):
                continue
            tag = f"{{{rng.randrange(12)}}}" if len(self.nodes) > 1 else ""
            batch = list(commands(rng, tag, self.program))
            for raw in connections:
                raw.socket.sendall(b"".join(map(harness.encode, batch)))
                for _ in batch:
                    raw.reply()
            self.rounds += 1
        for raw in connections:
            raw.__exit__()


READERS = {
    b"string": ("GET",),
    b"list": ("LRANGE", 0, -1),
    b"set": ("SMEMBERS",),
    b"hash": ("HGETALL",),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
}


def pairs(items):
    return dict(zip(items[::2], items[1::2], strict=True))


def contents(nodes):
    """Every key of these primaries with its value and expiry times, read with ordinary commands."""
    found = {}
    for node in nodes:
        lines = call(node, "INFO", "keyspace").decode().split()
        for database in [int(line[2:].split(":")[0]) for line in lines if line.startswith("db")]:
            with client(node, database) as connection:
                found |= {(database, key): value for key, value in read_database(connection)}
    return found


def read_database(connection):
    def ask(requests):
        pipeline = connection.pipeline(transaction=False)
        for request in requests:
            pipeline.execute_command(*request)
        return pipeline.execute(raise_on_error=False)

    keys = connection.execute_command("KEYS", "*")
    types, expiries = ask(("TYPE", key) for key in keys), ask(("PEXPIRETIME", key) for key in keys)
    values = ask(
        ("XINFO", "STREAM", key, "FULL", "COUNT", 0)
        if kind == b"stream"
        else (READERS[kind][0], key, *READERS[kind][1:])
        for key, kind in zip(keys, types, strict=True)
    )
    for key, kind, expiry, value in zip(keys, types, expiries, values, strict=True):
        if kind == b"set":
            value = sorted(value)
        elif kind == b"zset":
            value = [(member, float(score)) for member, score in pairs(value).items()]
        elif kind == b"hash":
            fields = sorted(pairs(value))
            [times] = ask([("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)])
            value = pairs(value), times if isinstance(times, list) else [-1] * len(fields)
        elif kind == b"stream":
            stream = pairs(value)
            groups = [pairs(group) for group in stream[b"groups"]]
            groups = [(g[b"name"], g[b"last-delivered-id"], [entry[:2] for entry in g[b"pending"]]) for g in groups]
            value = stream[b"entries"], stream[b"last-generated-id"], groups
        yield key, (kind, value, expiry)


def assert_identical(sources, targets):
    theirs, ours = contents(sources), contents(targets)
    assert theirs
    different = [key for key in theirs.keys() | ours.keys() if theirs.get(key) != ours.get(key)]
    assert not different, f"{len(different)} keys differ: {[(k, theirs.get(k), ours.get(k)) for k in different[:3]]}"[
        :3000
    ]
