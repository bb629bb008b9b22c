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
CALLS, LANE = 0, 3
#: The kind, link number and value of a frame on a connection between lanes.
FRAME = struct.Struct("<BII")
#: Kinds of frames. The first two open a link.
REPLICATION, PROXY, DATA = 1, 5, 2
PRELUDE_BYTES = 8
#: Of a message of the handshake.
LENGTH_BYTES = 2
#: The messages of the handshake that each side sends, if both have the secret.
DIALLER_MESSAGES, LISTENER_MESSAGES = 1, 2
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
        if self.has_ended and not self.holds_end():
            shut(self.sink, socket.SHUT_WR)

    def holds_end(self):
        return False


class PartFlow:
    """Some frames of a connection between lanes, which can be held while the others pass."""

    def __init__(self, lane, whole=None):
        self.lane, self.whole, self.source, self.sink = lane, whole, lane.source, lane.sink
        self.waiting, self.is_held = bytearray(), False
        #: The parts of this one, by the dialling shard.
        self.shards = defaultdict(lambda: PartFlow(lane, self))

    def hold(self):
        with self.lane.lock:
            self.is_held = True

    def release(self):
        with self.lane.lock:
            self.is_held = False
            if not self.lane.is_held:
                self.lane.pass_on()

    @property
    def has_ended(self):
        return self.lane.has_ended

    def take(self):
        """The frames that may pass."""
        for part in list(self.shards.values()):
            self.waiting += part.take()
        if self.is_held:
            return b""
        frames, self.waiting = self.waiting, bytearray()
        return frames

    def holds_any(self):
        return self.is_held or any(part.holds_any() for part in list(self.shards.values()))


class LaneFlow(Flow):
    """One direction of a connection between lanes. `opened` has the kind and the dialling shard of each link."""

    def __init__(self, source, sink, opened, handshake_messages):
        super().__init__(source, sink)
        self.opened, self.handshake_messages = opened, handshake_messages
        self.parts = {kind: PartFlow(self) for kind in (REPLICATION, PROXY)}

    def take_handshake(self):
        """The messages that precede the frames, as far as they have arrived whole."""
        messages = bytearray()
        while self.handshake_messages:
            size = LENGTH_BYTES + int.from_bytes(self.waiting[:LENGTH_BYTES], "little")
            if len(self.waiting) < size:
                break
            messages += self.waiting[:size]
            del self.waiting[:size]
            self.handshake_messages -= 1
        return messages

    def pass_on(self):
        passed = self.take_handshake()
        while not self.handshake_messages and len(self.waiting) >= FRAME.size:
            kind, link, value = FRAME.unpack_from(self.waiting)
            size = FRAME.size + (value if kind == DATA else 0)
            if len(self.waiting) < size:
                break
            if kind in self.parts:
                self.opened[link] = kind, value & 0xFFFF
                # Links must open in the order of their numbers.
                passed += self.waiting[:size]
            else:
                purpose, shard = self.opened[link]
                self.parts[purpose].shards[shard].waiting += self.waiting[:size]
            del self.waiting[:size]
        self.send(passed + b"".join(part.take() for part in self.parts.values()))

    def holds_end(self):
        return any(part.holds_any() for part in self.parts.values())


class Link:
    def __init__(self, requests, responses):
        self.requests, self.responses = requests, responses

    def break_at_dialler(self):
        """The dialler sees the connection end. Held requests can still reach the listener."""
        shut(self.requests.source)


class Connection(Link):
    def __init__(self, hello, dialler, listener):
        self.dialler_id = hello[CALLER if hello[0] == CALLS else DIALLER].hex()
        self.opened = {}
        if hello[0] == LANE:
            requests = LaneFlow(dialler, listener, self.opened, DIALLER_MESSAGES)
            super().__init__(requests, LaneFlow(listener, dialler, self.opened, LISTENER_MESSAGES))
        else:
            super().__init__(Flow(dialler, listener), Flow(listener, dialler))

    def has(self, kind):
        return any(purpose == kind for purpose, _ in list(self.opened.values()))

    def part(self, kind):
        return Link(self.requests.parts[kind], self.responses.parts[kind])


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
            link = Connection(hello, dialler, listener)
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
    node_id = id_of(dialler)
    accepted = [link for node in listeners for link in node.relay.links.copy()]
    found = [link.part(kind) for link in accepted if link.dialler_id == node_id and link.has(kind)]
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
