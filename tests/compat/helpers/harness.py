"""Starts real nodes, and a real Redis to compare with, on free ports of this machine."""

import ctypes
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

from port_blocks import HOST, PEER_PORT_OFFSET, PortBlocks

BIN_DIR = Path(os.environ["CAROUSEL_BIN_DIR"])
REFERENCES = Path(__file__).parents[1] / ".references"
REDIS_8 = os.environ.get("COMPAT_REDIS_8") or REFERENCES / "redis-server/bin/redis-server"
VALKEY = os.environ.get("COMPAT_VALKEY") or REFERENCES / "valkey-server/bin/valkey-server"
START_SECONDS = 30
PR_SET_PDEATHSIG = 1
#: Chooses the inputs of all randomised tests.
SEED = int(os.environ.get("CAROUSEL_TEST_SEED", "1"))
SHARDS = 2
#: The lease of a node by default. A stall of a busy machine causes no failover.
LONG_LEASE_MS = 5_000
#: For a test that waits for a failover.
SHORT_LEASE_MS = 2_000
#: The server's own default, for a test that is about it or tolerates failovers at any time.
PRODUCT_LEASE_MS = None

#: Every process started and not yet stopped.
RUNNING = []
#: By name, the end of the log of each process that has ended during this test.
ENDED_LOGS = {}
PORT_BLOCKS = PortBlocks()
#: The test or shared fixture that runs now.
test_name = ""


def size(usual, full):
    """`full` if CAROUSEL_FULL_SIZE=1 is set, as in .ci/long, and otherwise `usual`."""
    return full if os.environ.get("CAROUSEL_FULL_SIZE") == "1" else usual


def runtime():
    """The one that CAROUSEL_TEST_RUNTIME names. Otherwise the test's name selects epoll, or io_uring where that works."""
    return os.environ.get("CAROUSEL_TEST_RUNTIME") or ("auto", "epoll")[sum(test_name.encode()) % 2]


def eventually(what, condition, seconds=60):
    """Waits until `condition()` is true, and returns what it returned. Errors count as not yet."""
    deadline = time.monotonic() + seconds
    last = None
    while (began := time.monotonic()) < deadline:
        try:
            last = condition()
            if last:
                return last
        except (OSError, AssertionError, RuntimeError, subprocess.SubprocessError) as error:
            last = error
        # A costly condition leaves most of the time to what it waits for.
        time.sleep(min(0.02 + 2 * (time.monotonic() - began), 0.25))
    raise TimeoutError(f"not within {seconds} s: {what}; last seen: {last!r}")


def free_ports(count):
    """Ports in a row that belong to this test file, together with their peer ports."""
    return PORT_BLOCKS.take(count)


def free_port():
    return free_ports(1)[0]


def die_with_parent():
    """An interrupted test run leaves no server behind."""
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


class Process:
    """A server on a port, with its own directory and log; may be killed and started again. Leaving `with` kills it."""

    def __init__(self, name, port, directory, argv):
        self.name, self.port, self.directory, self.argv = name, port, Path(directory), [str(a) for a in argv]
        self.directory.mkdir(parents=True, exist_ok=True)
        self.log_path = self.directory.parent / f"{self.directory.name}.log"
        self.child = None
        #: The port in `address`. With `tls-cluster yes`, that must be the TLS port.
        self.member_port = port
        self.proxy_port = self.sentinel_port = self.replica_port = self.admin_port = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.child:
            self.kill()

    @property
    def address(self):
        return f"{HOST}:{self.member_port}"

    @property
    def admin_address(self):
        return f"{HOST}:{self.admin_port}"

    def spawn(self):
        assert self.child is None, f"{self.name} runs already"
        with open(self.log_path, "ab") as log:
            self.child = subprocess.Popen(
                self.argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=die_with_parent
            )
        RUNNING.append(self)

    def start(self):
        self.spawn()
        eventually(f"{self.name} answers on {self.address}", self.answers, START_SECONDS)
        return self

    def refuses_to_start(self):
        """Starts what must end by itself; returns its exit status and what it said."""
        self.spawn()
        try:
            return self.child.wait(timeout=START_SECONDS), self.log_tail()
        finally:
            self.kill()

    def check_running(self):
        code = self.child.poll()
        if code is not None:
            raise SystemExit(f"{self.name} ended with {code}\n{self.log_tail()}")

    def answers(self):
        self.check_running()
        return call(self.port, "PING", timeout=2) == b"+PONG\r\n"

    def end(self, how):
        """Sends the signal and waits until the process is gone; returns its exit status."""
        self.child.send_signal(how)
        code = self.child.wait(timeout=30)
        self.child = None
        RUNNING.remove(self)
        ENDED_LOGS[self.name] = self.log_tail()
        return code

    def kill(self):
        """As a crash of the process: no warning, no clean-up."""
        self.end(signal.SIGKILL)

    def stop(self):
        """As an operator stops it; an orderly end is exit status 0."""
        assert self.end(signal.SIGTERM) == 0, f"{self.name} did not end well\n{self.log_tail()}"

    def suspend(self):
        """The signal reaches one thread first, and on a busy machine the others run on until that one is scheduled."""
        self.child.send_signal(signal.SIGSTOP)
        os.waitpid(self.child.pid, os.WUNTRACED)

    def log_tail(self, size=6_000):
        text = self.log_path.read_bytes() if self.log_path.exists() else b""
        return text[-size:].decode(errors="replace")


