"""Clients that transfer between accounts on different nodes and read them, and record what they see."""

import asyncio
import random
import time
from collections import Counter
from collections.abc import Sequence
from typing import Any

from cluster import PATIENCE_S
from ledger import Read, Transfer
from proxy_clients import DISCARDED
from resp import PROXY_PORT, Command, Connection, Error

TRANSFERS = ("MULTI", "WATCH", "script", "CO.EXEC")
READS = ("MGET", "GET", "direct GET")
# Longer than `write-timeout`, so that the server's own verdict is checked.
TIMEOUT_S = 8
SESSION_TTL_MS = 600_000
REPLY_LOST = Error("ERR the command was executed, but its reply was lost")

# It reads and then overwrites, so that a missing lock loses an update.
SCRIPT = """
local lengths = {}
for index, key in ipairs(KEYS) do
    local value = (redis.call('GET', key) or '') .. ARGV[index]
    redis.call('SET', key, value)
    lengths[index] = #value
end
return lengths
"""


class Branch:
    """Some accounts and their history."""

    def __init__(self, accounts: list[str], hosts: Sequence[str], dice: random.Random) -> None:
        self.accounts, self.hosts, self.dice = accounts, hosts, dice
        self.transfers: list[Transfer] = []
        self.reads: list[Read] = []
        # By kind of request, and by account: when the latest one started that has succeeded.
        self.served = dict.fromkeys([*TRANSFERS, *READS, *accounts], 0.0)
        self.tally: Counter[str] = Counter()
        self.stopping = False

    def note_served(self, start: float, *names: str) -> None:
        self.served.update({name: max(start, self.served[name]) for name in names})


def has_failed(reply: Any) -> bool:
    """For a reply of the proxy port. Only a refusal or an unknown outcome is a valid error."""
    if isinstance(reply, Error):
        assert (reply.is_refusal or reply.is_unknown) and reply.code not in ("MOVED", "ASK"), reply
    return isinstance(reply, Error)


