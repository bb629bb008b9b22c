"""Ports that belong to one test file until it ends, also while its nodes are down.

The range is divided into blocks. A process owns a block, and the peer ports above it, while it has a UDP socket on the
block's first port. tests/src/ports.rs follows the same rule, so Rust and Python tests can run side by side.
"""

import errno
import random
import socket
from contextlib import ExitStack

HOST = "127.0.0.1"
PEER_PORT_OFFSET = 10_000
#: These and their peer ports lie below the range of outgoing connections.
PORTS = range(11_000, 21_000)
BLOCK_PORTS = 25


class PortBlocks:
    def __init__(self, ports=PORTS):
        self.ports, self.locks, self.unused = ports, ExitStack(), range(0)

    def take(self, count):
        """Ports in a row, which are free together with their peer ports."""
        assert count <= BLOCK_PORTS, f"a block has {BLOCK_PORTS} ports"
        if len(self.unused) < count:
            first = self.reserve([0])
            self.unused = range(first, first + BLOCK_PORTS)
        taken, self.unused = self.unused[:count], self.unused[count:]
        return list(taken)

    def reserve(self, offsets):
        """Takes blocks at these distances from a port, and returns that port."""
        candidates = list(range(self.ports.start, self.ports.stop - max(offsets), BLOCK_PORTS))
        # Not from the test's seed: a block should rest between two owners, in case a client still dials it.
        random.SystemRandom().shuffle(candidates)
        for first in candidates:
            with ExitStack() as locks:
                if all(lock_block(locks, first + offset) for offset in offsets):
                    self.locks.push(locks.pop_all())
                    return first
        raise OSError(errno.EADDRINUSE, f"too many ports in {self.ports} are in use by other programs or tests")

    def release(self):
        self.locks.close()
        self.unused = range(0)


def lock_block(locks, first):
    """False if another test owns the block, or another program listens in it."""
    try:
        locks.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((HOST, first))
        for port in range(first, first + BLOCK_PORTS):
            for offset in (0, PEER_PORT_OFFSET):
                with socket.socket() as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    probe.bind((HOST, port + offset))
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
