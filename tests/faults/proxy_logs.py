"""Deep pipelines that append unique numbers to logs and read them.

Each connection has its own logs, in slots that all share. Numbers grow in the order of sending. A log is a string,
because a push to a list would wait for earlier writes and so keep the pipeline shallow.
"""

import asyncio
import hashlib
import itertools
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from proxy_clients import RETRY_PAUSE_S, Endpoint, Outcome, Request, Round, assert_finds
from resp import Command, Error, encode, read_reply

# The second mix has a connection of its own, because its requests may wait for all earlier ones.
DEEP = ("APPEND", "GET", "MULTI", "EVAL", "EVALSHA", "PUBLISH")
WIDE = ("WATCH", "spoiled WATCH", "MULTI across", "EVALSHA across", "MGET across", "MSET across")
REQUESTS_PER_SECOND = {DEEP: 300, WIDE: 60}
# This keeps the logs short.
REQUESTS_PER_CONNECTION = 3000

SCRIPT = """
local lengths = {}
for index, key in ipairs(KEYS) do
    lengths[index] = redis.call('APPEND', key, ARGV[1])
end
return lengths
"""
SCRIPT_SHA = hashlib.sha1(SCRIPT.encode()).hexdigest()


@dataclass
class Operation:
    """A read or an append. `results` has, for each key, the value that was read or the length after the append."""

    number: int
    kind: str
    keys: list[str]
    outcome: Outcome = "unknown"
    results: list[Any] = field(default_factory=list)

    @property
    def is_read(self) -> bool:
        return self.kind in ("GET", "MGET across")

    @property
    def is_append(self) -> bool:
        return not self.is_read and self.kind not in ("PUBLISH", "MSET across")


