"""A packet capture of a TLS-only cluster shows no key, value or password. That of a plain cluster shows all of them.

The test runs this file as a program in a network namespace of its own, so the capture sees only the test's traffic.
"""

import fcntl
import json
import socket
import struct
import sys
import threading
from collections import defaultdict

import harness
from test_tls import ADMIN_PASSWORD, PASSWORD, USER, Certificates, Nodes

KEY, VALUE, CHANNEL = "a-secret-key", "a-secret-value", "a-secret-channel"
SECRETS = [KEY, VALUE, CHANNEL, ADMIN_PASSWORD, PASSWORD]

ETH_P_IP, SOL_PACKET, PACKET_STATISTICS = 0x0800, 263, 6
SIOCGIFFLAGS, SIOCSIFFLAGS, IFF_UP = 0x8913, 0x8914, 1


def capture(mode):
    modules = f"PYTHONPATH={':'.join(sys.path)}"
    argv = ["unshare", "--map-root-user", "--net", "env", modules, sys.executable, "-B", __file__, mode]
    return json.loads(harness.run_tool(argv).splitlines()[-1])


def test_nothing_crosses_the_network_in_clear():
    seen = capture("tls")
    assert seen["client"]["secrets"] == seen["peer"]["secrets"] == []
    assert min(seen["client"]["bytes"], seen["peer"]["bytes"]) > 10_000
    assert seen["dropped"] == 0


def test_the_capture_finds_what_a_plain_cluster_sends():
    seen = capture("plain")
    assert seen["client"]["secrets"] == SECRETS
    assert {KEY, VALUE, CHANNEL} <= set(seen["peer"]["secrets"])


class Capture(threading.Thread):
    """Collects the TCP payload on the loopback interface, by source and destination port."""

    def __init__(self):
        super().__init__(daemon=True)
        self.socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 20)
        self.socket.bind(("lo", ETH_P_IP))
        self.streams = defaultdict(bytearray)

    def run(self):
        while (packet := self.socket.recv(1 << 17))[9] != socket.IPPROTO_UDP:
            segment = packet[4 * (packet[0] & 15) :]
            self.streams[struct.unpack_from("!HH", segment)] += segment[4 * (segment[12] >> 4) :]

    def finish(self):
        """Reads up to a datagram that marks the end. Returns how many packets the kernel has dropped."""
        with socket.socket(type=socket.SOCK_DGRAM) as marker:
            marker.bind((harness.HOST, 0))
            marker.sendto(b"end", marker.getsockname())
            self.join(60)
        assert not self.is_alive()
        return struct.unpack("II", self.socket.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))[1]

    def report(self, ports):
        streams = [data for ends, data in self.streams.items() if ports & set(ends)]
        found = [secret for secret in SECRETS if any(secret.encode() in data for data in streams)]
        return {"bytes": sum(map(len, streams)), "secrets": found}


def use(cluster):
    """Causes traffic of every kind: logins, joining, the config group, replication, a transfer, pub/sub and MIGRATE."""
    cluster.create(2)
    first = cluster.nodes[0]
    assert cluster.cli(first, "ACL", "SETUSER", USER, "on", f">{PASSWORD}", "~*", "&*", "+@all") == "OK"
    for number in range(4):
        assert cluster.cli(first, "SET", f"{KEY}-{number}", VALUE, user=USER, password=PASSWORD) == "OK"
    assert cluster.cli(first, "PUBLISH", CHANNEL, VALUE) == "0"
    cluster.grow()
    assert cluster.cli(cluster.nodes[2], "GET", f"{KEY}-0") == VALUE
    source, target = cluster.start(), cluster.start()
    assert cluster.cli(source, "SET", KEY, VALUE) == "OK"
    assert cluster.cli(source, "MIGRATE", harness.HOST, target.port, KEY, 0, 20_000, "AUTH", ADMIN_PASSWORD) == "OK"


def main(mode):
    assert [name for _, name in socket.if_nameindex() if is_up(name)] == [], "this needs a new network namespace"
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
    packets = Capture()
    packets.start()
    with harness.Workspace() as path, Nodes(path, Certificates(path) if mode == "tls" else None) as cluster:
        use(cluster)
    dropped = packets.finish()
    ports = {node.port for node in cluster.nodes}
    peer_ports = {port + harness.PEER_PORT_OFFSET for port in ports}
    print(json.dumps({"client": packets.report(ports), "peer": packets.report(peer_ports), "dropped": dropped}))


def is_up(interface):
    with socket.socket() as any_socket:
        answer = fcntl.ioctl(any_socket, SIOCGIFFLAGS, struct.pack("16s24x", interface.encode()))
    return struct.unpack_from("H", answer, 16)[0] & IFF_UP


if __name__ == "__main__":
    main(sys.argv[1])
