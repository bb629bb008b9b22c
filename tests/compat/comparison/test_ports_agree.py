"""Every kind of port answers, stores and observes one pipelined mix of requests as Valkey does.

Valkey plays the mix once for each way, with that way's databases, hash tags and channels.
"""

import hashlib
import random
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import zip_longest

import pytest

import harness
from deployment import databases
from harness import eventually
from ports import SHARDS, Client, Error, ask, command_stats, multi, tags_at
from test_generated import SEED

PIPELINES, PIPELINES_OBSERVED, OPERATIONS_MAX = 40, 5, 32
#: A push that has not come by then is missing.
PUSH_SECONDS = 5

COUNT = "redis.call('INCRBY', KEYS[1], ARGV[1]) return redis.call('MGET', KEYS[1], KEYS[2])"
COUNT_SHA = hashlib.sha1(COUNT.encode()).hexdigest()
#: It drops the reply to PUBLISH, which in a script counts the subscribers of one node.
ANNOUNCE = "redis.call('PUBLISH', ARGV[1], redis.call('INCR', KEYS[1]))"
FAIL = "redis.call('INCR', KEYS[1]) return redis.pcall('LPUSH', KEYS[1], 'x')"
RUN = "return redis.call(unpack(ARGV))"
LIBRARY = """#!lua name=mix
redis.register_function('run', function(keys, args) return redis.call(unpack(args)) end)
"""
#: The keys of each hash tag, and the commands that read them.
KEYS = {
    "text": ["GET"],
    "count": ["GET"],
    "list": ["LRANGE", 0, -1],
    "done": ["LRANGE", 0, -1],
    "hash": ["HMGET", *range(8)],
    "set": ["SMISMEMBER", *range(8)],
    "ranks": ["ZRANGE", 0, -1, "WITHSCORES"],
    "stream": ["XRANGE", "-", "+"],
}
#: The test observes with these, so they are not compared.
OBSERVING = {"config", "info", "slowlog", "monitor", "echo"}


@dataclass(frozen=True)
class Way:
    name: str
    node: harness.Process
    port: int
    databases: list
    tags: list
    #: The other nodes of its cluster.
    peers: tuple = ()
    #: Requests on different slots of a database keep their order.
    is_ordered: bool = True
    #: One request may use two hash tags.
    crosses_slots: bool = False

    def connect(self):
        return Client(self.port, self.databases[0])

    def at(self, reference):
        return replace(self, node=reference, port=reference.port, peers=())


def operations(way, rng):
    """One operation of each kind. An operation is a list of requests."""
    tag, second = rng.sample(way.tags, 2)
    text, count, items, _, fields, members, ranks, stream = (tag + name for name in KEYS)
    other, done = ((second if way.crosses_slots else tag) + name for name in ("text", "done"))
    small, word = rng.randrange(8), f"w{rng.randrange(10_000)}"
    commands = [
        ["SET", text, word],
        ["APPEND", text, word],
        ["GET", text],
        ["INCRBY", count, small],
        ["EXPIRE", count, 100_000],
        ["PERSIST", count],
        ["RPUSH", items, word, small],
        ["LPOP", items],
        ["HSET", fields, small, word],
        ["HDEL", fields, small],
        ["SADD", members, small],
        ["SREM", members, small],
        ["ZINCRBY", ranks, 1, small],
        ["XADD", stream, "1-*", "word", word],
        ["MSET", count, small, other, word],
        ["MGET", count, other, items],
        ["DEL", count, other],
        ["LMOVE", items, done, "LEFT", "RIGHT"],
        ["COPY", items, done, "REPLACE"],
        ["INCRBY", count, word],
        ["HGET", items, word],
        ["EVAL", COUNT, 2, count, other, small],
        ["EVALSHA", COUNT_SHA, 2, count, other, small],
        ["EVAL", FAIL, 1, count],
        ["EVAL", ANNOUNCE, 1, count, f"{way.name}:scripts"],
        ["FCALL", "run", 1, items, "LPUSH", items, word],
    ]
    publish = ["PUBLISH", f"{way.name}:clients", word]
    return [
        *([command] for command in commands),
        *(multi(*rng.sample(commands, size)) for size in range(5)),
        [publish],
        [["GET", text, "surplus"]],
        [["EVALSHA", "0" * 40, 1, text]],
        [["SELECT", rng.choice(way.databases)]],
        # PUBLISH is last, where a proxy port would run it anyway.
        multi(rng.choice(commands), publish),
        multi(["INCR", count], ["LPOP", count], ["INCR", count]),
        multi(["INCR", count], ["GET"]),
        multi(["BLPOP", f"{tag}absent", 0]),
        [["MULTI"], ["INCR", count], ["DISCARD"]],
        [["WATCH", count], ["GET", count], *multi(["INCR", count])],
        [["WATCH", count], ["INCR", count], *multi(["SET", other, word], publish)],
        [["WATCH", count], ["INCR", count], ["UNWATCH"], *multi(["INCR", count])],
        [["RPUSH", items, word], ["BLPOP", f"{tag}absent", items, 0]],
        [["RPUSH", items, word], ["BLMOVE", items, done, "RIGHT", "LEFT", 0]],
        [["ZADD", ranks, small, word], ["BZPOPMIN", ranks, 0]],
    ]


