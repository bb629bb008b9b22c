"""Three-node clusters of Carousel, etcd and ZooKeeper on loopback. All sync a write on two nodes before its reply."""

import ctypes
import json
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Self

HOST = "127.0.0.1"
REFERENCES = Path(__file__).resolve().parent / ".references"
ZOOKEEPER_JAR = "/usr/share/java/zookeeper.jar"
PEER_PORT_OFFSET = 10_000
START_S = 90
PR_SET_PDEATHSIG = 1


def die_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def free_ports(count: int) -> list[int]:
    """Ports that are free together with their peer ports, below the range of outgoing connections."""

    def is_free(port: int) -> bool:
        with socket.socket() as probe:
            try:
                probe.bind((HOST, port))
            except OSError:
                return False
            return True

    candidates = iter(random.sample(range(11_000, 21_000), 1_000))
    return [next(p for p in candidates if is_free(p) and is_free(p + PEER_PORT_OFFSET)) for _ in range(count)]


def processor_s(pid: int) -> float:
    """User and system time of all threads of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def exchange(port: int, request: bytes) -> str:
    """Sends a request, and returns all that arrives until the server closes the connection."""
    with socket.create_connection((HOST, port), timeout=5) as connection, connection.makefile("rb") as reply:
        connection.sendall(request)
        return reply.read().decode()


def output_of(*argv: object) -> str:
    return subprocess.run(list(map(str, argv)), capture_output=True, text=True, check=True, timeout=START_S).stdout


class System:
    """Its servers run during a `with` block."""

    name: str
    #: The generator's option.
    key: str
    #: Seconds of load before the first measurement.
    warm_up_s = 2.0

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.servers: list[subprocess.Popen[bytes]] = []
        self.port = 0
        self.version = ""

    def __enter__(self) -> Self:
        self.directory.mkdir()
        try:
            self.start()
        except BaseException:
            self.stop()
            for log in sorted(self.directory.glob("*.log")):
                print(f"--- end of {log.name}\n{log.read_text(errors='replace')[-2_000:]}")
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Starts the servers, and sets the version and the port for clients."""
        raise NotImplementedError

    def stop(self) -> None:
        for server in self.servers:
            server.kill()
            server.wait()

    def spawn(self, argv: Sequence[object]) -> None:
        with (self.directory / f"server-{len(self.servers)}.log").open("wb") as log:
            words = list(map(str, argv))
            self.servers.append(
                subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=die_with_parent)
            )

    def await_port(self, find: Callable[[], int | None]) -> int:
        """Repeats `find` until it returns a port."""
        deadline = time.monotonic() + START_S
        while time.monotonic() < deadline:
            if any(server.poll() is not None for server in self.servers):
                raise SystemExit(f"a server of {self.name} has ended")
            try:
                if port := find():
                    return port
            except (OSError, subprocess.CalledProcessError):
                pass
            time.sleep(0.1)
        raise SystemExit(f"{self.name} has not started within {START_S} s")

    def processor_s(self) -> float:
        return sum(processor_s(server.pid) for server in self.servers)


class Carousel(System):
    name, key = "Carousel", "carousel"

    def __init__(self, directory: Path, binaries: Path, nodes: int = 3) -> None:
        super().__init__(directory)
        self.binaries, self.ports = binaries, free_ports(nodes)

    def start(self) -> None:
        server = self.binaries / "carousel-server"
        for port in self.ports:
            options = f"--bind {HOST} --port {port} --shards 1 --pin no --appendonly yes --appendfsync always"
            self.spawn([server, *options.split(), "--dir", self.directory / str(port)])
        self.port = self.await_port(lambda: self.when_all_say(b"PING", "+PONG"))
        if len(self.ports) > 1:
            addresses = [f"{HOST}:{port}" for port in self.ports]
            output_of(self.binaries / "cluster-admin", "--node", addresses[0], "create", *addresses)
            self.await_port(lambda: self.when_all_say(b"CLUSTER INFO", "cluster_slots_ok:16384"))
        self.version = output_of(server, "--version").split()[1]

    def when_all_say(self, command: bytes, text: str) -> int | None:
        is_said = all(text in exchange(port, command + b"\r\nQUIT\r\n") for port in self.ports)
        return self.ports[0] if is_said else None


class Etcd(System):
    name, key = "etcd", "etcd"

    def start(self) -> None:
        programs, ports = REFERENCES / "etcd/bin", free_ports(3)
        peers = {port: f"http://{HOST}:{port + PEER_PORT_OFFSET}" for port in ports}
        members = ",".join(f"n{port}={url}" for port, url in peers.items())
        for port, peer in peers.items():
            options = (
                f"--name n{port} --initial-cluster {members} --logger zap --log-level error"
                f" --listen-client-urls http://{HOST}:{port} --advertise-client-urls http://{HOST}:{port}"
                f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            )
            self.spawn([programs / "etcd", *options.split(), "--data-dir", self.directory / str(port)])

        def leader() -> int | None:
            endpoints = ",".join(f"{HOST}:{port}" for port in ports)
            report = output_of(programs / "etcdctl", "--endpoints", endpoints, "endpoint", "status", "-w", "json")
            for entry in json.loads(report):
                status = entry["Status"]
                if status.get("leader") == status["header"]["member_id"]:
                    self.version = status["version"]
                    return int(entry["Endpoint"].rpartition(":")[2])
            return None

        self.port = self.await_port(leader)


class ZooKeeper(System):
    name, key = "ZooKeeper", "zookeeper"
    # The Java virtual machines compile the hot code during the first seconds.
    warm_up_s = 30.0

    def start(self) -> None:
        ports = free_ports(6)
        clients, elections = ports[:3], ports[3:]
        members = [f"server.{n}={HOST}:{clients[n - 1] + PEER_PORT_OFFSET}:{elections[n - 1]}" for n in (1, 2, 3)]
        for number, port in enumerate(clients, 1):
            home = self.directory / str(port)
            home.mkdir()
            (home / "myid").write_text(f"{number}\n")
            settings = ["tickTime=2000", "initLimit=10", "syncLimit=5", "forceSync=yes", "maxClientCnxns=0"]
            settings += [f"dataDir={home}", f"clientPort={port}", f"clientPortAddress={HOST}"]
            settings += ["admin.enableServer=false", *members]
            (home / "zoo.cfg").write_text("\n".join(settings) + "\n")
            main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
            self.spawn(["java", "-Xms512m", "-Xmx512m", "-cp", ZOOKEEPER_JAR, main, home / "zoo.cfg"])

        def leader() -> int | None:
            reports = {port: exchange(port, b"srvr") for port in clients}
            if sum("Mode: follower" in report for report in reports.values()) < 2:
                return None
            self.version = reports[clients[0]].split()[2].partition("-")[0]
            return next((port for port, report in reports.items() if "Mode: leader" in report), None)

        self.port = self.await_port(leader)
