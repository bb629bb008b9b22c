"""The operations of `deployed` and `standalone`, their data, and the files from which replay.c sends them."""

import hashlib
import random
import socket
import struct
from collections.abc import Iterable
from pathlib import Path

from clusters import HOST, WAIT_S, Failure, encode

KEYS, USERS, VALUE = 200_000, 20_000, "v" * 100
LIMITER = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 60) end return n"
LIMITER_SHA = hashlib.sha1(LIMITER.encode()).hexdigest()

#: The text that gives the slot, and the encoded commands.
Operation = tuple[str, list[bytes]]


def transaction(*commands: bytes) -> list[bytes]:
    return [encode("MULTI"), *commands, encode("EXEC")]


def cache(dice: random.Random) -> Operation:
    key = f"s:{int(KEYS * dice.random() ** 3)}"
    return key, [encode("GET", key) if dice.random() < 0.9 else encode("SET", key, VALUE, "EX", 3600)]


def write(dice: random.Random) -> Operation:
    key = f"s:{dice.randrange(KEYS)}"
    return key, [encode("SET", key, VALUE)]


def session(dice: random.Random) -> Operation:
    key = f"session:{dice.randrange(USERS)}"
    if dice.random() < 0.5:
        return key, [encode("HGETALL", key)]
    return key, transaction(encode("HSET", key, "f0", dice.randrange(10**9)), encode("EXPIRE", key, 3600))


def limiter(dice: random.Random) -> Operation:
    key = f"limit:{dice.randrange(USERS)}"
    return key, [encode("EVALSHA", LIMITER_SHA, 1, key)]


def queue(dice: random.Random) -> Operation:
    tag, job = f"q{dice.randrange(64)}", dice.randrange(500)
    enqueue = transaction(encode("HSET", f"{{{tag}}}:{job}", "data", VALUE), encode("LPUSH", f"{{{tag}}}:wait", job))
    return tag, [*enqueue, encode("RPOP", f"{{{tag}}}:wait")]


def stream(dice: random.Random) -> Operation:
    key = f"events:{dice.randrange(256)}"
    return key, [encode("XADD", key, "MAXLEN", "~", 500, "*", "user", dice.randrange(USERS), "body", VALUE)]


WORKLOADS = {workload.__name__: workload for workload in (cache, write, session, limiter, queue, stream)}


def data() -> list[Operation]:
    """Makes the keys that the workloads read."""
    fields = [word for number in range(8) for word in (f"f{number}", "v" * 20)]
    strings = [(f"s:{number}", [encode("SET", f"s:{number}", VALUE)]) for number in range(KEYS)]
    return strings + [(f"session:{number}", [encode("HSET", f"session:{number}", *fields)]) for number in range(USERS)]


def fill(port: int, batches: Iterable[list[bytes]]) -> None:
    with socket.create_connection((HOST, port), WAIT_S) as connection, connection.makefile("rb") as replies:
        for batch in batches:
            connection.sendall(b"".join(batch))
            if wrong := {replies.readline() for _ in batch} - {b"+OK\r\n", b":8\r\n"}:
                raise Failure(f"port {port} has answered the fill with {wrong.pop()!r}")


def write_batches(path: Path, batches: Iterable[list[bytes]]) -> Path:
    with path.open("wb") as file:
        for batch in batches:
            file.write(struct.pack("=II", sum(map(len, batch)), len(batch)) + b"".join(batch))
    return path