def mix(way, count):
    """Pipelines, of which the first has every kind of operation."""
    rng = random.Random(SEED)
    drawn = [operations(way, rng)]
    drawn += [
        [rng.choice(operations(way, rng)) for _ in range(rng.randint(1, OPERATIONS_MAX))] for _ in range(count - 1)
    ]
    return [[request for operation in pipeline for request in operation] for pipeline in drawn]


def pushes(client, is_complete):
    received = []
    client.socket.settimeout(PUSH_SECONDS)
    with suppress(TimeoutError):
        while not is_complete(received):
            received.append(client.reply())
    return received


def as_in_redis(reply):
    """Valkey has shortened one error."""
    return Error(f"{reply.text} Please use EVAL.") if reply == Error("NOSCRIPT No matching script.") else reply


def play(way, script_messages=0):
    """The replies, messages and contents. Messages from scripts can be overtaken, so it waits for that many."""
    with way.connect() as client, way.connect() as subscriber:
        subscriber.call("PSUBSCRIBE", f"{way.name}:*")
        replies = []
        for pipeline in mix(way, PIPELINES):
            replies += zip(pipeline, map(as_in_redis, client.pipeline(*pipeline)), strict=True)
        client.call("PUBLISH", f"{way.name}:end", "")

        def on(channel, messages):
            return [text for _, _, name, text in messages if name == f"{way.name}:{channel}"]

        messages = pushes(subscriber, lambda seen: on("end", seen) and len(on("scripts", seen)) >= script_messages)
        contents = []
        for database in way.databases:
            client.call("SELECT", database)
            for key in sorted(client.call("KEYS", "*")):
                command, *args = KEYS[key.partition("}")[2]]
                contents.append((database, key, client.call(command, key, *args), client.call("TTL", key) > 0))
    return {
        "replies": replies,
        "contents": contents,
        "messages": on("clients", messages),
        "messages from scripts": Counter(on("scripts", messages)),
    }


def counted(node):
    return Counter(
        {
            (name, field): int(row[field])
            for name, row in command_stats(node).items()
            for field in ("calls", "failed_calls")
            if name.partition("|")[0] not in OBSERVING
        }
    )


def logged(node):
    requests = (tuple(entry[3]) for entry in ask(node.port, "SLOWLOG", "GET", -1))
    return Counter(request for request in requests if request[0].lower() not in OBSERVING)


def monitored(way, client, pipelines):
    """The MONITOR lines of the pipelines, without their times and with "client" for the client's address."""
    address = "{}:{}".format(*client.socket.getsockname())
    with Client(way.port) as monitor:
        assert monitor.call("MONITOR") == "OK"
        for pipeline in pipelines:
            client.pipeline(*pipeline)
        client.call("ECHO", "end")
        lines = pushes(monitor, lambda seen: seen and seen[-1].endswith('"ECHO" "end"'))
    return [line.partition(" ")[2].replace(address, "client") for line in lines]


