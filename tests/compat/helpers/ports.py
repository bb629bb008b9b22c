"""Clients for tests that send the same requests to several kinds of port."""

import select
from dataclasses import dataclass

from redis.crc import key_slot

from harness import SHARDS, Raw, encode

#: A node deals its slots to its shards in runs of this length.
SLOTS_PER_RUN = 16


@dataclass(frozen=True)
class Error:
    text: str


class Client(Raw):
    """A connection whose replies are Python values."""

    def __init__(self, port, database=0):
        super().__init__(port)
        if database:
            assert self.call("SELECT", database) == "OK"

    def close(self):
        self.__exit__()

    def send(self, *requests):
        self.socket.sendall(b"".join(map(encode, requests)))

    def replies(self, count):
        return [self.reply() for _ in range(count)]

    def pipeline(self, *requests):
        self.send(*requests)
        return self.replies(len(requests))

    def has_input(self, seconds=0):
        return bool(select.select([self.socket], [], [], seconds)[0])

    def reply(self):
        line = self.file.readline().decode()
        if not line:
            raise ConnectionError("the server closed the connection")
        kind, rest = line[0], line[1:-2]
        if kind == ":":
            return int(rest)
        if kind == "-":
            return Error(rest)
        if kind == "_" or rest == "-1":
            return None
        if kind in "$=":
            return self.file.read(int(rest) + 2)[:-2].decode()
        if kind in "*~>%":
            return self.replies(int(rest) * (2 if kind == "%" else 1))
        return rest


def ask(port, *request):
    with Client(port) as client:
        return client.call(*request)


def multi(*requests):
    return [["MULTI"], *requests, ["EXEC"]]


def info(node, section):
    return dict(line.split(":", 1) for line in ask(node.port, "INFO", section).splitlines() if ":" in line)


def command_stats(node):
    """For example, `{"get": {"calls": 2, ...}}`."""
    return {
        name.removeprefix("cmdstat_"): {key: float(value) for key, value in (f.split("=") for f in row.split(","))}
        for name, row in info(node, "commandstats").items()
    }


def primary_port(node, key):
    """The client port of a key's primary, as `node` sees it."""
    slot, ranges = key_slot(key.encode()), ask(node.port, "CLUSTER", "SLOTS")
    return next((primary[1] for first, last, primary, *_ in ranges if first <= slot <= last), None)


def tags_at(node):
    """For each shard of the node, the hash tag of a slot that it leads."""

    def tag_at(shard):
        tags = (f"{{{number}}}" for number in range(1000))
        on_shard = (tag for tag in tags if key_slot(tag.encode()) // SLOTS_PER_RUN % SHARDS == shard)
        return next(tag for tag in on_shard if primary_port(node, tag) == node.port)

    return [tag_at(shard) for shard in range(SHARDS)]
