"""The nodes of one seed: a lone node, a sharded cluster or a standalone one, with settings that the seed chooses."""

import asyncio
import itertools
import json
import random
import signal
from datetime import UTC, datetime
from typing import Any

from cluster import ask, is_healthy
from disks import Disk
from resp import PORT, PROXY_PORT, Error
from scheduler import BINARIES, CONTROLS, DATA, MS, OUTPUT, US, Host, Process, elapsed_s

SHAPES = {"lone": 3, "sharded": 4, "standalone": 4}
# For anything that must happen once the faults have ended. A node that has failed stays inactive for up to a minute.
RECOVERY_LIMIT_S = 150

# One value of each is chosen for all nodes. `None` stands for the default.
SETTINGS: dict[str, tuple[object, ...]] = {
    "appendonly": ("yes", "yes", "yes", "yes", "no"),
    "appendfsync": ("always", "always", "everysec", "everysec", "no"),
    "gather-clients": ("yes", "no"),
    "busy-reply-threshold": (None, 20),
    "handover-timeout": (None, 2),
    "log-retention": (None, 0),
    "auto-aof-rewrite-min-size": (None, None, 20_000),
    "list-max-listpack-size": (None, 2),
}
LIMITS: dict[str, tuple[object, ...]] = {
    "CAROUSEL_PLANTED_SEGMENT_BYTES": (None, 32_768),
    "CAROUSEL_PLANTED_CHUNK_BYTES": (None, 300),
    "CAROUSEL_PLANTED_TAIL_BYTES": (None, None, 20_000),
    "CAROUSEL_PLANTED_PIECES": (None, 2, 3, 3),
}
# Chosen for each node, so that only some of them compress every string.
NODE_LIMITS: dict[str, tuple[object, ...]] = {"CAROUSEL_PLANTED_COMPRESSION": (None, 1)}
# Chosen for each start. The first journal has 7 blocks, and takes writes of up to 1 KiB. No disk has room for the last.
JOURNAL_BYTES = (32_768, 262_144, 262_144, 1 << 40)


def tell(text: str) -> None:
    """Adds a line to the report, with the time as the nodes' logs have it."""
    print(f"{datetime.now(UTC):%T.%f} {text}")


def choose_values(dice: random.Random, table: dict[str, tuple[object, ...]]) -> dict[str, str]:
    return {name: str(value) for name, values in table.items() if (value := dice.choice(values)) is not None}


class Node:
    #: The least and the most shards.
    shard_counts = (1, 4)

    def __init__(self, number: int, dice: random.Random, settings: dict[str, str], environment: dict[str, str]) -> None:
        self.number, self.dice = number, dice
        self.environment = environment | choose_values(dice, NODE_LIMITS)
        self.ip = f"127.0.0.{number + 1}"
        self.address = f"{self.ip}:{PORT}"
        self.disk = Disk(DATA / str(number), number)
        self.settings: dict[str, object] = {
            **settings,
            "shards": dice.randint(*self.shard_counts),
            "bind": self.ip,
            "port": PORT,
            "proxy-port": PROXY_PORT,
            "dir": self.disk.path / "data",
            "runtime": "epoll",
            "protected-mode": "no",
        }
        self.process: Process | None = None
        self.may_end = False
        self.host: Host = CONTROLS.hosts[number]
        self.host.point_ns = dice.choice((300, 300, 3 * US))
        self.host.sync_ns = dice.choice((200 * US, 4 * MS))
        # The manual allows clocks that differ by 10 %.
        self.host.clock_drift_per_million = dice.choice((0, -45_000, 45_000))

    def __repr__(self) -> str:
        return self.ip

    def start(self) -> None:
        compression = ", and compresses" if "CAROUSEL_PLANTED_COMPRESSION" in self.environment else ""
        journal_bytes = self.dice.choice(JOURNAL_BYTES)
        self.environment["CAROUSEL_PLANTED_JOURNAL_BYTES"] = str(journal_bytes)
        tell(f"{self} starts with {self.settings['shards']} shards, a journal of {journal_bytes} bytes{compression}")
        self.host.forget_visits()
        self.may_end = False
        options = [word for name, value in self.settings.items() for word in (f"--{name}", value)]
        log = OUTPUT / f"node-{self}.log"
        self.process = Process(self.number, [BINARIES / "carousel-server", *options], log, self.environment)

    def kill(self) -> None:
        self.assert_alive()
        if self.process:
            self.process.kill()
        self.process = None

    async def stop(self) -> None:
        assert self.process
        self.may_end = True
        self.host.signal = signal.SIGTERM
        assert await self.process.ends_within(RECOVERY_LIMIT_S), f"{self} does not stop"
        assert self.process.exit_code == 0, f"{self} has stopped with {self.process.exit_code}"
        self.process = None

    def assert_alive(self) -> None:
        """Even a node that may end must not abort."""
        if self.process and self.process.has_ended():
            code = self.process.exit_code
            assert self.may_end and code in (0, 1, -signal.SIGKILL), f"{self} has ended by itself with {code}"


