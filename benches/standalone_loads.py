"""The servers, the loads and the generator of `standalone` and `durable`."""

import random
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from clusters import (
    HOST,
    Disk,
    Node,
    Setup,
    compiled,
    encode,
    run,
    scratch,
    start,
    start_standalone,
    wait_for,
)
from operations import KEYS, LIMITER, VALUE, WORKLOADS, Operation, data, fill, write_batches
from rounds import Figures

PAGES, PAGE = 200, "p" * 50_000
#: Operations that are drawn for a load. The generator repeats them.
OPERATIONS = 20_000
READS = (encode("GET", "")[:13], encode("HGETALL", "")[:17])

Role = Callable[[random.Random], Operation]


def page(dice: random.Random) -> Operation:
    key = f"page:{dice.randrange(PAGES)}"
    return key, [encode("GET", key) if dice.random() < 0.9 else encode("SET", key, PAGE)]


def producer(_: random.Random) -> Operation:
    return "jobs", [encode("LPUSH", "jobs", VALUE)]


def worker(_: random.Random) -> Operation:
    return "jobs", [encode("BRPOP", "jobs", 0.1)]


def reader(dice: random.Random) -> Operation:
    return "", [encode("GET", f"s:{dice.randrange(KEYS)}")]


def writer(dice: random.Random) -> Operation:
    return "", [encode("SET", f"other:{dice.randrange(KEYS)}", VALUE)]


#: The connections take a load's roles in turn.
LOADS: dict[str, list[Role]] = {name: [workload] for name, workload in WORKLOADS.items()}
LOADS |= {"jobs": [producer, worker, worker, worker], "pages": [page]}


@dataclass(frozen=True)
class Target:
    """Servers, those that get the requests, and whether a write asks for a replica's copy."""

    nodes: list[Node]
    entries: list[Node]
    waits: bool = False


class Generator:
    def __init__(self, stack: ExitStack) -> None:
        self.program, self.directory = compiled(stack, "replay"), scratch(stack)

    def script(self, role: Role, waits: bool) -> Path:
        if not (path := self.directory / f"{role.__name__}-{waits}").exists():
            dice = random.Random(1)
            batches = [role(dice)[1] for _ in range(OPERATIONS // 20 if role is page else OPERATIONS)]
            wait = [encode("WAIT", 1, 0)] * waits
            write_batches(path, (batch if batch[0].startswith(READS) else batch + wait for batch in batches))
        return path

    def command(self, target: Target, roles: list[Role], connections: int, seconds: float) -> list[object]:
        # The numbers of roles and of nodes have no common divisor, so every role gets to every node.
        turns = range(len(roles) * len(target.entries))
        pairs = [(target.entries[n % len(target.entries)], roles[n % len(roles)]) for n in turns]
        scripts = [word for node, role in pairs for word in (node.port, self.script(role, target.waits))]
        return [self.program, seconds, connections, *scripts]

    def measure(self, target: Target, roles: list[Role], connections: int, seconds: float) -> Figures:
        command = self.command(target, roles, connections, seconds)
        before_s = sum(node.processor_s() for node in target.nodes)
        count, _, p50_us, p99_us, _ = map(float, run(*command).split())
        # The replicas' work belongs to these requests too.
        time.sleep(0.05)
        spent_s = sum(node.processor_s() for node in target.nodes) - before_s
        return {"cpu": spent_s / count, "rate": count / seconds, "p50": p50_us, "p99": p99_us}


def filled(nodes: list[Node]) -> list[Node]:
    commands = [command for _, own in data() for command in own]
    fill(nodes[0].port, (commands[first : first + 2_000] for first in range(0, len(commands), 2_000)))
    fill(nodes[0].port, ([encode("SET", f"page:{number}", PAGE)] for number in range(PAGES)))
    nodes[0].call("SCRIPT", "LOAD", LIMITER)
    return nodes


def start_ours(stack: ExitStack, setup: Setup, *options: object, disk: Disk = scratch) -> list[Node]:
    # The generator shares the cores, so the shards are not pinned to them.
    server = [setup.carousel_dir / "carousel-server", "--pin", "no", "--auto-aof-rewrite-percentage", 0]
    return filled(start_standalone(stack, [*server, *setup.carousel_settings], (), setup.delay_ms, options, disk))


def start_valkey(stack: ExitStack, setup: Setup, *settings: object, disk: Disk = scratch) -> list[Node]:
    server = [setup.valkey_dir / "valkey-server", "--auto-aof-rewrite-percentage", 0, "--repl-diskless-sync-delay", 0]
    server += settings
    nodes = [start(stack, server, disk=disk)]
    nodes += [start(stack, [*server, "--replicaof", HOST, nodes[0].port], disk=disk) for _ in range(2)]
    wait_for(nodes, "Valkey's replicas", lambda: nodes[0].call("INFO", "replication").count("state=online") == 2)
    return filled(nodes)
