"""Reads and writes of registers, recorded in the format of the checker."""

import itertools
import json
import subprocess
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from resp import Command, Connection, Error

# After this long a client gives up on a request and on its connection.
TIMEOUT_S = 1.0
REDIRECTIONS_MAX = 3

STRONG_READS: Sequence[Command] = [("READONLY",)]
EVENTUAL_READS: Sequence[Command] = [("READONLY",), ("CLIENT", "QUORUM", "R", 1)]


class History:
    def __init__(self, path: Path, checker: Path) -> None:
        self.path, self.checker = path, checker
        self.file = path.open("w")
        self.origin_ns = time.monotonic_ns()
        self.values = itertools.count(1)
        self.clients = itertools.count()
        # The host that acknowledged each key's latest write. Reads at other hosts count as replica reads.
        self.primaries: dict[str, str] = {}
        # For the summary: how often each kind of request had each outcome.
        self.outcomes: Counter[tuple[str, str]] = Counter()

    def now_ns(self) -> int:
        return time.monotonic_ns() - self.origin_ns

    def add(self, **record: object) -> None:
        print(json.dumps(record), file=self.file)

    def check(self) -> tuple[bool, str]:
        """Whether the history so far is linearizable, and what the checker said."""
        self.file.flush()
        done = subprocess.run([self.checker, self.path], capture_output=True, text=True, check=False)
        assert done.returncode in (0, 1), f"the checker has no verdict: {done.stderr}"
        return done.returncode == 0, done.stdout.strip()

    def assert_linearizable(self) -> None:
        accepted, verdict = self.check()
        assert accepted, verdict
        print(verdict)


class Client:
    """Sends each request to its home node first, so a node with an outdated map keeps being asked.

    With `setup` commands it is a replica reader, and follows no redirection.
    """

    def __init__(self, history: History, home: str, setup: Sequence[Command] = ()) -> None:
        self.history, self.home, self.setup = history, home, setup
        self.number = next(history.clients)
        self.connections: dict[str, Connection] = {}

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self.connections.values():
            connection.close()

    async def request(self, label: str, *command: str | int) -> tuple[Any, str, int]:
        """Returns the reply, the host that gave it, and the time at which the request to that host began."""
        host = self.home
        commands: list[Command] = [command]
        for redirections in itertools.count():
            connection = self.connections.setdefault(host, Connection(host, TIMEOUT_S, self.setup))
            start_ns = self.history.now_ns()
            reply = (await connection.pipeline(commands))[-1]
            is_redirection = isinstance(reply, Error) and reply.code in ("MOVED", "ASK")
            if not is_redirection or self.setup or redirections == REDIRECTIONS_MAX:
                break
            host, commands = reply.target, [("ASKING",), command] if reply.code == "ASK" else [command]
        if isinstance(reply, Error):
            assert reply.is_refusal or reply.is_unknown, f"{host} answered {command} with {reply.text}"
        self.history.outcomes[label, reply.code if isinstance(reply, Error) else "ok"] += 1
        return reply, host, start_ns

    async def write(self, key: str) -> int | Error:
        """Writes a new value, and returns it if it was acknowledged.

        A refused write is not recorded, so the checker rejects a history in which its value is read.
        """
        value = next(self.history.values)
        reply, host, start_ns = await self.request("writes", "SET", key, value)
        if reply == "OK":
            self.record("write", key, value, host, start_ns, self.history.now_ns())
            self.history.primaries[key] = host
            return value
        assert isinstance(reply, Error), f"{host} answered SET with {reply!r}"
        if reply.is_unknown:
            self.record("write", key, value, host, start_ns, None)
        return reply

    async def read(self, key: str) -> int | Error | None:
        at_replica = self.setup and self.history.primaries.get(key, self.home) != self.home
        reply, host, start_ns = await self.request("replica reads" if at_replica else "reads", "GET", key)
        if isinstance(reply, Error):
            return reply
        value = None if reply is None else int(reply)
        self.record("read", key, value, host, start_ns, self.history.now_ns())
        return value

    def record(self, kind: str, key: str, value: int | None, host: str, start_ns: int, end_ns: int | None) -> None:
        self.history.add(
            client=self.number, host=host, key=key, kind=kind, value=value, start_ns=start_ns, end_ns=end_ns
        )
