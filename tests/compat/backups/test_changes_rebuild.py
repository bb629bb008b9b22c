"""The manual's consumer of the change feed ends with the source's keys, under seeded commands on every type."""

import json
import random
import re
import runpy
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
import redis
from redis.crc import key_slot

import harness
import moments
from harness import eventually
from importing import pairs

pytestmark = pytest.mark.usefixtures("stop_servers")

DOCS = Path(__file__).parents[3] / "docs"
EXAMPLE = runpy.run_path(str(DOCS / "examples/redis-py/mirror.py"))
Entry, Mirror, decode = EXAMPLE["Entry"], EXAMPLE["Mirror"], EXAMPLE["decode"]
DATABASES = (0, 1)
#: Pairs of --match and --database.
FILTERS = [("*", None), ("*:live", None), ("*:live", 1)]
KINDS = ["string", "hash", "set", "zset", "list", "stream", "json", "bloom", "cuckoo", "sketch", "top", "digest"]
#: Each type has slots of its own, so that reads of one do not make the consumer read the others.
TAGS = [f"{{{kind}{number}}}" for kind in KINDS for number in (0, 1)]
#: So many items are copied in several steps.
BIG = 700


def documented_operations():
    table = (DOCS / "reference/data-types.md").read_text().split("## Operations")[1].split("\n## ")[0]
    cells = [row.split("|")[1] for row in table.splitlines() if row.startswith("| `")]
    return {name for cell in cells for name in re.findall(r"`(\w+)`", cell)}


def commands_on(kind, key, other, items):
    """Commands in an order in which each has something to change."""
    numbered = [word for number, item in enumerate(items) for word in (number / 4, item)]
    first = items[0]
    return {
        "string": [
            ("SET", key, b"".join(items), "EX", 5000),
            ("SETRANGE", key, 90, first),
            ("APPEND", key, b"\xff"),
            ("SETBIT", other, 900, 1),
            ("BITOP", "XOR", other, key, other),
            ("MSET", key, 1, other, ""),
            ("INCR", key),
            ("GETDEL", key),
            ("PFADD", key, *items),
        ],
        "hash": [
            ("HSET", key, *reversed(numbered)),
            ("HEXPIRE", key, 5000, "FIELDS", 2, *items[:2]),
            ("HINCRBYFLOAT", key, first, 1),
            ("HPERSIST", key, "FIELDS", 1, first),
            ("HSET", key, items[1], 0),
            ("HDEL", key, first),
            ("HDEL", other, *items),
            ("HSETEX", other, "PX", 1, "FIELDS", 1, "brief", 1),
        ],
        "set": [
            ("SADD", key, *items),
            ("SMOVE", key, other, first),
            ("SUNIONSTORE", other, key, other),
            ("SPOP", key),
            ("SREM", other, *items),
        ],
        "zset": [
            ("ZADD", key, *numbered),
            ("ZINCRBY", key, "inf", first),
            ("ZRANGESTORE", other, key, 0, -1),
            ("ZPOPMIN", key),
            ("ZREM", other, *items),
        ],
        "list": [
            ("RPUSH", key, *items),
            ("LINSERT", key, "AFTER", first, "inserted"),
            ("SORT", key, "ALPHA", "STORE", other),
            ("LSET", key, -1, "last"),
            ("LMOVE", key, other, "RIGHT", "LEFT"),
            ("LREM", key, 0, first),
            ("LTRIM", other, 2, -3),
            ("LPOP", other, 5),
        ],
        "stream": [
            ("XGROUP", "CREATE", key, "group", 0, "MKSTREAM"),
            ("XADD", key, "1-1", "field", first),
            ("XADD", key, "*", *numbered),
            ("XREADGROUP", "GROUP", "group", "reader", "STREAMS", key, ">"),
            ("XDEL", key, "1-1"),
            ("XADD", key, "MAXLEN", 1, "*", *numbered),
            ("XTRIM", other, "MAXLEN", 0),
        ],
        "json": [
            ("JSON.SET", key, "$", json.dumps({"n": 1, "items": [item.hex() for item in items]})),
            ("JSON.NUMINCRBY", key, "$.n", 1),
            ("JSON.ARRPOP", other, "$.items"),
        ],
        "bloom": [("BF.MADD", key, *items), ("BF.ADD", key, other)],
        "cuckoo": [("CF.ADD", key, first), ("CF.DEL", other, first)],
        "sketch": [("CMS.INITBYDIM", key, len(items), 3), ("CMS.INCRBY", key, first, 1)],
        "top": [("TOPK.RESERVE", key, 3), ("TOPK.ADD", key, *items[:5])],
        "digest": [("TDIGEST.CREATE", key), ("TDIGEST.ADD", key, *numbered[::2])],
    }[kind]


