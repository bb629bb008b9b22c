"""A history of bank transfers and reads, and a checker for its strict serializability.

An account is a string. A transfer appends an entry such as `t7:-30 ` to each of its two accounts, and the balance is
the sum of the entries. So the final values give the order of each account's versions, and a value that was read names
its version. The history is strictly serializable if these dependencies and the order in real time form no cycle. This
is the list-append test of Elle (Kingsbury and Alvaro, 2020).
"""

import graphlib
import itertools
import math
from dataclasses import dataclass, field
from typing import Literal

Outcome = Literal["acknowledged", "refused", "unknown"]


class AnomalyError(AssertionError):
    """The history is not strictly serializable."""


@dataclass
class Transfer:
    name: str
    # By account. They add up to zero.
    amounts: dict[str, int]
    start: float
    end: float = math.inf
    outcome: Outcome = "unknown"
    # The accounts' lengths after the transfer, as far as its reply has told them.
    lengths: dict[str, int] = field(default_factory=dict)

    def entry(self, account: str) -> str:
        return f"{self.name}:{self.amounts[account]} "


@dataclass
class Read:
    values: dict[str, str]
    start: float
    end: float


@dataclass(frozen=True)
class Version:
    balance: int
    writer: str | None
    next_writer: str | None


def require(condition: object, anomaly: str) -> None:
    if not condition:
        raise AnomalyError(anomaly)


def versions_of(account: str, value: str, transfers: dict[str, Transfer]) -> dict[int, Version]:
    """The versions of an account, by their lengths."""
    names = [entry.partition(":")[0] for entry in value.split()]
    require(len(set(names)) == len(names), f"applied twice: a transfer in {account}")
    require(all(name in transfers and account in transfers[name].amounts for name in names), f"not sent: {value}")
    require(value == "".join(transfers[name].entry(account) for name in names), f"not sent: {value}")
    versions, length, balance = {}, 0, 0
    for writer, next_writer in itertools.pairwise([None, *names, None]):
        if writer:
            length += len(transfers[writer].entry(account))
            balance += transfers[writer].amounts[account]
        versions[length] = Version(balance, writer, next_writer)
    return versions


def check(transfers: list[Transfer], reads: list[Read], final: dict[str, str]) -> int:
    """Raises `AnomalyError`, or returns how many transfers with an unknown outcome were applied."""
    by_name = {transfer.name: transfer for transfer in transfers}
    versions = {account: versions_of(account, value, by_name) for account, value in final.items()}
    written = {(account, it.writer): length for account in final for length, it in versions[account].items()}
    edges = [(it.writer, it.next_writer) for account in final for it in versions[account].values()]
    times: list[tuple[float, bool, str]] = []
    unknown_applied = 0

    for transfer in transfers:
        lengths = {it: written[it, transfer.name] for it in transfer.amounts if (it, transfer.name) in written}
        if not lengths:
            require(transfer.outcome != "acknowledged", f"lost: {transfer}")
            continue
        require(len(lengths) == len(transfer.amounts), f"applied in part: {transfer}")
        require(transfer.outcome != "refused", f"applied although refused: {transfer}")
        require(transfer.lengths.items() <= lengths.items(), f"wrong reply: {transfer} has led to {lengths}")
        times.append((transfer.start, False, transfer.name))
        # A transfer with an unknown outcome may take effect after its client has given up.
        if transfer.outcome == "unknown":
            unknown_applied += 1
        else:
            times.append((transfer.end, True, transfer.name))

    for number, read in enumerate(reads):
        name, total = f"read {number}", 0
        for account, value in read.values.items():
            is_version = final[account].startswith(value) and len(value) in versions[account]
            require(is_version, f"dirty read: {name} has found {account} ending in {value[-60:]!r}")
            version = versions[account][len(value)]
            edges += [(version.writer, name), (name, version.next_writer)]
            total += version.balance
        require(total == 0 or len(read.values) < len(final), f"wrong total: {name} is off by {total}")
        times += [(read.start, False, name), (read.end, True, name)]

    # A chain of moments stands for the edges from each operation to all that start after its end.
    for number, (_, is_end, name) in enumerate(sorted(times)):
        moment = f"@{number}"
        edges += [(f"@{number - 1}", moment), (name, moment) if is_end else (moment, name)]
    graph: graphlib.TopologicalSorter[str] = graphlib.TopologicalSorter()
    for before, after in edges:
        if before and after:
            graph.add(after, before)
    try:
        graph.prepare()
    except graphlib.CycleError as error:
        raise AnomalyError("cycle: " + " -> ".join(name for name in error.args[1] if name[0] != "@")) from None
    return unknown_applied


def check_the_checker() -> None:
    """Each of these small histories has one anomaly, or none."""

    def verdict(transfers: list[Transfer], a: str, b: str, *reads: Read) -> str:
        try:
            check(transfers, list(reads), {"a": a, "b": b})
        except AnomalyError as anomaly:
            return str(anomaly).partition(":")[0]
        return "correct"

    def transfer(name: str, outcome: Outcome = "acknowledged", start: float = 10) -> Transfer:
        return Transfer(name, {"a": -5, "b": 5}, start, start + 10, outcome)

    x, y, later_y, unknown = transfer("x"), transfer("y"), transfer("y", start=30), transfer("x", "unknown")
    debit, credit = "x:-5 ", "x:5 "
    cases = [
        ("correct", verdict([x, y], "y:-5 x:-5 ", "y:5 x:5 ", Read({"a": "y:-5 ", "b": "y:5 "}, 11, 12))),
        ("correct", verdict([unknown], "", "")),
        ("correct", verdict([unknown], debit, credit, Read({"a": ""}, 30, 31))),
        ("lost", verdict([x], "", "")),
        ("applied in part", verdict([unknown], debit, "")),
        ("applied twice", verdict([x], 2 * debit, 2 * credit)),
        ("applied although refused", verdict([transfer("x", "refused")], debit, credit)),
        ("not sent", verdict([x], debit, "x:6 ")),
        ("wrong reply", verdict([Transfer("x", x.amounts, 1, 2, "acknowledged", {"a": 9})], debit, credit)),
        ("dirty read", verdict([unknown], "", "", Read({"a": debit}, 11, 12))),
        ("wrong total", verdict([x], debit, credit, Read({"a": debit, "b": ""}, 11, 12))),
        # The accounts disagree about the order.
        ("cycle", verdict([x, y], "x:-5 y:-5 ", "y:5 x:5 ")),
        # They agree on an order that contradicts real time.
        ("cycle", verdict([x, later_y], "y:-5 x:-5 ", "y:5 x:5 ")),
        # A stale read, and a read of a transfer that has not started.
        ("cycle", verdict([x], debit, credit, Read({"a": ""}, 21, 22))),
        ("cycle", verdict([x], debit, credit, Read({"a": debit}, 1, 2))),
        # One GET sees the debit, and a later one misses the credit.
        ("cycle", verdict([unknown], debit, credit, Read({"a": debit}, 11, 12), Read({"b": ""}, 13, 14))),
    ]
    for number, (expected, found) in enumerate(cases):
        assert found == expected, f"the checker calls history {number} {found!r}, not {expected!r}"