class Teller:
    """A client of one node's proxy port, with one request in flight. It stays there when the node fails."""

    def __init__(self, branch: Branch, host: str) -> None:
        self.branch, self.dice = branch, branch.dice
        self.proxy = Connection(host, TIMEOUT_S, port=PROXY_PORT)
        # By account: a session in its slot.
        self.sessions: dict[str, str] = {}
        self.requests = 0

    async def run(self, kinds: Sequence[str]) -> None:
        with self.proxy:
            while not self.branch.stopping:
                kind = self.dice.choice(kinds)
                await (self.read(kind) if kind in READS else self.transfer(kind))
                await asyncio.sleep(self.dice.uniform(0, 0.004) if self.proxy.stream else 0.05)

    async def read(self, kind: str) -> None:
        accounts = self.branch.accounts if kind == "MGET" else [self.dice.choice(self.branch.accounts)]
        start = time.monotonic()
        if kind == "direct GET":
            if isinstance(reply := await self.get_directly(accounts[0]), Error):
                assert reply.is_refusal or reply.is_unknown, reply
                return
        elif has_failed(reply := await self.proxy.call(kind, *accounts)):
            return
        self.record_read(start, accounts, reply if kind == "MGET" else [reply])
        self.branch.note_served(start, kind)

    async def get_directly(self, account: str) -> Any:
        """Asks at the client port, and follows one redirection."""
        with Connection(self.proxy.host, TIMEOUT_S) as connection:
            reply = await connection.call("GET", account)
        if isinstance(reply, Error) and reply.code == "MOVED":
            with Connection(reply.target, timeout_s=0.5) as connection:
                return await connection.call("GET", account)
        return reply

    def record_read(self, start: float, accounts: list[str], values: list[str | None]) -> dict[str, str]:
        found = {account: value or "" for account, value in zip(accounts, values, strict=True)}
        self.branch.reads.append(Read(found, start, time.monotonic()))
        return found

    async def transfer(self, kind: str) -> None:
        (source, target), amount = self.dice.sample(self.branch.accounts, 2), self.dice.randint(1, 99)
        transfer = Transfer(f"t{len(self.branch.transfers)}", {source: -amount, target: amount}, time.monotonic())
        self.branch.transfers.append(transfer)
        send = {"MULTI": self.by_multi, "WATCH": self.by_watch, "script": self.by_script, "CO.EXEC": self.by_batch}
        # The new lengths of the accounts, an error, or None if nothing was executed.
        reply = await send[kind](transfer)
        transfer.end = time.monotonic()
        if reply is None or has_failed(reply):
            transfer.outcome = "unknown" if reply and reply.is_unknown else "refused"
            if reply:
                self.branch.tally[f"errors {reply.code}"] += 1
        else:
            transfer.outcome = "acknowledged"
            lengths = zip(transfer.amounts, reply, strict=True)
            transfer.lengths = {account: length for account, length in lengths if length != REPLY_LOST}
            self.branch.note_served(transfer.start, kind, source, target)
            self.branch.tally[f"transfers by {kind}"] += 1
        self.branch.tally[f"transfers {transfer.outcome}"] += 1

    async def execute(self, commands: Sequence[Command]) -> Any:
        """The reply to EXEC, or the error that has discarded the transaction."""
        *queued, reply = await self.proxy.pipeline([["MULTI"], *commands, ["EXEC"]])
        if isinstance(reply, Error) and reply.code == "EXECABORT":
            cause = Error(reply.text.removeprefix(DISCARDED))
            return next((error for error in queued if isinstance(error, Error)), cause)
        return reply

    async def by_multi(self, transfer: Transfer) -> Any:
        appends = [("APPEND", account, transfer.entry(account)) for account in transfer.amounts]
        reply = await self.execute(appends)
        assert reply is not None, "EXEC has failed without a WATCH"
        return reply

    async def by_watch(self, transfer: Transfer) -> Any:
        accounts = list(transfer.amounts)
        watched, values = await self.proxy.pipeline([["WATCH", *accounts], ["MGET", *accounts]])
        if has_failed(watched) or has_failed(values):
            self.proxy.close()
            return None
        old = self.record_read(transfer.start, accounts, values)
        new = {account: old[account] + transfer.entry(account) for account in accounts}
        write = ["MSET", *(word for pair in new.items() for word in pair)]
        reply = await self.execute([write])
        if not isinstance(reply, list):
            return reply
        assert reply in (["OK"], [REPLY_LOST]), reply
        return [len(value) for value in new.values()]

    async def by_script(self, transfer: Transfer) -> Any:
        return await self.proxy.call("EVAL", SCRIPT, 2, *transfer.amounts, *map(transfer.entry, transfer.amounts))

    async def by_batch(self, transfer: Transfer) -> Any:
        home = next(iter(transfer.amounts))
        if home not in self.sessions:
            if has_failed(session := await self.proxy.call("CO.OPEN", home, SESSION_TTL_MS)):
                return None
            self.sessions[home] = session
        self.requests += 1
        request: list[str | int] = ["CO.EXEC", home, "ONCE", self.sessions[home], self.requests]
        request += ["ACK", self.requests - 1, "ANYSLOT"]
        for account in transfer.amounts:
            request += ["DO", 3, "APPEND", account, transfer.entry(account)]
        reply = await self.proxy.call(*request)
        if has_failed(reply):
            if reply.is_refusal:
                return reply
            reply = await self.repeat(request)
            self.branch.tally["CO.EXEC repeated after an unknown outcome"] += 1
        assert reply[0] == 1, reply
        return reply[2]

    async def repeat(self, request: Command) -> Any:
        """Sends a `ONCE` request to any node until it succeeds."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            with Connection(self.dice.choice(self.branch.hosts), timeout_s=2, port=PROXY_PORT) as connection:
                if not has_failed(reply := await connection.call(*request)):
                    return reply
            assert time.monotonic() < deadline, f"{request}: {reply}"
            await asyncio.sleep(0.02)
