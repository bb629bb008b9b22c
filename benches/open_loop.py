"""The latency of GET and SET at a fixed rate, while something else happens to a cluster. The generator is paced.c."""

import binascii
import os
import socket
import struct
import time
from collections import defaultdict
from collections.abc import Callable

from clusters import HOST, SLOTS, WAIT_S, Cluster, Failure, background, compiled, encode
from rounds import Figures

VALUE_BYTES = 100
WRITE_SHARE = 0.2
FILL_BATCH = 6_000


class OpenLoop:
    """Fills a cluster with the keys that the generator asks for."""

    def __init__(self, cluster: Cluster, keys: int, rate: int) -> None:
        self.cluster = cluster
        self.keys = keys
        self.rate = rate
        self.generator = compiled(cluster.stack, "paced")
        self.write(range(keys))

    def ports(self) -> list[int]:
        """The port of each slot's primary."""
        by_slot = {slot: node.port for node in self.cluster.nodes for slot in node.own_slots()}
        return [by_slot[slot] for slot in range(SLOTS)]

    def write(self, numbers: range) -> None:
        """Sets these keys, and waits until the servers and the disk have finished the work that this causes."""
        ports = self.ports()
        for first in range(0, len(numbers), FILL_BATCH):
            batches = defaultdict(list)
            for number in numbers[first : first + FILL_BATCH]:
                key = f"key:{number:010}"
                port = ports[binascii.crc_hqx(key.encode(), 0) % SLOTS]
                batches[port].append(encode("SET", key, f"{number:0{VALUE_BYTES}}"))
            for port, batch in batches.items():
                with socket.create_connection((HOST, port), WAIT_S) as server, server.makefile("rb") as replies:
                    server.sendall(b"".join(batch))
                    if wrong := {replies.readline() for _ in batch} - {b"+OK\r\n"}:
                        raise Failure(f"port {port} has answered the fill with {wrong.pop()!r}")
        time.sleep(2)
        self.cluster.wait_for("the rewrites of the logs", lambda: not self.cluster.is_rewriting())
        os.sync()

    def during(self, work: Callable[[], object]) -> Figures:
        """The time of the work, and the clients' latencies meanwhile."""
        owners = self.cluster.directory / "owners"
        owners.write_bytes(struct.pack(f"={SLOTS}H", *self.ports()))
        with background(self.generator, WAIT_S, self.rate, self.keys, WRITE_SHARE, VALUE_BYTES, owners) as load:
            time.sleep(0.3)
            began = time.monotonic()
            work()
            figures = {"seconds": time.monotonic() - began}
            load.terminate()
            lines = load.communicate(timeout=WAIT_S)[0].splitlines()
        if load.returncode:
            raise Failure("the load has got an error, a wrong value or no reply")
        for kind, line in zip(("reads", "writes"), lines, strict=False):
            _, p50_us, p99_us, *_ = map(int, line.split())
            figures |= {f"p50 of {kind}, ms": p50_us / 1000, f"p99 of {kind}, ms": p99_us / 1000}
        return figures
