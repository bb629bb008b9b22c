"""A cluster whose nodes reach each other through relays, which can hold or drop the bytes of a link.

docs/internals/wire.md describes the hello by which a relay tells the links apart.
"""

import socket
import struct
import threading
from collections import defaultdict
from contextlib import ExitStack, closing, contextmanager, suppress

import harness
from ports import Client

#: Variants of `Hello`.
CALLS, PROXY, REPLICATION = 0, 2, 3
#: The kind, link number and value of a frame on a replication connection, and two of the kinds.
FRAME = struct.Struct("<BII")
OPEN, DATA = 1, 2
PRELUDE_BYTES = 8
#: Of a message of the handshake.
LENGTH_BYTES = 2
#: The dialler's id in the body of a hello. The variant and the cluster's id come before it.
DIALLER = slice(21, 41)
#: The same in a hello for calls, which names no cluster.
CALLER = slice(1, 21)
#: A node has its kernel end a link that is silent for this long. The relay's kernel would answer the probes.
SILENCE_SECONDS = 5


def shut(connection, how=socket.SHUT_RDWR):
    with suppress(OSError):
        connection.shutdown(how)


class Flow:
    """One direction of a link. While it is held, neither its bytes nor its end are passed on."""

    def __init__(self, source, sink):
        self.source, self.sink = source, sink
        self.lock = threading.Lock()
        self.waiting = bytearray()
        self.is_held = self.has_ended = False

    def run(self):
        while not self.has_ended:
            data = b""
            with suppress(OSError):
                data = self.source.recv(1 << 18)
            with self.lock:
                self.waiting += data
                self.has_ended = not data
                if not self.is_held:
                    self.pass_on()

    def hold(self):
        with self.lock:
            self.is_held = True

    def release(self):
        with self.lock:
            self.is_held = False
            self.pass_on()

    def pass_on(self):
        self.send(self.waiting)
        self.waiting.clear()

    def send(self, data):
        with suppress(OSError):
            self.sink.sendall(data)
        if self.has_ended:
            shut(self.sink, socket.SHUT_WR)


class ShardFlow:
    """The frames of one dialling shard, which can be held while those of the others pass."""

    def __init__(self, lane):
        self.lane, self.waiting, self.is_held = lane, bytearray(), False

    def hold(self):
        with self.lane.lock:
            self.is_held = True

    def release(self):
        with self.lane.lock:
            self.is_held = False
            self.lane.pass_on()


class LaneFlow(Flow):
    """The requests on a replication connection, which the shards of a node share."""

    def __init__(self, source, sink):
        super().__init__(source, sink)
        self.shards, self.by_link = defaultdict(lambda: ShardFlow(self)), {}
        self.has_proved = False

    def take_proof(self):
        """The dialler's part of the handshake, which precedes the frames. It is empty until it has arrived whole."""
        size = LENGTH_BYTES + int.from_bytes(self.waiting[:LENGTH_BYTES], "little")
        self.has_proved = len(self.waiting) >= size
        proof = self.waiting[: size * self.has_proved]
        del self.waiting[: len(proof)]
        return proof

    def pass_on(self):
        passed = bytearray() if self.has_proved else self.take_proof()
        while self.has_proved and len(self.waiting) >= FRAME.size:
            kind, link, value = FRAME.unpack_from(self.waiting)
            size = FRAME.size + (value if kind == DATA else 0)
            if len(self.waiting) < size:
                break
            if kind == OPEN:
                self.by_link[link] = self.shards[value & 0xFFFF]
            # Links must open in the order of their numbers.
            (passed if kind == OPEN else self.by_link[link].waiting).extend(self.waiting[:size])
            del self.waiting[:size]
        for shard in list(self.shards.values()):
            if not shard.is_held:
                passed += shard.waiting
                shard.waiting.clear()
        self.send(passed)