def observe_commands(way):
    with way.connect() as client:
        for node in (way.node, *way.peers):
            assert ask(node.port, "CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-max-len", 10_000) == "OK"
            assert ask(node.port, "CONFIG", "RESETSTAT") == ask(node.port, "SLOWLOG", "RESET") == "OK"
        pipelines = mix(way, PIPELINES_OBSERVED)
        singly = monitored(way, client, [[request] for request in pipelines[0]])
        lines = monitored(way, client, pipelines)
        # A node may take a faster path while nobody monitors it.
        client.pipeline(*pipelines[0])
    by_database = sorted((line for line in lines if '"SELECT"' not in line), key=lambda line: line.split()[0])
    return {
        "commandstats": counted(way.node),
        "commandstats of other nodes": sum(map(counted, way.peers), Counter()),
        "SLOWLOG": logged(way.node),
        "SLOWLOG of other nodes": sum(map(logged, way.peers), Counter()),
        "MONITOR of single requests": singly,
        "MONITOR of pipelines": Counter(lines),
        "MONITOR of each database": by_database if way.is_ordered else [],
        "MONITOR of each slot": [line for tag in way.tags for line in by_database if tag in line],
    }


def observe_tracking(way):
    """Reads keys in each form of request, and writes them in each form."""
    forms = {
        "command": lambda request, _: [request],
        "MULTI": lambda request, _: multi(request),
        "script": lambda request, _: [["EVAL", RUN, 1, request[1], *request]],
        "undeclared": lambda request, declared: [["EVAL", RUN, 1, declared, *request]],
        "function": lambda request, declared: [["FCALL", "run", 1, declared, *request]],
    }
    with way.connect() as reader, way.connect() as writer:
        reader.call("HELLO", 3)
        assert reader.call("CLIENT", "TRACKING", "ON") == "OK"
        writes, ends = [], []
        for tag in way.tags:
            # Tracking ignores the database, so each way needs names of its own.
            prefix = f"{tag}{way.databases[0]}"
            # Invalidations that wait together are sent in the order of their keys, so the end must sort last.
            unread, end = f"{prefix} unread", f"{prefix} ~end"
            for read in forms:
                for write in forms:
                    key = f"{prefix} read by {read}, written by {write}"
                    reader.pipeline(*forms[read](["GET", key], unread))
                    writes += forms[write](["INCR", key], unread)
            reader.call("MGET", f"{prefix} unwritten", end)
            # Nothing writes `unread`, because a declared key is tracked even if its script does not read it.
            writes.append(["INCR", end])
            ends.append(end)
        for request in writes:
            writer.call(*request)

        def keys(invalidations):
            return Counter(key for _, names in invalidations for key in names or ["all keys"])

        return {"invalidations": keys(pushes(reader, lambda seen: keys(seen) >= Counter(ends)))}


def denials(node):
    entries = (dict(zip(entry[::2], entry[1::2], strict=True)) for entry in ask(node.port, "ACL", "LOG"))
    return [[entry[field] for field in ("count", "reason", "context", "object", "username")] for entry in entries]


def observe_denials(way):
    for node in (way.node, *way.peers):
        assert ask(node.port, "ACL", "LOG", "RESET") == "OK"
    with way.connect() as client:
        assert client.call("AUTH", "limited", "password") == "OK"
        for tag in way.tags:
            for denied in (["DEL", f"{tag}text"], ["GET", f"{tag}count"], ["PUBLISH", "closed", "word"]):
                reply = client.call("EVAL", RUN, 1, f"{tag}text", *denied)
                assert re.search("ACL failure|NOPERM", str(reply)), way.name
    return {
        "ACL LOG": denials(way.node),
        "ACL LOG of other nodes": [one for node in way.peers for one in denials(node)],
    }


def differences(way, ours, theirs):
    for topic, expected in theirs.items():
        found = ours[topic]
        if found == expected:
            continue
        if isinstance(expected, Counter):
            detail = f"missing {(expected - found).most_common(4)}, surplus {(found - expected).most_common(4)}"
        else:
            pairs = enumerate(zip_longest(found, expected))
            detail = next(f"item {at} is {one}, not {wanted}" for at, (one, wanted) in pairs if one != wanted)
        yield f"{way.name}, {topic}: {detail}"


