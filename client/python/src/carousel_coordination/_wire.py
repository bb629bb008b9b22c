"""The arguments and replies of the `CO.*` commands."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from redis.crc import key_slot

from ._errors import CommandFailed, CoordinationError
from ._libraries import is_a

Key = str | bytes
Argument = str | bytes | int | float
#: A command's name and its arguments, such as `["SET", "key", 1]`.
Command = Sequence[Argument]

#: The libraries remove the code from the text of these errors. A subclass precedes its base.
CODES = {
    "MasterDownError": "MASTERDOWN",
    "ClusterDownError": "CLUSTERDOWN",
    "MovedError": "MOVED",
    "AskError": "ASK",
    "OutOfMemoryError": "OOM",
    "TryAgainError": "TRYAGAIN",
}


@dataclass(frozen=True)
class Holder:
    """A holder of a lock, or the leader of an election."""

    token: int
    label: str | None


def code_of(error: Exception) -> str:
    """The first word of an error reply, or the empty string for any other error."""
    if not is_a(error, "ResponseError"):
        return ""
    return next((code for name, code in CODES.items() if is_a(error, name)), str(error).partition(" ")[0])


def encode(key: Argument) -> bytes:
    return key if isinstance(key, bytes) else str(key).encode()


def slot_of(key: Argument) -> int:
    return key_slot(encode(key))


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


def parse_holders(name: Key, value: Any) -> list[Holder]:
    """The holders in the value that `CO.GET` shows for a key."""
    if not isinstance(value, list):
        raise CoordinationError(f"the key {text(name)!r} is not a lock")
    return [Holder(token, None if label is None else text(label)) for token, _session, _mode, label, *_ in value]
