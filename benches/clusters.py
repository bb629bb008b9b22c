"""Starts and stops the servers of all benchmarks: lone nodes and clusters, on the loopback interface.

CAROUSEL_BENCH_PORTS=FIRST-LAST sets the ports that they may use.
"""

import ctypes
import json
import math
import os
import random
import shlex
import signal
import socket
import subprocess
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from itertools import cycle, islice
from pathlib import Path
from typing import TypeVar

HOST = "127.0.0.1"
SLOTS = 16_384
WAIT_S = 600
REPLY_S = 30
#: The default is below the ports of outgoing connections.
PORT_MIN, PORT_MAX = map(int, os.environ.get("CAROUSEL_BENCH_PORTS", "11000-20999").split("-"))
#: Ports are given out in turn, because a server may not have bound the previous one yet.
PORTS = islice(cycle(range(PORT_MIN, PORT_MAX + 1)), random.randint(0, PORT_MAX - PORT_MIN), None)
PRCTL, PR_SET_PDEATHSIG = ctypes.CDLL(None).prctl, 1


class Failure(SystemExit):
    """Ends the script with a message."""


def scratch(stack: ExitStack, parent: Path | None = None) -> Path:
    """A directory that is deleted with the stack."""
    return Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="carousel-bench-", dir=parent)))


#: Makes one server's data directory, which is deleted with the stack.
Disk = Callable[[ExitStack], Path]


@dataclass(frozen=True)
class Setup:
    """Where the programs are, and how a cluster differs from the default."""

    carousel_dir: Path
    valkey_dir: Path = Path()
    carousel_settings: Sequence[object] = ()
    valkey_settings: Sequence[object] = ()
    #: What relays add to a round trip between nodes.
    delay_ms: float = 0


def encode(*words: object) -> bytes:
    """One command in RESP."""
    parts = [str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


def die_with_parent() -> None:
    PRCTL(PR_SET_PDEATHSIG, signal.SIGKILL)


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
    try:
        process = subprocess.Popen(
            argv, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr, text=True, preexec_fn=die_with_parent
        )
    except OSError as error:
        raise Failure(f"cannot start {argv[0]}: {error.strerror}") from None
    with process:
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
    for port in islice(PORTS, PORT_MAX - PORT_MIN + 1):
        with socket.socket() as probe, suppress(OSError):
            probe.bind((HOST, port))
            return port
    raise Failure(f"no free port between {PORT_MIN} and {PORT_MAX}")


def compiled(stack: ExitStack, name: str, *flags: str) -> Path:
    """Builds one of the C programs in this directory."""
    program = scratch(stack) / name
    try:
        run("cc", "-O2", "-o", program, Path(__file__).with_name(f"{name}.c"), "-lm", *flags)
    except FileNotFoundError:
        raise Failure(f"cannot build {name}.c: install a C compiler as cc") from None
    return program


def processor_s(pid: int) -> float:
    """User and system time of a process and of the children that it has waited for."""
    children = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    # This is the id that clock_getcpuclockid(3) gives. Ticks are too coarse for a short measurement.
    return time.clock_gettime(~pid << 3 | 2) + sum(map(int, children)) / os.sysconf("SC_CLK_TCK")


def wait_for(nodes: Sequence["Node"], what: str, condition: Callable[[], object]) -> None:
    """Fails if one of the nodes ends first."""
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        for node in nodes:
            if node.process.poll() is not None:
                raise Failure(f"{node.argv[0]} at {node.address} has ended:\n{node.log.read_text()[-2000:]}")
        with suppress(ConnectionError):
            if condition():
                return
        time.sleep(0.01)
    raise Failure(f"waited {WAIT_S} s for {what}")


class Node:
    """A server process, which is killed with the stack."""

    def __init__(self, stack: ExitStack, port: int, argv: Sequence[object]) -> None:
        self.stack, self.port, self.argv = stack, port, [str(word) for word in argv]
        self.log = scratch(stack) / "output"
        self.launch()

    def launch(self) -> None:
        """Starts the process, also after `kill`. Does not wait for it."""
        with self.log.open("a") as output:
            self.process = self.stack.enter_context(background(*self.argv, stdout=output.fileno()))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def await_answer(self, *command: str) -> None:
        """Waits for a reply that is not an error."""
        wait_for([self], f"an answer from {self.address}", lambda: self.call(*command)[:1] not in ("", "-"))

    def setting(self, name: str) -> str:
        return self.argv[self.argv.index(f"--{name}") + 1]

    @property
    def address(self) -> str:
        return f"{HOST}:{self.port}"

    def call(self, *words: object) -> str:
        """The content of a bulk reply, or the first line of any other."""
        with socket.create_connection((HOST, self.port), timeout=WAIT_S) as connection:
            connection.sendall(encode(*words))
            with connection.makefile("rb") as replies:
                first = replies.readline().decode().rstrip()
                return replies.read(int(first[1:])).decode() if first.startswith("$") and first != "$-1" else first

    def info(self, *command: str) -> dict[str, str]:
        return dict(line.split(":", 1) for line in self.call(*command).splitlines() if ":" in line)

    def own_slots(self) -> list[int]:
        """The slots of which this node says that it is the primary."""
        mine = next(line for line in self.call("CLUSTER", "NODES").splitlines() if "myself" in line)
        bounds = (word.split("-") for word in mine.split()[8:] if word[0].isdigit())
        return [slot for pair in bounds for slot in range(int(pair[0]), int(pair[-1]) + 1)]

    def processor_s(self) -> float:
        return processor_s(self.process.pid)

    def wakeups(self) -> int:
        """How often its threads have got a processor."""
        count = 0
        for figures in Path(f"/proc/{self.process.pid}/task").glob("*/schedstat"):
            # The thread may have ended.
            with suppress(OSError):
                count += int(figures.read_text().split()[2])
        return count

    def resident_bytes(self, field: str = "VmRSS") -> int:
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split(f"{field}:")[1].split()[0]) * 1024

    def resident_mib(self) -> float:
        """The process' own memory, without mapped files."""
        return self.resident_bytes("RssAnon") / 2**20


