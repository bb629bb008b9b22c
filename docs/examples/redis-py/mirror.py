"""Keeps a copy of keys in memory from the lines of `cluster-admin changes`. See docs/develop/changes.md."""

import base64
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Protocol

#: A database and a key.
Name = tuple[int, bytes]


@dataclass
class Entry:
    #: Bytes for a string or a JSON document, a list for a list, and a dictionary for the other collections.
    value: Any
    expires_at: int | None = None
    field_expiries: dict[bytes, int] = field(default_factory=dict)
    #: It was read from the source, so it may already contain changes that the feed has yet to deliver.
    is_ahead: bool = field(default=False, compare=False)


class Source(Protocol):
    """Reads the cluster with ordinary commands."""

    def read(self, name: Name) -> Entry | None: ...

    def names_in(self, slot: int) -> Iterable[Name]: ...


class Mirror:
    def __init__(self, source: Source, is_followed: Callable[[Name], bool]) -> None:
        """`is_followed` says whether a key matches the command's --match and --database."""
        self.source = source
        self.is_followed = is_followed
        self.slots: dict[int, dict[Name, Entry]] = {}
        self.slots_with_reads: set[int] = set()

    def take(self, line: dict[str, Any]) -> None:
        if line["type"] == "gap":
            for slot in line["slots"]:
                self.read_slot(slot)
        elif line["type"] == "change":
            name = (line["database"], decode(line["key"] or ""))
            self.change(line["slot"], name, line["operation"], [decode(text) for text in line["arguments"]])

    def change(self, slot: int, name: Name, operation: str, words: list[bytes]) -> None:
        keys = self.slots.setdefault(slot, {})
        match operation, words:
            case "flush", _:
                self.slots[slot] = {other: entry for other, entry in keys.items() if other[0] != name[0]}
            case "swap", _:
                self.read_slot(slot)
            case "del", _:
                keys.pop(name, None)
            case "set", [value, *expiry]:
                keys[name] = Entry(value, int(expiry[1]) if expiry else None)
            case "store", [_, document]:
                keys[name] = Entry(document)
            case "rename", [database, key]:
                self.rename(slot, name, (int(database), key))
            case "store" | "edit", _:
                self.read_key(slot, name)
            case _ if name in keys and keys[name].is_ahead:
                self.read_key(slot, name)
            case _:
                apply(keys.setdefault(name, Entry(None)), operation, words)

    def rename(self, slot: int, old: Name, new: Name) -> None:
        entry = self.slots[slot].pop(old, None)
        if not self.is_followed(new):
            return
        if entry is None or slot in self.slots_with_reads:
            self.read_key(slot, new)
        else:
            self.slots[slot][new] = entry

    def read_slot(self, slot: int) -> None:
        self.slots[slot] = {}
        self.slots_with_reads.add(slot)
        for name in filter(self.is_followed, self.source.names_in(slot)):
            self.read_key(slot, name)

    def read_key(self, slot: int, name: Name) -> None:
        self.slots_with_reads.add(slot)
        self.slots[slot].pop(name, None)
        if entry := self.source.read(name):
            entry.is_ahead = True
            self.slots[slot][name] = entry


def apply(entry: Entry, operation: str, words: list[bytes]) -> None:
    """Changes a part of a value, or its expiry. A missing value begins empty."""
    match operation:
        case "pexpireat":
            entry.expires_at = int(words[0])
        case "persist":
            entry.expires_at = None
        case "setrange":
            offset = int(words[0])
            padded = (entry.value or b"").ljust(offset, b"\0")
            entry.value = padded[:offset] + words[1] + padded[offset + len(words[1]) :]
        case "splice":
            index = int(words[0])
            entry.value = entry.value or []
            entry.value[index : index + int(words[1])] = words[2:]
        case _:
            entry.value = entry.value or {}
            apply_to_items(entry.value, entry.field_expiries, operation, words)


def apply_to_items(items: dict[bytes, Any], expiries: dict[bytes, int], operation: str, words: list[bytes]) -> None:
    match operation:
        case "hset":
            for name, value in zip(words[::2], words[1::2], strict=True):
                items[name] = value
                expiries.pop(name, None)
        case "hdel" | "srem" | "zrem" | "xdel":
            for name in words:
                items.pop(name, None)
                expiries.pop(name, None)
        case "hpexpireat":
            expiries[words[3]] = int(words[0])
        case "hpersist":
            expiries.pop(words[2], None)
        case "sadd":
            items.update(dict.fromkeys(words))
        case "zadd":
            items.update(zip(words[1::2], map(float, words[::2]), strict=True))
        case "xadd":
            items[words[0]] = words[1:]
        case "xtrim":
            for trimmed in [one for one in items if stream_id(one) <= stream_id(words[0])]:
                del items[trimmed]
        case "xsetid" | "xgroup":
            pass  # This copy has only the entries of a stream.
        case _:
            raise ValueError(f"unknown operation {operation}")


def stream_id(text: bytes) -> list[int]:
    return [int(part) for part in text.split(b"-")]


def decode(text: str | dict[str, str]) -> bytes:
    return text.encode() if isinstance(text, str) else base64.b64decode(text["base64"])