class Link:
    def __init__(self, hello, dialler, listener):
        self.hello = hello
        self.dialler_id = hello[CALLER if hello[0] == CALLS else DIALLER].hex()
        self.requests = (LaneFlow if hello[0] == REPLICATION else Flow)(dialler, listener)
        self.responses = Flow(listener, dialler)

    def break_at_dialler(self):
        """The dialler sees the link end, and gets no more responses. Held requests can still reach the listener."""
        shut(self.requests.source)


class Relay:
    """Listens in front of one peer port."""

    def __init__(self, peer_port):
        self.peer_port, self.port, self.links = peer_port, harness.free_port(), []
        self.blocked_ids, self.changed = set(), threading.Condition()
        self.socket = socket.create_server((harness.HOST, self.port))
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self):
        shut(self.socket)
        self.socket.close()

    @contextmanager
    def blocking(self, dialler_id):
        """Holds the open links from one node until they time out, and the hellos of its new ones."""
        with self.changed:
            self.blocked_ids.add(dialler_id)
            blocked = [link for link in self.links.copy() if link.dialler_id == dialler_id]
        flows = [flow for link in blocked for flow in (link.requests, link.responses)]
        timeout = threading.Timer(SILENCE_SECONDS, lambda: [shut(flow.source) for flow in flows])
        timeout.start()
        try:
            with held(flows):
                yield
        finally:
            timeout.cancel()
            with self.changed:
                self.blocked_ids.remove(dialler_id)
                self.changed.notify_all()

    def accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self.carry, args=[self.socket.accept()[0]], daemon=True).start()

    def carry(self, dialler):
        with suppress(OSError), dialler, socket.create_connection((harness.HOST, self.peer_port)) as listener:
            for connection in (dialler, listener):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            prelude = dialler.recv(PRELUDE_BYTES, socket.MSG_WAITALL)
            hello = dialler.recv(int.from_bytes(prelude[6:], "little"), socket.MSG_WAITALL)
            if not hello:
                return
            link = Link(hello, dialler, listener)
            with self.changed:
                self.changed.wait_for(lambda: link.dialler_id not in self.blocked_ids)
                listener.sendall(prelude + hello)
                self.links.append(link)
            responding = threading.Thread(target=link.responses.run, daemon=True)
            responding.start()
            link.requests.run()
            responding.join()
            self.links.remove(link)


def id_of(node):
    with Client(node.port) as client:
        return client.pipeline(["CLIENT", "FORWARD", "CLUSTER"], ["CLUSTER", "MYID"])[1]


def links(kind, dialler, *listeners):
    """The open links of one kind from a node to others."""
    node_id = bytes.fromhex(id_of(dialler))
    accepted = [link for node in listeners for link in node.relay.links.copy()]
    found = [link for link in accepted if link.hello[0] == kind and link.hello[DIALLER] == node_id]
    assert found, f"{dialler.name} has no link of kind {kind}"
    return found


@contextmanager
def held(flows):
    flows = list(flows)
    with ExitStack() as stack:
        for flow in flows:
            flow.hold()
            stack.callback(flow.release)
        yield flows


@contextmanager
def cut(node, *others):
    """Nothing passes between the node and each of the others, as if their packets were dropped."""
    with ExitStack() as stack:
        for other in others:
            stack.enter_context(firewalled(other, node))
            stack.enter_context(firewalled(node, other))
        yield


@contextmanager
def firewalled(node, *others):
    """The others cannot connect to the node, as behind a firewall. Its own connections to them work."""
    with ExitStack() as stack:
        for other in others:
            stack.enter_context(node.relay.blocking(id_of(other)))
        yield


def add_relays(stack, nodes):
    """Gives each node its `relay`, before its start."""
    for node in nodes:
        node.relay = stack.enter_context(closing(Relay(node.port + harness.PEER_PORT_OFFSET)))
        node.argv += ["--cluster-announce-bus-port", str(node.relay.port)]
    return nodes


@contextmanager
def relayed(**options):
    """Three nodes with proxy ports and relays."""
    with ExitStack() as stack, harness.Cluster(proxy=True, **options) as cluster:
        yield cluster.form(add_relays(stack, [cluster.new_node() for _ in range(3)]))
