"""A user with `db=1` sends every command of the table, and reads and changes nothing in another database.

The requests are made from `COMMAND DOCS`, so a new command is covered without a change here.
"""

from dataclasses import dataclass

import pytest
from redis.crc import key_slot

import harness
from harness import Raw, encode
from importing import pairs
from ports import ask, multi, tags_at
from test_acl import OK, command_table, define

OWN, OTHERS, EMPTY = 1, (0, 2), 3
DENIED = b"No permissions to access database"
SECRET = "classified"
SCRIPT = "return redis.pcall(unpack(ARGV))"

#: By the group of commands, a request that makes its key. The last argument is the value.
VALUES = {
    "string": "SET",
    "list": "RPUSH",
    "set": "SADD",
    "hash": "HSET field",
    "sorted-set": "ZADD 0",
    "stream": "XADD 1-1 field",
    "geo": "GEOADD 0 0",
    "hyperloglog": "PFADD",
    "json": "JSON.SET $",
    "bf": "BF.ADD",
    "cf": "CF.ADD",
    "coordination": "CO.PUT VALUE",
}
#: They need no database. They are not sent, because they change the connection or the server.
NOT_SENT = """acl asking auth bgrewriteaof bgsave client cluster config discard exec failover ft.config hello latency
module multi psubscribe punsubscribe quit readonly readwrite replconf replicaof reset save shutdown slaveof
ssubscribe subscribe sunsubscribe unsubscribe wait waitaof"""
#: They need no database either. Every command in neither list must be denied outside the user's own.
SHARED = """carousel|database carousel|locks carousel|slots carousel|status command echo function|dump function|kill
function|list function|stats info lastsave memory|doctor memory|malloc-stats memory|purge memory|stats pfselftest ping
co.cancel co.poll publish pubsub role script slowlog|len slowlog|reset spublish time unwatch"""
#: The subcommands that NOT_SENT does not cover.
ON_KEYS = {"cluster|countkeysinslot", "cluster|getkeysinslot"}


def is_among(name, names):
    return name not in ON_KEYS and not {name, name.split("|")[0]}.isdisjoint(names.split())


def words_of(argument, key, number, with_options):
    """An example of an argument of `COMMAND DOCS`. Each integer that could be a database is `number`."""
    argument = pairs(argument)
    if "optional" in argument.get("flags", []) and not with_options:
        return []
    token = [argument["token"]] if "token" in argument else []
    if argument["type"] in ("pure-token", "block", "oneof"):
        inner = argument.get("arguments", [])[: 1 if argument["type"] == "oneof" else None]
        return token + [word for one in inner for word in words_of(one, key, number, with_options)]
    if token == ["BLOCK"] or argument["name"].startswith("num"):
        return [*token, 1]
    slot = key_slot(key.encode())
    by_name = {"slot": slot, "count": 20, "query": "*", "path": "$", "field": "field"}
    by_type = {"key": key, "pattern": "*", "double": 0.001}
    return [*token, by_name.get(argument["name"], by_type.get(argument["type"], number))]


def generate(node, tag):
    """Each command's name, with its requests."""
    docs = {name: pairs(one) for name, one in pairs(ask(node.port, "COMMAND", "DOCS")).items()}
    docs |= {name: pairs(sub) for one in docs.values() for name, sub in pairs(one.get("subcommands", [])).items()}
    for name, shortest, *_ in command_table(node):
        if is_among(name, NOT_SENT) or name.endswith("|help"):
            continue
        group, arguments = docs[name]["group"], docs[name].get("arguments", [])
        key, requests = tag + (group if group in VALUES else "string"), []
        for number, with_options in [(OTHERS[0], False), (OTHERS[1], True)]:
            words = name.split("|") + [word for one in arguments for word in words_of(one, key, number, with_options)]
            requests.append((*words, *[number] * (len(shortest) - len(words))))
        # MOVE leaves an existing destination alone.
        if name == "move":
            requests.append(("move", key, EMPTY))
        # Its target is this node, which refuses it.
        if name == "migrate":
            requests = [("migrate", harness.HOST, node.port, key, OTHERS[0], 1000, "REPLACE")]
        if name == "co.wait":
            requests = [("co.wait", 1, "co.watch", key, 0)]
        yield name, list(dict.fromkeys(requests))


def pipeline(raw, requests):
    raw.socket.sendall(b"".join(map(encode, requests)))
    return [raw.reply() for _ in requests]


