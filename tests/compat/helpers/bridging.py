"""For the tests of `cluster-admin bridge`: a running bridge, a seeded load, and the comparison of all data."""

import random
import threading
from contextlib import suppress
from types import SimpleNamespace

import harness
import importing
import moments
from harness import eventually
from importing import call, pairs
from ports import ask, command_stats, info


class Bridge:
    """Listens, unless the arguments have `--to`. It may be started again. Leaving `with` kills it."""

    def __init__(self, directory, node, *arguments):
        self.logs, self.node, self.port = directory, node, harness.free_port()
        self.directory = directory / f"b{self.port}"
        self.command = ["bridge", "--dir", self.directory]
        listen = [] if "--to" in arguments else ["--listen", f"{harness.HOST}:{self.port}"]
        self.arguments = [*listen, *arguments]
        self.program = None

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        self.kill()

    def start(self, *more):
        self.program = moments.Program(self.logs, self.node, *self.command, *self.arguments, *more)
        self.program.says("the target follows" if "--to" in self.arguments else "ready for replicas")
        return self

    def kill(self):
        self.program.__exit__()
        print(self.program.output())

    def refusal(self, *more):
        """Why it does not start."""
        return moments.refusal(self.node, *self.command, *self.arguments, *more)

    def exit_code(self):
        return self.program.child.wait(timeout=60)

    def attach(self, *replicas):
        for replica in replicas:
            ask(replica.port, "REPLICAOF", harness.HOST, self.port)
        for replica in replicas:
            self.program.says(f"{replica.address} follows the cluster")

    def report(self, *arguments, code=0):
        return moments.report(self.node, *self.command, *arguments, code=code)

    def failure(self, *arguments):
        return moments.refusal(self.node, *self.command, *arguments)


def whole(node):
    """The port at which a node shows its whole cluster."""
    return SimpleNamespace(port=node.proxy_port)


def random_write(rng, prefix, has_field_expiry, databases):
    def key(kind):
        return f"{prefix}{kind}{rng.randrange(2)}"

    def items(most):
        return [rng.randrange(8) for _ in range(rng.randint(1, most))]

    item, index = rng.randrange(8), rng.randint(-6, 6)
    kind = rng.choice("slhtzx")
    lifetime_ms = rng.choice([rng.randint(1, 1200), 3_600_000])
    group, consumer, entry = f"g{item % 2}", f"c{item % 3}", f"1-{rng.randrange(12)}"
    ends = ["LEFT", "RIGHT"]
    writes = [
        ("SET", key("s"), item, *rng.choice([(), ("KEEPTTL",), ("PX", lifetime_ms)])),
        ("APPEND", key("s"), rng.choice([item, ""])),
        ("SETRANGE", key("s"), item, b"\0\xff"),
        ("SETBIT", key("s"), item * 20, item % 2),
        ("INCRBYFLOAT", key("s"), 0.1),
        ("MSET", key("s"), item, key("s"), "two"),
        ("PFADD", key("hll"), rng.random()),
        ("PEXPIRE", key(kind), lifetime_ms),
        ("PERSIST", key(kind)),
        rng.choice([("DEL", key(kind)), ("RENAME", key(kind), key(kind)), ("COPY", key(kind), key(kind), "REPLACE")]),
        ("MOVE", key(kind), rng.choice(databases)),
        (rng.choice(["LPUSH", "RPUSH"]), key("l"), *items(rng.choice([5, 5, 150]))),
        (rng.choice(["LPOP", "RPOP"]), key("l"), item % 3),
        ("LINSERT", key("l"), rng.choice(["BEFORE", "AFTER"]), item, rng.randrange(8)),
        ("LSET", key("l"), index, item),
        ("LREM", key("l"), index, item),
        ("LTRIM", key("l"), item % 3, -1 - item % 2),
        ("LMOVE", key("l"), key("l"), rng.choice(ends), rng.choice(ends)),
        ("HSET", key("h"), item, 1, index, "v" * rng.choice([1, 100])),
        ("HINCRBY", key("h"), item, 1),
        ("HDEL", key("h"), *items(2)),
        ("SADD", key("t"), *items(4), "a"),
        rng.choice([("SPOP", key("t")), ("SMOVE", key("t"), key("t"), item), ("SINTERSTORE", key("t"), key("t"))]),
        ("ZADD", key("z"), rng.choice([rng.random(), "inf", "-1e300", "-0"]), item),
        ("ZINCRBY", key("z"), 0.1, item),
        rng.choice([("ZPOPMIN", key("z")), ("ZUNIONSTORE", key("z"), 2, key("z"), key("z"))]),
        *[("XADD", key("x"), "MAXLEN", 6, "1-*", "field", item)] * 3,
        ("XGROUP", "CREATE", key("x"), group, 0, "MKSTREAM"),
        *[("XREADGROUP", "GROUP", group, consumer, "COUNT", 2, "STREAMS", key("x"), rng.choice(">>0"))] * 2,
        rng.choice([("XDEL", key("x"), entry), ("XACK", key("x"), group, entry), ("XSETID", key("x"), entry)]),
        rng.choice([("XCLAIM", key("x"), group, consumer, 0, entry), ("XAUTOCLAIM", key("x"), group, consumer, 0, 0)]),
        rng.choice(
            [
                ("XGROUP", "SETID", key("x"), group, entry),
                ("XGROUP", "DELCONSUMER", key("x"), group, consumer),
                ("XGROUP", "DESTROY", key("x"), group),
            ]
        ),
    ]
    if has_field_expiry:
        writes += [("HPEXPIRE", key("h"), lifetime_ms, "FIELDS", 2, item, index)] * 2
        writes += [("HPERSIST", key("h"), "FIELDS", 1, item)]
    return rng.choice(writes)


