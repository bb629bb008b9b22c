"""A backup keeps several steps of one slot in flight."""

import re
import socket
import threading
from contextlib import closing, suppress

import pytest

import harness
import moments
from moments import proxy
from peer_relay import shut

pytestmark = pytest.mark.usefixtures("remove_nodes")
STEP = re.compile(rb"READSLOT\r\n\$\d+\r\n\d+\r\n\$\d+\r\n(\d\d+)\r\n")


class Link:
    """Stands in front of a node, and counts the cursors that are sent before a reply has named them."""

    def __init__(self, port, node_port, fault):
        self.address, self.node_port, self.fault = f"{harness.HOST}:{port}", node_port, fault
        self.named, self.sent_ahead = set(), 0
        self.socket = socket.create_server((harness.HOST, port))
        threading.Thread(target=self.accept, daemon=True).start()

    def close(self):
        shut(self.socket)
        self.socket.close()

    def accept(self):
        with suppress(OSError):
            while True:
                client, node = self.socket.accept()[0], socket.create_connection((harness.HOST, self.node_port))
                for way in [(client, node, self.requests), (node, client, self.replies)]:
                    threading.Thread(target=self.carry, args=way, daemon=True).start()

    def carry(self, source, sink, inspect):
        with suppress(OSError), source:
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := inspect(source.recv(1 << 20)):
                sink.sendall(data)
        shut(sink)

    def replies(self, data):
        self.named.update(re.findall(rb":(\d{10,})\r\n", data))
        return data

    def requests(self, data):
        for cursor in STEP.findall(data):
            if cursor not in self.named:
                self.sent_ahead += 1
                if self.sent_ahead == 10:
                    return b"" if self.fault == "broken link" else data.replace(cursor, b"1" * len(cursor))
        return data


@pytest.mark.parametrize("fault", ["skipped request", "broken link"])
def test_a_backup_sends_steps_ahead_and_skips_none_after_a_fault(tmp_path, fault):
    port = harness.free_port()
    node = moments.lone(tmp_path, settings=["--cluster-announce-ip", harness.HOST, "--cluster-announce-port", port])
    # A read gets the whole window once the other slots are done, and this tag's slot is among the last.
    proxy(node).mset({f"{{379}}{number}": "v" * 2000 for number in range(5000)})
    with closing(Link(port, node.port, fault)) as link:
        report = moments.report(link, "backup", tmp_path / "backup")
    assert report["keys"] == 5000 and link.sent_ahead > 10
    assert report["slots_restarted"] == 0 or fault == "broken link"