class Source:
    def __init__(self, node, homes, is_cluster=False):
        self.homes = homes
        # Only a lone node's client port copies big values in steps.
        port = node.proxy_port if is_cluster else node.port
        self.clients = [redis.Redis(harness.HOST, port, db=database, protocol=2) for database in DATABASES]
        for client in self.clients:
            client.response_callbacks.clear()

    def call(self, database, *words):
        return self.clients[database].execute_command(*words)

    def attempt(self, database, *words):
        """Generated commands may not apply, such as a RENAME of a missing key."""
        try:
            return self.call(database, *words)
        except redis.exceptions.TryAgainError:
            raise
        except redis.ResponseError:
            return None

    def names(self):
        return [(database, key) for database in DATABASES for key in self.call(database, "KEYS", "*")]

    def slot_of(self, name):
        return self.homes.get(name[0], key_slot(name[1]))

    def names_in(self, slot):
        return [name for name in self.names() if self.slot_of(name) == slot]

    def read(self, name):
        def call(command, *words):
            return self.call(name[0], command, name[1], *words)

        expiries = {}
        match call("TYPE"):
            case b"none":
                return None
            case b"string":
                value = call("GET")
            case b"list":
                value = call("LRANGE", 0, -1)
            case b"set":
                value = dict.fromkeys(call("SMEMBERS"))
            case b"zset":
                value = {member: float(score) for member, score in pairs(call("ZRANGE", 0, -1, "WITHSCORES")).items()}
            case b"hash":
                value = pairs(call("HGETALL"))
                times = call("HPEXPIRETIME", "FIELDS", len(value), *value) if value else []
                expiries = {field: at for field, at in zip(value, times, strict=True) if at > 0}
            case b"stream":
                value = dict(call("XRANGE", "-", "+"))
            case b"ReJSON-RL":
                value = call("JSON.GET")
            case _:
                value = call("DUMP")
        at = call("PEXPIRETIME")
        return Entry(value, at if at > 0 else None, expiries)


class Consumer:
    """Feeds the example, and checks what the manual says of the lines."""

    def __init__(self, directory, node, source, pattern, database):
        self.pattern = pattern.encode()
        self.database = database
        self.source = source
        options = ["--match", pattern] + ([] if database is None else ["--database", database])
        self.command = (directory, node, "changes", *options)
        self.mirror = Mirror(source, self.is_followed)
        self.positions = {}
        self.operations = set()
        self.cursor = None
        self.start()

    def start(self, *options):
        self.program = moments.Program(*self.command, *options, stderr=None).says('"cursor"')
        self.offset = 0

    def stop(self):
        self.program.stop()
        self.take_lines()

    def is_followed(self, name):
        return self.database in (None, name[0]) and fnmatchcase(name[1], self.pattern)

    def take_lines(self):
        with self.program.path.open("rb") as output:
            output.seek(self.offset)
            whole = output.read().split(b"\n")[:-1]
        for text in whole:
            line = json.loads(text)
            assert line["type"] != "gap"
            if line["type"] == "cursor":
                self.cursor = line["cursor"]
            else:
                self.check(line)
                self.mirror.take(line)
            # Last, so that a bad line fails every attempt of `eventually`.
            self.offset += len(text) + 1

    def check(self, line):
        position = (line["epoch"], line["seq"])
        assert position >= self.positions.get(line["slot"], position)
        self.positions[line["slot"]] = position
        self.operations.add(line["operation"])
        assert (line["key"] is None) == (line["operation"] in ("flush", "swap"))
        if line["key"] is not None:
            names = [(line["database"], decode(line["key"]).split(b"\0copy")[0])]
            if line["operation"] == "rename":
                names.append((int(line["arguments"][0]), decode(line["arguments"][1])))
            assert any(map(self.is_followed, names))
            assert all(self.source.slot_of(name) == line["slot"] for name in names)

    def copy(self):
        self.take_lines()
        return {name: entry for keys in self.mirror.slots.values() for name, entry in keys.items()}