class Load(threading.Thread):
    """Seeded writes of all core types, until the block ends. Errors are ignored: only what the source executes counts.

    It uses each group of keys for a few seconds and then leaves it, so that no later write hides a wrong one.
    """

    def __init__(self, node, databases=(0,), has_field_expiry=True):
        super().__init__(daemon=True)
        self.node, self.databases, self.has_field_expiry = node, databases, has_field_expiry
        self.rounds, self.stopped = 0, threading.Event()
        self.rng = random.Random(harness.SEED)

    def __enter__(self):
        self.start()
        self.go_on(10)
        return self

    def __exit__(self, *_):
        self.stopped.set()
        self.join()

    def go_on(self, rounds):
        goal = self.rounds + rounds
        eventually("the load makes progress", lambda: self.rounds >= goal, seconds=300)

    def run(self):
        while not self.stopped.wait(0.02) and self.rounds < 20_000:
            group = self.rounds // 20 + self.rng.randrange(8)
            prefix = f"{{{group}}}" if group % 3 else f"{group}:"
            batch = [("SELECT", self.databases[group % len(self.databases)])]
            batch += [random_write(self.rng, prefix, self.has_field_expiry, self.databases) for _ in range(25)]
            with suppress(OSError), harness.Raw(self.node.proxy_port) as raw:
                raw.socket.sendall(b"".join(map(harness.encode, batch)))
                for _ in batch:
                    raw.reply()
                self.rounds += 1


def stream_details(node, database, key):
    stream = pairs(call(node, "XINFO", "STREAM", key, "FULL", "COUNT", 0, database=database))
    groups = [(g[b"pending"], [consumer[1] for consumer in g[b"consumers"]]) for g in map(pairs, stream[b"groups"])]
    return stream[b"entries-added"], stream[b"max-deleted-entry-id"], groups


def contents(nodes):
    found = {}
    for node in nodes:
        for place, held in importing.contents([node]).items():
            found[place] = (held, stream_details(node, *place)) if held[0] == b"stream" else held
    return found


def await_agreement(source, *followers):
    """Each follower is a list of servers. Keys may still expire while they are read, so this tries again."""

    def agree():
        try:
            ours, *others = map(contents, [[whole(source)], *followers])
        except (KeyError, TypeError, importing.redis.ResponseError) as error:
            raise AssertionError(f"a key has expired meanwhile: {error!r}") from error
        assert ours
        for servers, theirs in zip(followers, others, strict=True):
            wrong = [(key, ours.get(key), theirs.get(key)) for key in ours | theirs if ours.get(key) != theirs.get(key)]
            assert not wrong, f"{len(wrong)} of {len(ours)} keys differ at {servers[0].name}: {wrong[:2]}"
        return True

    eventually("the followers have the source's data", agree, seconds=30)


def assert_no_errors(*servers):
    for server in servers:
        stats = info(server, "stats")
        failed = [name for name, row in command_stats(server).items() if row["failed_calls"] or row["rejected_calls"]]
        assert (stats["unexpected_error_replies"], stats["total_error_replies"]) == ("0", "0"), (server.name, failed)
