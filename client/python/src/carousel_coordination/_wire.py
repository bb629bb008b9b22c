"""The arguments and replies of the `CO.*` commands."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from redis import exceptions
from redis.crc import key_slot

from ._errors import CommandFailed, CoordinationError

Key = str | bytes
Argument = str | bytes | int | float
#: A command's name and its arguments, such as `["SET", "key", 1]`.
Command = Sequence[Argument]

#: redis-py removes the code from the text of these errors.
CODES: dict[type[Exception], str] = {
    exceptions.ClusterDownError: "CLUSTERDOWN",
    exceptions.MasterDownError: "MASTERDOWN",
    exceptions.OutOfMemoryError: "OOM",
    exceptions.TryAgainError: "TRYAGAIN",
}


@dataclass(frozen=True)
class Holder:
    """A holder of a lock, or the leader of an election."""

    token: int
    label: str | None


def code_of(error: Exception) -> str:
    return CODES.get(type(error)) or str(error).partition(" ")[0]


def slot_of(key: Argument) -> int:
    return key_slot(key if isinstance(key, bytes) else str(key).encode())


def text(value: str | bytes) -> str:
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def lock_options(shared: bool, permits: int | None, label: str | None) -> Command:
    if shared and permits is not None:
        raise ValueError("a lock is either shared or has permits")
    options: list[Argument] = ["SHARED"] if shared else []
    if permits is not None:
        options += ["PERMITS", permits]
    if label is not None:
        options += ["LABEL", label]
    return options


def batch_clauses(commands: Sequence[Command]) -> Command:
    if not commands or any(isinstance(command, str | bytes) or len(command) < 2 for command in commands):
        raise ValueError('give one or more commands, each a list with a name and a key, such as ["INCR", "visits"]')
    return [word for command in commands for word in ("DO", len(command), *command)]


def batch_replies(replies: list[Any]) -> list[Any]:
    for position, reply in enumerate(replies, 1):
        if isinstance(reply, Exception):
            error = CommandFailed(f"command {position} of the batch failed: {reply}")
            error.replies = replies
            raise error from reply
    return replies


def parse_holders(rows: list[Any]) -> list[Holder]:
    """The holders in the rows of a `CO.GET`."""
    if not rows:
        return []
    name, _version, _created, _owner, value, *_ = rows[0]
    if not isinstance(value, list):
        raise CoordinationError(f"the key {text(name)!r} is not a lock")
    return [Holder(token, None if label is None else text(label)) for token, _session, _mode, label, *_ in value]