class Deployment:
    def __init__(self, dice: random.Random, shape: str, planted_bug: str | None) -> None:
        self.dice, self.shape = dice, shape
        self.settings = choose_values(dice, SETTINGS) | ({"appendonly": "yes"} if shape == "lone" else {})
        self.environment = choose_values(dice, LIMITS) | ({"CAROUSEL_PLANTED_BUG": planted_bug} if planted_bug else {})
        # One way, between any two nodes.
        self.latency_ns = dice.choice((0, 0, MS, 12 * MS))
        self.nodes: list[Node] = []
        self.admin_runs = itertools.count(1)
        for _ in range(1 if shape == "lone" else 3):
            self.add_node()
        # Clients connect to these, which are never removed.
        self.hosts = [node.ip for node in self.nodes]
        # The port that takes any keys, and the database whose mode changes. A cluster client needs a sharded one.
        self.port, self.database = (PROXY_PORT, 1) if shape == "sharded" else (PORT, 0)

    @property
    def is_cluster(self) -> bool:
        return self.shape != "lone"

    @property
    def is_logged(self) -> bool:
        return self.settings["appendonly"] == "yes"

    @property
    def syncs_every_write(self) -> bool:
        return self.is_logged and self.settings["appendfsync"] == "always"

    def make_durable(self) -> None:
        defaults = {"appendonly": "yes", "appendfsync": "always"}
        self.settings |= defaults
        for node in self.nodes:
            node.settings |= defaults

    def turn_local_reads_on(self) -> None:
        """Few reads are sent, so the replicas ask for leases at the first. With 1, writes make them give those back."""
        self.settings["local-reads"] = "yes"
        self.environment["CAROUSEL_PLANTED_LEASE_READS"] = self.dice.choice("0001")
        for node in self.nodes:
            node.settings["local-reads"] = "yes"
            node.environment |= self.environment

    def add_node(self) -> Node:
        self.nodes.append(Node(len(self.nodes) + 1, self.dice, self.settings, self.environment))
        for source, destination in itertools.permutations(self.nodes, 2):
            if self.nodes[-1] in (source, destination):
                source.host.delay_ns[destination.number] = self.latency_ns
        return self.nodes[-1]

    async def create(self) -> None:
        for node in self.nodes:
            node.start()
        await self.await_answers(self.nodes)
        if self.is_cluster:
            mode = ["--standalone"] if self.shape == "standalone" else []
            assert await self.admin("create", *mode, *(node.address for node in self.nodes)), "no cluster"
        await self.await_healthy()

    async def admin(self, *words: object) -> bool:
        """Runs cluster-admin, and returns whether it has succeeded."""
        command = " ".join(map(str, words))
        tell(f"cluster-admin {command}")
        output = OUTPUT / f"admin-{next(self.admin_runs)}.log"
        argv = [BINARIES / "cluster-admin", "--node", f"{self.dice.choice(self.hosts)}:{PORT}", *words]
        process = Process(0, argv, output, {})
        assert await process.ends_within(RECOVERY_LIMIT_S), f"cluster-admin {command} does not end"
        failure = output.read_text()[-600:].strip() if process.exit_code else ""
        tell(f"cluster-admin {words[0]} ends with {process.exit_code} {failure}")
        assert process.exit_code in (0, 1), f"cluster-admin {command} has crashed, or rejects its arguments"
        return process.exit_code == 0

    async def databases(self) -> list[dict[str, Any]]:
        """Empty if the node does not say."""
        reply = await ask(self.dice.choice(self.hosts), "CAROUSEL", "DATABASE")
        return list(json.loads(reply)["databases"]) if isinstance(reply, str) else []

    async def home_slot(self) -> int | None:
        """The home of the clients' database. `None` if that is sharded, or if the node does not say."""
        return next((entry.get("slot") for entry in await self.databases() if entry["number"] == self.database), None)

    async def layout(self) -> str | None:
        """The mode of the clients' database. `None` if the node does not say."""
        entry = next((entry for entry in await self.databases() if entry["number"] == self.database), {})
        return "partly sharded" if "rule" in entry else entry.get("mode")

    async def primaries(self) -> dict[int, Node]:
        """Those of the unsharded databases."""
        nodes = {node.address: node for node in self.nodes}
        unsharded = (one for one in await self.databases() if "rule" not in one)
        return {one["number"]: nodes[one["primary"]] for one in unsharded if one.get("primary") in nodes}

    async def map_versions(self) -> set[int | None]:
        """The versions of the map that the nodes have. `None` stands for a node that does not say."""
        if not self.is_cluster:
            return {0}
        replies = await asyncio.gather(*(ask(host, "CAROUSEL", "STATUS") for host in self.hosts))
        return {None if isinstance(reply, Error) else json.loads(reply)["config_version"] for reply in replies}

    async def has_kept_order(self, versions: set[int | None]) -> bool:
        """Whether one primary has served the clients' whole database since the nodes had these maps.

        Even a healthy cluster hands slots back to their preferred primary.
        """
        if not self.is_cluster:
            return True
        return await self.layout() == "unsharded" and len(versions | await self.map_versions()) == 1

    async def await_answers(self, nodes: list[Node]) -> None:
        deadline = elapsed_s() + RECOVERY_LIMIT_S
        for node in nodes:
            while (reply := await ask(node.ip, "PING")) != "PONG":
                assert elapsed_s() < deadline, f"{node} answers {reply}"
                await asyncio.sleep(0.02)

    async def await_healthy(self) -> None:
        """Waits until all slots are served, all copies are in sync, and nothing moves."""
        await self.await_answers([node for node in self.nodes if node.process])
        began_s = elapsed_s()
        while self.is_cluster and (trouble := await self.trouble()):
            assert elapsed_s() < began_s + RECOVERY_LIMIT_S, f"the cluster does not recover: {trouble}"
            await asyncio.sleep(0.15 + (elapsed_s() - began_s) / 5)

    async def trouble(self) -> str | None:
        for host in self.hosts:
            reply = await ask(host, "CAROUSEL", "STATUS")
            if isinstance(reply, Error) or not is_healthy(status := json.loads(reply)):
                return f"{host}: {reply}"
            if status["rebalance"] or status.get("mode_change"):
                return f"{host}: {reply}"
        return None