def device_requests(nodes: Sequence[Node]) -> float:
    """The writes and flushes so far of the devices that have these nodes' directories. NaN if one is on no device."""
    devices = {Path(node.setting("dir")).stat().st_dev for node in nodes}
    files = [Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat") for device in devices]
    return sum(int(file.read_text().split()[4]) if file.exists() else math.nan for file in files)


def start(stack: ExitStack, program: Sequence[object], under: Sequence[str] = (), disk: Disk = scratch) -> Node:
    """A lone Carousel or Valkey with `appendfsync everysec`. Settings after the program's name override these."""
    port = free_port()
    common = ["--bind", HOST, "--port", port, "--dir", disk(stack), "--save", "", "--appendonly", "yes"]
    # The two systems have different defaults.
    common += ["--appendfsync", "everysec"]
    if str(program[0]).endswith("carousel-server") and "--peer-port" not in program:
        common += ["--peer-port", free_port()]
    node = Node(stack, port, [*under, program[0], *common, *program[1:]])
    node.await_answer("DBSIZE")
    return node


def start_standalone(
    stack: ExitStack,
    server: Sequence[object],
    under: Sequence[str] = (),
    delay_ms: float = 0,
    options: Sequence[object] = (),
    disk: Disk = scratch,
) -> list[Node]:
    """A standalone cluster of three Carousel nodes. The primary of database 0 comes first. `create` gets `options`."""
    nodes = [start(stack, [*server, *delayed_peer_port(stack, delay_ms)], under, disk) for _ in range(3)]
    admin = [Path(str(server[0])).with_name("cluster-admin"), "--node", nodes[0].address]
    run(*admin, "create", "--standalone", *options, *(node.address for node in nodes))
    primary = json.loads(run(*admin, "database", "list", "--json"))["databases"][0]["primary"]
    return sorted(nodes, key=lambda node: node.address != primary)


def start_relay(stack: ExitStack, port: int, far_port: int, delay_ms: float) -> None:
    """Makes `port` lead to `far_port`, and adds this delay to a round trip."""
    relay = Node(stack, port, [compiled(stack, "relay"), port, far_port, round(delay_ms * 1000 / 2)])
    wait_for([relay], "a relay", lambda: "ready" in relay.log.read_text())


def delayed_peer_port(stack: ExitStack, delay_ms: float) -> list[object]:
    """The settings with which the other nodes reach a Carousel node through a relay. There are none without a delay."""
    if not delay_ms:
        return []
    relay_port, peer_port = free_port(), free_port()
    start_relay(stack, relay_port, peer_port, delay_ms)
    return ["--peer-port", peer_port, "--cluster-announce-bus-port", relay_port]


class Cluster(ABC):
    """Three copies of every slot. `running` creates and stops one."""

    def __init__(self, setup: Setup, stack: ExitStack, disk: Disk = scratch) -> None:
        self.setup, self.stack, self.disk = setup, stack, disk
        self.directory = scratch(stack)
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
        self.nodes.append(start(self.stack, [program, *settings], disk=self.disk))
        return self.nodes[-1]

    def kill(self, node: Node) -> None:
        self.nodes.remove(node)
        node.process.kill()

    def wait_for(self, what: str, condition: Callable[[], bool]) -> None:
        wait_for(self.nodes, what, condition)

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
    """Every node is a primary and a replica, and a write needs two copies."""

    def start_node(self) -> str:
        # Nodes and clients share the cores, so the shards are not pinned to them.
        settings = ["--pin", "no", *self.setup.carousel_settings, *delayed_peer_port(self.stack, self.setup.delay_ms)]
        return self.start(self.setup.carousel_dir / "carousel-server", *settings).address

    def create(self, primaries: int) -> None:
        addresses = [self.start_node() for _ in range(primaries)]
        run(*self.admin("create", *addresses))
        self.wait_for("all slots", self.is_served)

    def add_primary(self) -> None:
        address = self.start_node()
        run(*self.admin("add-node", address))

    def rebalance(self) -> None:
        run(*self.admin("rebalance", "--wait"))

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


class Valkey(Cluster):
    """Primaries with two replicas each. A write is acknowledged before any replica has it."""

    def start_node(self) -> Node:
        settings = ["--cluster-enabled", "yes", "--cluster-port", free_port(), "--repl-diskless-sync-delay", 0]
        node = self.start(self.setup.valkey_dir / "valkey-server", *settings, *self.setup.valkey_settings)
        if self.setup.delay_ms:
            # Replicas connect to the client port that their primary announces.
            start_relay(self.stack, relay_port := free_port(), node.port, self.setup.delay_ms)
            if (reply := node.call("CONFIG", "SET", "cluster-announce-port", relay_port)) != "+OK":
                raise Failure(f"Valkey does not announce its relay: {reply}")
        return node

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
            node.call("CLUSTER", "MEET", HOST, self.nodes[0].port, self.nodes[0].setting("cluster-port"))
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
def running(kind: type[Kind], setup: Setup, primaries: int = 3, disk: Disk = scratch) -> Iterator[Kind]:
    """A cluster whose processes and files are gone after the block."""
    with ExitStack() as stack:
        cluster = kind(setup, stack, disk)
        cluster.create(primaries)
        yield cluster