def ways_into(cluster, lone):
    """No two of them share a database."""
    first, second, third = cluster.nodes
    harness.admin(first, "database", "unshard", *range(10, 16))
    listed, tags = databases(first), tags_at(first)
    here = [number for number in range(10, 16) if listed[number]["primary"] == first.address]
    elsewhere = [number for number in range(10, 16) if number not in here]

    def proxy(name, node, numbers, tags=tags, **options):
        peers = tuple(peer for peer in cluster.nodes if peer is not node)
        return Way(name, node, node.proxy_port, numbers, tags, peers, **options)

    spread = [tags[0], tags_at(second)[1]]
    return [
        Way("lone node", lone, lone.port, [8, 9], tags),
        Way("client port", first, first.port, [0, 1], tags, (second, third)),
        proxy("sharded at the primary", first, [2, 3], is_ordered=False),
        proxy("sharded elsewhere", third, [4, 5], is_ordered=False),
        proxy("sharded across nodes", second, [6, 7], spread, is_ordered=False, crosses_slots=True),
        proxy("unsharded at the primary", first, here[:2]),
        proxy("unsharded elsewhere", first, elsewhere[:2]),
    ]


def ways_into_standalone(cluster):
    """One client port, with databases that its node leads and with databases that it relays."""
    first, *peers = cluster.nodes
    primaries = [database["primary"] for database in databases(first)]
    here = [number for number, primary in enumerate(primaries) if primary == first.address]
    elsewhere = [number for number, primary in enumerate(primaries) if primary != first.address]
    return [
        Way(name, first, first.port, numbers[:2], ["{a}", "{b}"], tuple(peers), crosses_slots=True)
        for name, numbers in (("standalone at the primary", here), ("standalone elsewhere", elsewhere))
    ]


def prepare(*nodes):
    """Gives the library, the script and a user to one server, or to the nodes of one cluster."""
    assert ask(nodes[0].port, "FUNCTION", "LOAD", LIBRARY) == "mix"
    assert ask(nodes[0].port, "ACL", "SETUSER", "limited", "on", ">password", "~*text", "+@all", "-del") == "OK"
    for port in (node.port for node in nodes):
        assert ask(port, "SCRIPT", "LOAD", COUNT) == COUNT_SHA
        eventually("the node has the library", lambda port=port: ask(port, "FUNCTION", "LIST"))
        eventually("the node has the user", lambda port=port: "limited" in ask(port, "ACL", "USERS"))


def assert_agree(ways, valkey):
    found = []
    expected = [play(way.at(valkey)) for way in ways]
    with ThreadPoolExecutor(len(ways)) as pool:
        played = pool.map(play, ways, [one["messages from scripts"].total() for one in expected])
        for way, ours, theirs in zip(ways, played, expected, strict=True):
            found += differences(way, ours, theirs)

    for observe in (observe_commands, observe_tracking, observe_denials):
        for way in ways:
            found += differences(way, observe(way), observe(way.at(valkey)))
    assert not found, "\n".join([f"differences from Valkey with GENERATED_SEED={SEED}:", *found])


@pytest.mark.remote_reads
def test_all_ports_answer_store_and_observe_alike(proxy_trio, valkey, tmp_path, stop_servers):
    lone = harness.carousel(tmp_path, shards=SHARDS).start()
    for nodes in ([valkey], [lone], proxy_trio.nodes):
        prepare(*nodes)
    assert_agree(ways_into(proxy_trio, lone), valkey)


@pytest.mark.remote_reads
def test_the_client_port_of_a_standalone_cluster_answers_stores_and_observes_alike(tmp_path, stop_servers):
    # The other ways leave too few databases of the shared Valkey.
    valkey = harness.reference(tmp_path, harness.VALKEY).start()
    cluster = harness.Cluster(tmp_path).create(3, "--standalone", "--server-scope", "node")
    prepare(valkey)
    prepare(*cluster.nodes)
    assert_agree(ways_into_standalone(cluster), valkey)
