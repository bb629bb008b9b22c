"""Clusters of Carousel and of Valkey on the loopback interface, for benches/replicated and benches/proxy."""

import json
import os
import random
import shlex
import socket
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

HOST = "127.0.0.1"
SLOTS = 16_384
PEER_PORT_OFFSET = 10_000
WAIT_S = 600
REPLY_S = 30


class Failure(Exception):
    """Ends the script with a message."""


@dataclass(frozen=True)
class Setup:
    """Where the programs are, and the settings that both kinds of cluster share."""

    carousel_dir: Path
    valkey_dir: Path
    has_log: bool


def run(*words: object) -> str:
    """Runs a program to its end and returns its standard output."""
    argv = [str(word) for word in words]
    try:
        done = subprocess.run(argv, capture_output=True, text=True, timeout=WAIT_S)
    except subprocess.TimeoutExpired:
        raise Failure(f"{shlex.join(argv)} took more than {WAIT_S} s") from None
    if done.returncode != 0:
        raise Failure(f"{shlex.join(argv)} ended with {done.returncode}:\n{done.stdout[-1000:]}{done.stderr[-1000:]}")
    return done.stdout


@contextmanager
def background(*words: object, stdout: int = subprocess.PIPE) -> Iterator["subprocess.Popen[str]"]:
    """Runs a program until the block ends. Its standard error goes to `stdout` if that is a file."""
    stderr = subprocess.DEVNULL if stdout == subprocess.PIPE else stdout
    argv = [str(word) for word in words]
    with subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def result_of(clients: "subprocess.Popen[str]") -> tuple[float, int]:
    """Waits for a load. Returns the p99 of its slowest kind of request in ms, and its errors and wrong values."""
    try:
        report = json.loads(clients.communicate(timeout=WAIT_S)[0])
    except (subprocess.TimeoutExpired, json.JSONDecodeError):
        raise Failure("cluster-admin load gave no report") from None
    p99_us = max(operation["p99_us"] for operation in report["phases"][-1]["operations"])
    return p99_us / 1_000, report["errors"] + report["violations"]


def free_port() -> int:
    """A port that is free together with its peer port. Both are below the ports of outgoing connections."""
    for port in random.sample(range(11_000, 21_000), 1_000):
        with socket.socket() as client, socket.socket() as peer:
            try:
                client.bind((HOST, port))
                peer.bind((HOST, port + PEER_PORT_OFFSET))
            except OSError:
                continue
            return port
    raise Failure("no free port between 11000 and 21000")


@dataclass(frozen=True)
class Node:
    port: int
    process: "subprocess.Popen[str]"
    log: Path
    argv: list[object]

    @property
    def address(self) -> str:
        return f"{HOST}:{self.port}"

    def call(self, *words: object) -> str:
        """The content of a bulk reply, or the first line of any other. The words must not contain spaces."""
        with socket.create_connection((HOST, self.port), timeout=REPLY_S) as connection:
            connection.sendall(" ".join(map(str, words)).encode() + b"\r\n")
            with connection.makefile("rb") as replies:
                first = replies.readline().decode().rstrip()
                return replies.read(int(first[1:])).decode() if first.startswith("$") else first

    def info(self, *command: str) -> dict[str, str]:
        return dict(line.split(":", 1) for line in self.call(*command).splitlines() if ":" in line)

    def own_slots(self) -> list[int]:
        """The slots of which this node says that it is the primary."""
        mine = next(line for line in self.call("CLUSTER", "NODES").splitlines() if "myself" in line)
        bounds = (word.split("-") for word in mine.split()[8:] if word[0].isdigit())
        return [slot for pair in bounds for slot in range(int(pair[0]), int(pair[-1]) + 1)]

    def processor_s(self) -> float:
        """User and system time of the process and of the children that it has waited for."""
        after_name = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(int(ticks) for ticks in after_name[11:15]) / os.sysconf("SC_CLK_TCK")

    def resident_mib(self) -> float:
        """The process' own memory, without mapped files."""
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon:")) / 1024


