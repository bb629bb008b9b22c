"""What `benches/commands` measures on values of a given size: text that compresses, in keys that are used in turn."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from random import Random

from command_loads import Command, Load

ITEM_BYTES = 200
#: A load has so many keys, unless they would take more than so many bytes together.
KEYS_MAX, BYTES_MAX = 30, 40_000_000


@cache
def prose(length: int, seed: int) -> str:
    dice = Random(1)
    words = ["".join(dice.choices("abcdefghijklmnopqrstuvwxyz", k=dice.randint(3, 9))) for _ in range(500)]
    return "_".join(Random(seed).choices(words, k=length // 4 + 1))[:length]


def key_count(size: int) -> int:
    return min(KEYS_MAX, max(2, BYTES_MAX // size))


def items_of(size: int, seed: int) -> list[str]:
    text = prose(size, seed)
    return [text[at : at + ITEM_BYTES] for at in range(0, size, ITEM_BYTES)]


@dataclass(frozen=True)
class ValueLoad(Load):
    """`add` is the command that writes a whole value."""

    def value_of(self, size: int, seed: int) -> list[str]:
        items = items_of(size, seed)
        fields = {f"item{index}": item for index, item in enumerate(items)}
        return {
            "SET": [prose(size, seed)],
            "RPUSH": items,
            "HSET": [word for pair in fields.items() for word in pair],
            "JSON.SET": ["$", json.dumps(fields)],
        }[self.add]

    def fill(self, size: int) -> Iterator[Command]:
        for number in range(key_count(size)):
            yield [self.add, f"a{number}", *self.value_of(size, number)]

    def draw(self, operation: str, size: int, dice: Random) -> list[Command]:
        number, offset = dice.randrange(key_count(size)), dice.randrange(size)
        words = {"a": f"a{number}", "offset": offset, "index": offset // ITEM_BYTES, "text": prose(20, offset % 100)}
        line = operation.format(value=prose(size, number) if "{value}" in operation else "", **words)
        return [command.split() for command in line.split(";")]


ANY_TYPE = """EXPIRE {a} 9000
COPY {a} c REPLACE
DUMP {a}"""

STRING = """
SET {a} {value}
GET {a}
GETEX {a} EX 9000
GET {a}; INCR views
GETRANGE {a} {offset} {offset}
SETRANGE {a} {index} {text}
SETBIT {a} {offset} 1
APPEND {a} x
BITCOUNT {a}
BITOP OR c {a} a0
"""

HASH = """
HGET {a} item{index}
HSET {a} counter {offset}
HINCRBY {a} counter 1
HGETALL {a}
MULTI; HGETALL {a}; EXPIRE {a} 9000; EXEC
"""

LIST = """
LINDEX {a} {index}
LMOVE {a} {a} LEFT RIGHT
LRANGE {a} 0 -1
"""

JSON = """
JSON.GET {a} $.item{index}
JSON.SET {a} $.counter {offset}
JSON.GET {a}
"""

VALUE_LOADS = {
    "string": ValueLoad("SET", STRING + ANY_TYPE),
    "hash": ValueLoad("HSET", HASH + ANY_TYPE),
    "list": ValueLoad("RPUSH", LIST + ANY_TYPE),
}
#: Valkey and Redis need a module for these.
OWN_LOADS = {"json": ValueLoad("JSON.SET", JSON.rstrip())}