def write_round(rng, source, count):
    items = [b"item %03d of a collection" % number + b"." * 30 for number in range(count)]
    for kind in KINDS:
        database = rng.choice(DATABASES)
        names = [
            f"{{{kind}{number}}}".encode() + end for number in (0, 1) for end in (b":live", b"\xfe:live", b":next")
        ]
        key, other = rng.sample(names, 2)
        for command in commands_on(kind, key, other, items):
            source.attempt(database, *command)
        for _ in range(4):
            other = rng.choice(names)
            command = rng.choice(
                [
                    ("RENAME", key, other),
                    ("RENAME", key, other),
                    ("COPY", key, other, "REPLACE"),
                    ("COPY", key, other, "DB", 1 - database, "REPLACE"),
                    ("RESTORE", other, 5_000_000, source.call(database, "DUMP", key) or "", "REPLACE"),
                    ("MOVE", key, 1 - database),
                    ("EXPIRE", key, 5000),
                    ("PERSIST", other),
                    ("PEXPIRE", other, 1),
                ]
            )
            source.attempt(database, *command)
            key = other if command[0] == "RENAME" else key


def assert_rebuilt(source, consumers):
    def agree():
        expected = {name: entry for name in source.names() if (entry := source.read(name))}
        for consumer in consumers:
            copy = consumer.copy()
            names = set(filter(consumer.is_followed, expected)) | copy.keys()
            assert [name for name in names if copy.get(name) != expected.get(name)] == [], consumer.command
        return True

    eventually("the copies equal the source", agree)


@pytest.mark.parametrize("is_cluster", [False, True], ids=["lone", "cluster"])
def test_the_manuals_consumer_ends_with_the_sources_keys(tmp_path, is_cluster):
    homes = {}
    if is_cluster:
        node = harness.Cluster(tmp_path, proxy=True).create(3).nodes[0]
        homes[1] = moments.report(node, "database", "unshard", 1)["databases"][1]["slot"]
    else:
        node = moments.lone(tmp_path)
    rng = random.Random(harness.SEED)
    source = Source(node, homes, is_cluster)
    consumers = [Consumer(tmp_path, node, source, *one) for one in FILTERS]
    try:
        for _ in range(harness.size(1, 10)):
            for count in (BIG, 3, 3):
                write_round(rng, source, count)
                assert_rebuilt(source, consumers)

            for consumer in consumers:
                consumer.stop()
            write_round(rng, source, 3)
            for consumer in consumers:
                consumer.start("--cursor", consumer.cursor)
            assert_rebuilt(source, consumers)

            # As after a gap, or at the first start: the keys that are read are ahead of the feed.
            write_round(rng, source, 3)
            slots = [key_slot(tag.encode()) for tag in TAGS] + list(homes.values())
            consumers[1].mirror.take({"type": "gap", "slots": slots})
            write_round(rng, source, BIG)
            assert_rebuilt(source, consumers)

            if not is_cluster:
                assert harness.call(node.port, "SWAPDB", 0, 1) == b"+OK\r\n"
            source.call(0, "SET", "kept:live", 1, "EX", 5000)
            source.call(0, "PERSIST", "kept:live")
            source.call(1, "FLUSHDB")
            assert_rebuilt(source, consumers)
    finally:
        for consumer in consumers:
            consumer.program.__exit__()
    assert consumers[0].operations == documented_operations() - ({"swap"} if is_cluster else set())


@pytest.mark.parametrize("kind", ["hash", "set", "zset", "list", "stream"])
def test_a_big_value_that_moves_to_another_slot_arrives_without_a_read(tmp_path, kind):
    node = moments.lone(tmp_path)
    source = Source(node, {})
    consumer = Consumer(tmp_path, node, source, "*:live", None)
    with consumer.program:
        for command in commands_on(kind, "next", "other", [b"%0100d" % number for number in range(BIG)]):
            source.call(0, *command)
        source.call(0, "EXPIRE", "next", 5000)
        source.call(0, "COPY", "next", "copied:live")
        source.call(0, "RENAME", "next", "renamed:live")
        assert_rebuilt(source, [consumer])
    assert len(consumer.copy()) == 2 and "rename" in consumer.operations
    assert not consumer.mirror.slots_with_reads


def test_a_value_that_is_carried_between_nodes_in_pieces_arrives_without_a_read(tmp_path):
    with harness.Cluster(proxy=True).create(3) as cluster:
        source = Source(cluster.nodes[0], {}, is_cluster=True)
        consumer = Consumer(tmp_path, cluster.nodes[0], source, "*:live", 1)
        with consumer.program:
            source.call(1, "RPUSH", "next", *(b"%01000d" % number for number in range(BIG)))
            source.call(1, "RENAME", "next", "renamed:live")
            assert_rebuilt(source, [consumer])
    assert len(consumer.copy()) == 1 and "rename" in consumer.operations
    assert not consumer.mirror.slots_with_reads
