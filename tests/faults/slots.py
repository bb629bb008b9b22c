"""Commands for many keys at once, sent to their primaries, and a probe that writes to every slot."""

import asyncio
import binascii
import itertools
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from cluster import PATIENCE_S, ask, eventually
from resp import Command, Connection, Error

SLOTS = range(16384)
BATCH = 1024


def slot_of(key: str) -> int:
    """For keys without a hash tag."""
    return binascii.crc_hqx(key.encode(), 0) % len(SLOTS)


async def send_once(commands: Mapping[str, Command], hosts: Sequence[str]) -> dict[str, Any]:
    """Returns each key's reply from its primary, as the first of `hosts` names it. Contacts no other hosts."""
    slot_map = await ask(hosts[0], "CLUSTER", "SLOTS")
    if isinstance(slot_map, Error):
        return dict.fromkeys(commands, slot_map)
    primaries = {slot: primary[0] for first, last, primary, *_ in slot_map for slot in range(first, last + 1)}
    keys_at = defaultdict(list)
    for key in commands:
        keys_at[primaries.get(slot_of(key))].append(key)
    replies: dict[str, Any] = dict.fromkeys(commands, Error("CLUSTERDOWN (its primary is not among the working nodes)"))

    async def send(host: str, keys: list[str]) -> None:
        with Connection(host, timeout_s=10) as connection:
            for start in range(0, len(keys), BATCH):
                batch = keys[start : start + BATCH]
                replies.update(zip(batch, await connection.pipeline([commands[key] for key in batch]), strict=True))

    await asyncio.gather(*(send(host, keys_at[host]) for host in hosts if keys_at[host]))
    return replies


async def send_until_done(
    commands: Mapping[str, Command], hosts: Sequence[str], limit_s: float = PATIENCE_S
) -> dict[str, Any]:
    """Repeats `send_once` for the commands that failed. They must be idempotent."""
    done: dict[str, Any] = {}
    pending = dict(commands)

    async def failures() -> str | None:
        example = None
        for key, reply in (await send_once(pending, hosts)).items():
            if isinstance(reply, Error):
                assert reply.is_refusal or reply.is_unknown, f"{pending[key]}: {reply}"
                example = key, reply.text
            else:
                done[key] = reply
                del pending[key]
        return example and f"{len(pending)} keys fail, such as slot {slot_of(example[0])}: {example[1]}"

    await eventually(f"{len(commands)} keys are served", failures, limit_s)
    return done


class Probe:
    """One set per slot. Each write adds a new member, so the size of a set shows whether one was lost."""

    def __init__(self) -> None:
        self.keys: dict[int, str] = {}
        names = (f"probe:{number}" for number in itertools.count())
        while len(self.keys) < len(SLOTS):
            key = next(names)
            self.keys.setdefault(slot_of(key), key)
        self.sizes = dict.fromkeys(self.keys.values(), 0)

    async def write_everywhere(self, hosts: Sequence[str], limit_s: float = PATIENCE_S) -> None:
        """Returns when every slot has acknowledged a write at one of `hosts`."""
        await send_until_done({key: ("SADD", key, size) for key, size in self.sizes.items()}, hosts, limit_s)
        self.sizes = {key: size + 1 for key, size in self.sizes.items()}

    async def assert_served(self, slots: Collection[int], hosts: Sequence[str]) -> None:
        """Writes and reads these slots. Every command must succeed at the first attempt."""
        keys = [self.keys[slot] for slot in slots]
        for key, reply in (await send_once({key: ("SADD", key, self.sizes[key]) for key in keys}, hosts)).items():
            assert reply == 1, f"a write to slot {slot_of(key)}: {reply}"
            self.sizes[key] += 1
        self.assert_sizes(await send_once({key: ("SCARD", key) for key in keys}, hosts))

    async def assert_nothing_lost(self, hosts: Sequence[str]) -> None:
        self.assert_sizes(await send_until_done({key: ("SCARD", key) for key in self.sizes}, hosts))

    def assert_sizes(self, replies: Mapping[str, Any]) -> None:
        for key, reply in replies.items():
            assert reply == self.sizes[key], f"slot {slot_of(key)}: {self.sizes[key]} writes acknowledged, read {reply}"