def start(stack: ExitStack, program: list[object]) -> Node:
    """A lone server with a log, which is stopped with the stack."""
    directory, port = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="carousel-bench-"))), free_port()
    argv = [*program, "--port", port, "--bind", HOST, "--dir", directory, "--save", "", "--appendonly", "yes"]
    log = directory / "server.log"
    process = stack.enter_context(background(*argv, stdout=stack.enter_context(log.open("w")).fileno()))
    node, deadline = Node(port, process, log, argv), time.monotonic() + 30
    while time.monotonic() < deadline and process.poll() is None:
        with suppress(OSError):
            if node.call("DBSIZE") == ":0":
                break
        time.sleep(0.05)
    else:
        raise Failure(f"{program[0]} did not start:\n{log.read_text()[-1000:]}")
    return node


class Cluster(ABC):
    """Three copies of every slot. `running` creates and stops one."""

    def __init__(self, setup: Setup, stack: ExitStack) -> None:
        self.setup, self.stack = setup, stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="carousel-cluster-")))
        self.nodes: list[Node] = []

    @abstractmethod
    def create(self, primaries: int) -> None:
        """Returns when every slot is served and has its copies."""

    @abstractmethod
    def add_primary(self) -> None:
        """Adds a primary without slots."""

    @abstractmethod
    def rebalance(self) -> None:
        """Returns when the new primary has its share of the slots, and they have their copies."""

    def start(self, program: Path, *settings: object) -> Node:
        port = free_port()
        home, log = self.directory / str(port), self.directory / f"{port}.log"
        home.mkdir()
        common = ["--bind", HOST, "--port", port, "--dir", home, "--save", ""]
        common += ["--appendonly", "yes" if self.setup.has_log else "no", "--appendfsync", "everysec"]
        node = self.launch(port, log, [program, *common, *settings])
        self.wait_for(f"an answer from {node.address}", lambda: node.call("PING") == "+PONG")
        return node

    def launch(self, port: int, log: Path, argv: list[object]) -> Node:
        with log.open("a") as output:
            process = self.stack.enter_context(background(*argv, stdout=output.fileno()))
        self.nodes.append(Node(port, process, log, argv))
        return self.nodes[-1]

    def kill(self, node: Node) -> None:
        self.nodes.remove(node)
        node.process.kill()

    def wait_for(self, what: str, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_S
        while time.monotonic() < deadline:
            for node in self.nodes:
                if node.process.poll() is not None:
                    raise Failure(f"the server at {node.address} has ended:\n{node.log.read_text()[-2000:]}")
            try:
                if condition():
                    return
            except ConnectionError:
                pass
            time.sleep(0.02)
        raise Failure(f"waited {WAIT_S} s for {what}")

    def is_served(self) -> bool:
        wanted = {"cluster_state": "ok", "cluster_slots_ok": str(SLOTS), "cluster_known_nodes": str(len(self.nodes))}
        return all(wanted.items() <= node.info("CLUSTER", "INFO").items() for node in self.nodes)

    def is_rewriting(self) -> bool:
        """Whether a server rewrites its log or is about to."""
        infos = (node.info("INFO", "persistence") for node in self.nodes)
        return any("1" in (info["aof_rewrite_in_progress"], info["aof_rewrite_scheduled"]) for info in infos)

    def processor_s(self) -> float:
        return sum(node.processor_s() for node in self.nodes)

    def admin(self, *words: object) -> list[object]:
        """A command line of cluster-admin. Its `load` works with both kinds of cluster."""
        return [self.setup.carousel_dir / "cluster-admin", "--node", self.nodes[0].address, *words]


class Carousel(Cluster):
    """Nodes of one shard. Every node is a primary and a replica, and a write needs two copies."""

    def start_node(self) -> str:
        return self.start(self.setup.carousel_dir / "carousel-server", "--shards", 1, "--pin", "no").address

    def create(self, primaries: int) -> None:
        addresses = [self.start_node() for _ in range(primaries)]
        run(*self.admin("create", *addresses))
        self.wait_for("all slots", self.is_served)

    def add_primary(self) -> None:
        address = self.start_node()
        run(*self.admin("add-node", address))

    def rebalance(self, bytes_per_s: int | None = None) -> None:
        run(*self.admin("rebalance", "--wait", *(["--max-bandwidth", bytes_per_s] if bytes_per_s else [])))

    def wait_until_calm(self) -> None:
        """Waits until no log is being rewritten, all nodes have caught up, and no slots move."""

        def is_calm() -> bool:
            status = json.loads(self.nodes[0].call("CAROUSEL", "STATUS"))
            is_settled = all(node["reachable"] and not node["catching_up"] for node in status["nodes"])
            return is_settled and not status["rebalance"] and self.is_served() and not self.is_rewriting()

        self.wait_for("a calm cluster", is_calm)
        time.sleep(2)

    def takes_write(self, key: str) -> bool:
        reply = self.nodes[0].call("SET", key, 1)
        if reply.startswith("-MOVED"):
            owners = [node for node in self.nodes if reply.endswith(node.address)]
            reply = owners[0].call("SET", key, 1) if owners else reply
        return reply == "+OK"

    def bytes_to_move(self) -> int:
        return int(json.loads(run(*self.admin("rebalance", "--dry-run", "--json")))["bytes"])


class Valkey(Cluster):
    """Primaries with two replicas each. A write is acknowledged before any replica has it."""

    def start_node(self) -> Node:
        settings = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", 0]
        return self.start(self.setup.valkey_dir / "valkey-server", *settings)

    def is_replicated(self) -> bool:
        infos = [node.info("INFO", "replication") for node in self.nodes]
        linked = sum(info.get("master_link_status") == "up" for info in infos)
        return 3 * linked == 2 * len(self.nodes) and self.is_served()

    def create(self, primaries: int) -> None:
        addresses = [self.start_node().address for _ in range(3 * primaries)]
        options = ["--cluster-replicas", 2, "--cluster-yes"]
        run(self.setup.valkey_dir / "valkey-cli", "--cluster", "create", *addresses, *options)
        self.wait_for("all replicas", self.is_replicated)

    def add_primary(self) -> None:
        added = [self.start_node() for _ in range(3)]
        for node in added:
            node.call("CLUSTER", "MEET", HOST, self.nodes[0].port)
        self.wait_for("the new nodes", self.is_served)
        primary, *replicas = added
        follow = ("CLUSTER", "REPLICATE", primary.call("CLUSTER", "MYID"))
        self.wait_for("the new primary", lambda: all(node.call(*follow) == "+OK" for node in replicas))
        self.wait_for("the new replicas", self.is_replicated)

    def rebalance(self) -> None:
        target = self.nodes[-3]
        target_id, share = target.call("CLUSTER", "MYID"), SLOTS // (len(self.nodes) // 3)
        sources = [(node, slots) for node in self.nodes if (slots := node.own_slots())]
        for node, slots in sources:
            # After `create`, a primary's slots are one range.
            reply = node.call("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slots[share], slots[-1], "NODE", target_id)
            if reply != "+OK":
                raise Failure(f"CLUSTER MIGRATESLOTS, which needs Valkey 9, was answered with {reply}")
        self.wait_for("the move", lambda: len(target.own_slots()) == SLOTS - share * len(sources))
        offset = int(target.info("INFO", "replication")["master_repl_offset"])

        def has_all(replica: Node) -> bool:
            return int(replica.info("INFO", "replication")["slave_repl_offset"]) >= offset

        self.wait_for("the replicas of the moved slots", lambda: all(map(has_all, self.nodes[-2:])))


Kind = TypeVar("Kind", bound=Cluster)


@contextmanager
def running(kind: type[Kind], setup: Setup, primaries: int = 3) -> Iterator[Kind]:
    """A cluster whose processes and files are gone after the block."""
    with ExitStack() as stack:
        cluster = kind(setup, stack)
        cluster.create(primaries)
        yield cluster