@dataclass
class Site:
    """Where a user connects. The operator always uses the node's proxy port."""

    node: harness.Process
    port: int
    tag: str

    def fill(self, raw, value, only=None):
        requests = []
        for group, line in VALUES.items():
            command, *arguments = line.split()
            if only is None or self.tag + group in only:
                requests += [["DEL", self.tag + group], [command, self.tag + group, *arguments, f'"{value}"']]
        assert not [reply for reply in pipeline(raw, requests) if reply.startswith(b"-")]

    def prepare(self, rule):
        define(self.node, "shop", f"~* &* +@all {rule}")
        with Raw(self.node.proxy_port) as raw:
            assert raw.call("FLUSHALL") == OK
            for database in OTHERS:
                assert raw.call("SELECT", database) == OK
                self.fill(raw, SECRET)
                assert raw.call("SET", self.tag + SECRET, 1) == OK
                assert raw.call("FT.CREATE", database, "SCHEMA", "field", "TAG") == OK

    def others(self):
        """The state of the other databases."""
        reads = [[command, self.tag + name] for name in (*VALUES, SECRET) for command in ("DUMP", "PEXPIRETIME")]
        with Raw(self.node.proxy_port) as raw:
            return [pipeline(raw, [["SELECT", one], ["DBSIZE"], ["FT._LIST"], *reads]) for one in (*OTHERS, EMPTY)]

    def login(self):
        raw = Raw(self.port)
        assert raw.call("AUTH", "shop", "pw") == OK
        return raw


@pytest.fixture(scope="module")
def members():
    with harness.Cluster(proxy=True, replica=True).create(3) as cluster:
        yield cluster.nodes


@pytest.fixture(params=["lone node", "shard port", "client port", "proxy port", "replica port", "standalone cluster"])
def site(request, workspace):
    if request.param in ("lone node", "shard port"):
        port, *shard_ports = harness.free_ports(1 + harness.SHARDS)
        settings = ["--announce-shards", "yes"] if request.param == "shard port" else []
        with harness.carousel(workspace, port, proxy=True, settings=settings).start() as node:
            # This tag is on the first shard.
            yield Site(node, shard_ports[0] if settings else port, "{b}")
    elif request.param == "standalone cluster":
        with harness.Cluster(proxy=True).create(3) as cluster:
            cluster.admin("mode", "standalone")
            yield Site(cluster.nodes[1], cluster.nodes[1].port, "")
    else:
        primary, other, _ = request.getfixturevalue("members")
        ports = {"client port": primary.port, "proxy port": other.proxy_port, "replica port": other.replica_port}
        yield Site(primary, ports[request.param], tags_at(primary)[0])


def test_no_command_reaches_another_database(site):
    site.prepare(f"db={OWN}")
    before, anchor, served = site.others(), site.tag + "string", set()
    with site.login() as outside, site.login() as inside, Raw(site.node.proxy_port) as operator:
        assert inside.call("SELECT", OWN) == operator.call("SELECT", OWN) == OK
        for name, requests in generate(site.node, site.tag):
            for request in requests:
                reply = outside.call(*request)
                assert SECRET.encode() not in reply, request
                if is_among(name, SHARED):
                    continue
                assert DENIED in reply, request
                in_multi = b"not allowed inside a transaction" if name == "co.wait" else DENIED
                assert in_multi in pipeline(outside, multi(request))[1], request
                in_script = [[command, SCRIPT, 1, anchor, *request] for command in ("EVAL_RO", "EVAL")]
                in_batch = [["CO.EXEC", anchor, "DO", len(request), *request]]
                for wrapped in (multi(request), in_script, in_batch, [request]):
                    site.fill(operator, "own", only=request)
                    replies = pipeline(inside, wrapped)
                    assert SECRET.encode() not in b"".join(replies), wrapped
                if not replies[0].startswith(b"-"):
                    served.add(name)
    assert site.others() == before
    # The requests are valid enough to reach keys. The replica port serves only reads.
    assert len(served) > (180 if "set" in served else 80)


@pytest.mark.parametrize("site", ["lone node"], indirect=True)
def test_the_same_requests_reach_other_databases_without_the_rule(site):
    site.prepare("alldbs")
    requests = dict(generate(site.node, site.tag))
    with site.login() as shop:
        for name in ("get", "keys", "hgetall", "json.get", "co.get", "ft.search", "cluster|getkeysinslot"):
            assert any(SECRET.encode() in shop.call(*request) for request in requests[name]), name
        assert shop.call("SELECT", OWN) == OK
        for name in ("copy", "move", "flushall"):
            site.fill(shop, "own")
            before = site.others()
            pipeline(shop, requests[name])
            assert site.others() != before, name