class Appender:
    def __init__(self, shared: Round, endpoint: Endpoint, kinds: tuple[str, ...], per_second: float) -> None:
        self.shared, self.endpoint, self.kinds, self.per_second = shared, endpoint, kinds, per_second
        self.name = f"{shared.name}:{endpoint.host}:{endpoint.port}:{kinds[0]}"
        self.histories: list[list[Operation]] = []
        shared.served.update({(endpoint, f"{kind} on {tag}"): 0 for kind in kinds for tag in shared.tags})

    async def run(self) -> None:
        while not self.shared.stopping:
            requests = itertools.islice(self.requests(), REQUESTS_PER_CONNECTION)
            await self.shared.stream(self.endpoint, requests, self.per_second)

    def requests(self) -> Iterator[Request]:
        """Those of one connection. The databases use the same key names."""
        shared = self.shared
        name = f"{self.name}:{len(self.histories)}"
        self.histories.append([])
        loaded: list[Any] = []
        for kind, tag in self.choices():
            # A node that restarts has lost its scripts, and may refuse to load one.
            if kind.startswith("EVALSHA") and SCRIPT_SHA not in loaded:
                yield Request([("SCRIPT", "LOAD", SCRIPT)], loaded.extend)
                continue
            other = shared.dice.choice([each for each in shared.tags if each != tag]) if "across" in kind else tag
            keys = [f"{{{tag}}}{name}:first", f"{{{other}}}{name}:second"]
            operation = Operation(next(shared.numbers), kind, keys[:1] if kind in ("APPEND", "GET") else keys)
            self.histories[-1].append(operation)
            yield Request(self.commands(operation), partial(self.record, operation, tag, time.monotonic()))

    def choices(self) -> Iterator[tuple[str, str]]:
        """Every kind on every slot in a random order, then a run of plain commands, and so on."""
        dice, tags = self.shared.dice, self.shared.tags
        mixed, plain = list(itertools.product(self.kinds, tags)), list(itertools.product(("APPEND", "GET"), tags))
        while True:
            yield from dice.sample(mixed, len(mixed))
            yield from dice.choices(plain, k=dice.randrange(2 * len(mixed)))

    def commands(self, operation: Operation) -> Sequence[Command]:
        keys, entry = operation.keys, f"{operation.number} "
        appends: list[Command] = [("APPEND", key, entry) for key in keys]
        transaction: list[Command] = [["MULTI"], *appends, ["EXEC"]]
        scratch = [f"{key}:{operation.number}" for key in keys]
        match operation.kind.removesuffix(" across"):
            case "APPEND":
                return appends
            case "GET" | "MGET" as name:
                return [(name, *keys)]
            case "MULTI":
                return transaction
            case "WATCH":
                return [("WATCH", *keys), *transaction]
            case "spoiled WATCH":
                return [("WATCH", scratch[0]), ("SET", scratch[0], entry), *transaction]
            case "EVAL" | "EVALSHA" as name:
                return [(name, SCRIPT if name == "EVAL" else SCRIPT_SHA, len(keys), *keys, entry)]
            case "MSET":
                return [("MSET", scratch[0], entry, scratch[1], entry), ("DEL", *scratch)]
            case "PUBLISH":
                return [("PUBLISH", self.shared.name, f"{self.endpoint} {time.monotonic()} {operation.number}")]
            case name:
                raise ValueError(name)

    def record(self, operation: Operation, tag: str, sent: float, replies: list[Any]) -> None:
        shared, kind, reply = self.shared, operation.kind, replies[-1]
        errors = [each for each in replies if isinstance(each, Error)]
        if isinstance(reply, Error) and reply.text.endswith("previous errors."):
            reply = errors[0]
        is_aborted = reply is None and "WATCH" in kind
        operation.outcome = "refused" if is_aborted else shared.outcome("pipelined requests", reply)
        if not is_aborted and not isinstance(reply, Error):
            operation.results = reply if isinstance(reply, list) else [reply]
            for result in operation.results:
                if isinstance(result, Error) and shared.outcome("commands in EXEC", result) != "acknowledged":
                    shared.anomalies.append(f"error inside EXEC: {self.endpoint}: {operation}")
        if errors or (is_aborted and kind == "WATCH"):
            return
        if (kind == "spoiled WATCH" and not is_aborted) or (kind == "MSET across" and replies != ["OK", 2]):
            shared.anomalies.append(f"wrong reply: {self.endpoint}: {operation}")
        if kind in self.kinds:
            shared.served[self.endpoint, f"{kind} on {tag}"] = sent

    async def audit(self) -> object:
        evidence = []
        for history in filter(None, self.histories):
            keys = sorted({key for operation in history for key in operation.keys})
            # One MGET, because a write with an unknown outcome may still take effect.
            [values] = await self.endpoint.read(("MGET", *keys))
            logs = {key: value or "" for key, value in zip(keys, values, strict=True)}
            if anomalies := [f"{anomaly}, at {self.endpoint}" for anomaly in check(history, logs)]:
                self.shared.anomalies += anomalies
                evidence.append({"endpoint": self.endpoint, "logs": logs, "operations": history})
        return evidence


class Subscriber:
    """Gets the messages of all appenders. A fault may lose a message, but must not repeat it."""

    def __init__(self, shared: Round, endpoint: Endpoint, publishers: Sequence[Endpoint]) -> None:
        self.shared, self.endpoint = shared, endpoint
        self.messages: Counter[str] = Counter()
        shared.served.update({(endpoint, f"a message from {publisher}"): 0 for publisher in publishers})

    async def run(self) -> None:
        """Runs until it is cancelled."""
        while True:
            with self.endpoint.connection() as connection, suppress(OSError, EOFError):
                reader, writer = await connection.connect()
                writer.write(encode(("SUBSCRIBE", self.shared.name)))
                while not isinstance(push := await read_reply(reader), Error):
                    if push[0] == "message":
                        self.record(push[2])
            await asyncio.sleep(RETRY_PAUSE_S)

    def record(self, message: str) -> None:
        publisher, sent, _ = message.split()
        self.shared.served[self.endpoint, f"a message from {publisher}"] = float(sent)
        self.shared.tally["messages received"] += 1
        self.messages[message] += 1
        if self.messages[message] > 1:
            self.shared.anomalies.append(f"message repeated: {message}, at {self.endpoint}")