def carousel(directory, port=None, shards=SHARDS, appendonly=True, lease_ms=LONG_LEASE_MS, settings=(), **listens):
    """A node that is not started yet. `proxy=True` gives it a `proxy_port`; likewise `sentinel`, `replica` and `admin`."""
    port = port or free_port()
    home = Path(directory) / f"node-{port}"
    argv = [BIN_DIR / "carousel-server", "--bind", HOST, "--port", port, "--dir", home, "--shards", shards]
    # All nodes of a test share the machine: pinned, they would share its first processors.
    argv += ["--pin", "no", "--runtime", runtime(), "--save", "", "--appendonly", "yes" if appendonly else "no"]
    if lease_ms:
        argv += ["--failover-timeout", lease_ms]
    if os.environ.get("CAROUSEL_TEST_LOCAL_READS") == "1":
        argv += ["--local-reads", "yes"]
    ports = {kind: free_port() for kind, is_wanted in listens.items() if is_wanted}
    for kind, number in ports.items():
        argv += [f"--{kind}-port", number]
    node = Process(f"carousel-server :{port}", port, home, [*argv, *settings])
    for kind, number in ports.items():
        setattr(node, f"{kind}_port", number)
    return node


def start_all(nodes):
    """Starts those that do not run, all at once, because a member may wait for the others."""
    stopped = [node for node in nodes if not node.child]
    for node in stopped:
        node.spawn()
    for node in stopped:
        eventually(f"{node.name} answers", node.answers)


def reference(directory, program="redis-server"):
    """A Redis that keeps nothing, to compare replies with; not started yet."""
    port = free_ports(1)[0]
    home = Path(directory) / f"redis-{port}"
    argv = [program, "--bind", HOST, "--port", port, "--dir", home, "--save", "", "--appendonly", "no"]
    # An idle Redis ends a blocking command only at its next tick, which by default is up to 100 ms away.
    argv += ["--hz", 200]
    return Process(f"{program} :{port}", port, home, argv)


def kill_all(directory):
    """Kills every process whose files are in the directory."""
    for process in list(RUNNING):
        if process.directory.is_relative_to(directory):
            process.kill()


def admin_argv(node, *arguments):
    return [str(word) for word in (BIN_DIR / "cluster-admin", "--node", node.address, *arguments)]


def try_admin(node, *arguments, seconds=60):
    return subprocess.run(admin_argv(node, *arguments), capture_output=True, text=True, timeout=seconds)


def admin(node, *arguments, seconds=300):
    """Runs cluster-admin by way of a node; returns what it printed, and fails where it does."""
    return run_tool(admin_argv(node, *arguments), seconds=seconds)


def run_tool(argv, seconds=300, stdin=None):
    """Runs a client program; returns its output, and fails where it does."""
    argv = [str(a) for a in argv]
    done = subprocess.run(
        argv, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=seconds, text=True, errors="replace"
    )
    assert done.returncode == 0, f"{' '.join(argv)} ended with {done.returncode}:\n{done.stdout}"
    return done.stdout


class Cluster:
    """Nodes that form one cluster. `options` go to `carousel` for each node.

    Without a directory it makes its own, so use it in `with`. Leaving that kills the nodes.
    """

    #: What cluster-admin needs to connect, such as a password.
    admin_flags = ()

    def __init__(self, directory=None, **options):
        self.cleanup = ExitStack()
        self.directory = directory or self.cleanup.enter_context(Workspace())
        self.cleanup.callback(self.stop)
        self.options, self.nodes = options, []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.cleanup.close()

    def new_node(self, **options):
        """A node that is neither started nor a member. `options` override those of the cluster."""
        return carousel(self.directory, **(self.options | options))

    def create(self, count, *arguments):
        """`arguments` go to `cluster-admin create`."""
        return self.form([self.new_node() for _ in range(count)], *arguments)

    def form(self, nodes, *arguments):
        """As `create`, of nodes that the test has prepared or started."""
        self.nodes = nodes
        try:
            start_all(nodes)
            self.admin("create", *arguments, *(node.address for node in nodes))
            self.settled()
        except BaseException:
            self.cleanup.close()
            raise
        return self

    def add(self, **options):
        """Starts one more node and makes it a member, without a slot."""
        node = self.new_node(**options).start()
        self.admin("add-node", node.address)
        self.nodes.append(node)
        return node

    def admin(self, *arguments, node=None):
        return admin(node or self.nodes[0], *self.admin_flags, *arguments)

    def status(self, node=None):
        return sound_status(node or self.nodes[0], self.admin_flags)

    def node_of(self, key):
        """The primary of a key, from the first node's answer to a read of it."""
        reply = call(self.nodes[0].port, "EXISTS", key).decode()
        address = reply.split()[-1] if reply.startswith("-MOVED") else self.nodes[0].address
        return next(node for node in self.nodes if node.address == address)

    def settled(self, **options):
        settled(self.nodes, self.admin_flags, **options)

    def stop(self):
        for node in self.nodes:
            if node.child:
                node.kill()