def check(history: Sequence[Operation], logs: Mapping[str, str]) -> Iterator[str]:
    """The anomalies in the history of one connection, given the final values of its logs."""
    counts = {key: Counter(map(int, log.split())) for key, log in logs.items()}
    for write in (operation for operation in history if operation.is_append):
        times = [counts[key].pop(write.number, 0) for key in write.keys]
        if max(times) > 1:
            yield f"write repeated: {write}"
        elif min(times) != max(times):
            yield f"write applied in part: {write}"
        elif write.outcome == "acknowledged" and not times[0]:
            yield f"write lost: {write}"
        elif write.outcome == "refused" and times[0]:
            yield f"write applied although refused: {write}"
    for key, log in logs.items():
        if counts[key]:
            yield f"write never sent: {list(counts[key])} in {key}"
        yield from check_order(history, key, log)


def check_order(history: Sequence[Operation], key: str, log: str) -> Iterator[str]:
    """A write with an unknown outcome may take effect late, but never before an earlier request that succeeded."""
    entries = log.split()
    ends = dict(zip(map(int, entries), itertools.accumulate(len(entry) + 1 for entry in entries), strict=True))
    # The lengths of the log that this connection has been told of, by a write and by a read.
    written = seen = 0
    for operation in (operation for operation in history if key in operation.keys):
        results = dict(zip(operation.keys, operation.results, strict=False))
        where = f"{operation.kind} {operation.number} on {key}"
        if operation.is_read and key in results:
            value = results[key] or ""
            if not log.startswith(value):
                yield f"read of a value that did not last: {where}"
            elif len(value) < written:
                yield f"read misses an earlier write: {where}"
            elif len(value) < seen:
                yield f"read goes back: {where}"
            else:
                seen = len(value)
        elif operation.is_append and (end := ends.get(operation.number)):
            if end <= written:
                yield f"write overtakes an earlier one: {where}"
            elif end <= seen:
                yield f"write seen by an earlier read: {where}"
            elif key in results and not isinstance(results[key], Error) and results[key] != end:
                yield f"wrong reply: {where} got {results[key]}, but ends at {end}"
            if operation.outcome == "acknowledged":
                written = max(written, end)


def check_the_checker() -> None:
    def write(number: int, outcome: Outcome = "acknowledged") -> Operation:
        return Operation(number, "APPEND", ["a"], outcome)

    def read(number: int, value: str | None) -> Operation:
        return Operation(number, "GET", ["a"], "acknowledged", [value])

    for expected, history, log in [
        (None, [write(1), read(2, "1 "), write(3, "refused"), write(4, "unknown"), write(5)], "1 5 "),
        (None, [write(1, "unknown"), read(2, None), write(3)], "3 1 "),
        ("write lost", [write(1)], ""),
        ("write repeated", [write(1, "unknown")], "1 1 "),
        ("write applied although refused", [write(1, "refused")], "1 "),
        ("write applied in part", [Operation(1, "MULTI", ["a", "b"])], "1 "),
        ("write never sent", [write(1)], "1 2 "),
        ("write overtakes an earlier one", [write(1), write(2)], "2 1 "),
        ("write seen by an earlier read", [read(1, "2 "), write(2)], "2 "),
        ("read misses an earlier write", [write(1), read(2, None)], "1 "),
        ("read goes back", [write(1, "unknown"), read(2, "1 "), read(3, None)], "1 "),
        ("read of a value that did not last", [write(1, "unknown"), read(2, "1 ")], ""),
        ("wrong reply", [Operation(1, "APPEND", ["a"], "acknowledged", [4])], "1 "),
    ]:
        assert_finds(expected, check(history, {"a": log, "b": ""}))