def sound_status(node, admin_flags=()):
    """The report of `status`. It fails on any fault or outage but full memory, which many tests intend."""
    done = try_admin(node, *admin_flags, "status", "--json")
    if done.returncode != 0:
        assert done.stdout, done.stderr
        findings = json.loads(done.stdout)["health"]["findings"]
        faults = {finding["code"] for finding in findings if finding["severity"] in ("fault", "outage")}
        assert faults == {"memory-full"}, done.stdout
    return json.loads(done.stdout)


def settled(nodes, admin_flags=(), balanced=False, seconds=60):
    """Waits until all members are healthy, have the same map and see no plan.

    A node that has just returned gets its slots back later. `balanced` also waits until all lead equal shares.
    """

    def version_at(node):
        node.check_running()
        # A node that needs flags takes no plain connection.
        assert admin_flags or is_whole(node), f"{node.name} does not serve every slot"
        # This fails while a node is unreachable, a slot is down or a copy is behind.
        report = sound_status(node, admin_flags)
        assert len(report["nodes"]) == len(nodes) and not report["rebalance"], report
        assert not report["problems"], report
        # Copies also count as lacking until a new member is given its share.
        assert not report["slots_lacking_copy"] or not all(member["slots"] for member in report["nodes"]), report
        shares = [member["primaries"] for member in report["nodes"]]
        assert not balanced or min(shares) > 0.99 * max(shares), report
        if node.sentinel_port:
            assert b"sentinels=%d" % len(nodes) in call(node.sentinel_port, "INFO"), f"{node.name} misses a Sentinel"
        if node.admin_port:
            assert readyz(node) == 200, f"{node.name} is not ready"
        return report["config_version"]

    def agree():
        versions = {node.name: version_at(node) for node in nodes}
        assert len(set(versions.values())) == 1, f"the maps differ: {versions}"
        return True

    eventually("the cluster settles", agree, seconds)


def readyz(node):
    """The HTTP status of the node's readiness probe."""
    with closing(HTTPConnection(HOST, node.admin_port, timeout=60)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status


def is_whole(node):
    with Raw(node.port, timeout=5) as raw:
        info = raw.call("CLUSTER", "INFO").decode()
        # A standalone cluster refuses CLUSTER until the connection asks for the cluster's view.
        if info.startswith("-"):
            raw.call("CLIENT", "FORWARD", "CLUSTER")
            info = raw.call("CLUSTER", "INFO").decode()
    return "cluster_state:ok" in info and "cluster_slots_ok:16384" in info


class Raw:
    """A connection that shows replies as the bytes that came."""

    def __init__(self, port, timeout=20):
        self.socket = socket.create_connection((HOST, port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.file.close()
        self.socket.close()

    def call(self, *args):
        self.socket.sendall(encode(args))
        return self.reply()

    def reply(self):
        """The next reply, whole."""
        line = self.file.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError(f"the connection ended within a reply: {line!r}")
        kind, rest = line[:1], line[1:-2]
        if kind in b"$=!" and rest != b"-1":
            size = int(rest) + 2
            body = self.file.read(size)
            if len(body) != size:
                raise ConnectionError("the connection ended within a bulk string")
            return line + body
        if kind in b"*~>" and rest != b"-1":
            return line + b"".join(self.reply() for _ in range(int(rest)))
        if kind == b"%":
            return line + b"".join(self.reply() for _ in range(2 * int(rest)))
        return line

    def exchange(self, payload):
        """Sends bytes and no more after them; returns everything that comes until the server closes."""
        self.socket.sendall(payload)
        try:
            self.socket.shutdown(socket.SHUT_WR)
        except OSError:
            pass  # The server was faster to close.
        received = b""
        try:
            while part := self.file.read1(65_536):
                received += part
        except ConnectionResetError:
            pass  # What it had not read is lost, what it had answered is not.
        return received


def call(port, *args, timeout=20):
    """One request, on a connection of its own."""
    with Raw(port, timeout) as raw:
        return raw.call(*args)


def encode(args):
    parts = [a if isinstance(a, bytes) else str(a).encode() for a in args]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts)


class Workspace:
    """A directory for a test's servers. When the test is over, they are killed and it is removed."""

    def __enter__(self):
        self.path = Path(tempfile.mkdtemp(prefix="carousel-compat-"))
        return self.path

    def __exit__(self, *_):
        kill_all(self.path)
        shutil.rmtree(self.path, ignore_errors=True)
