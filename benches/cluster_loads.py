"""The loads of `deployed` and `durable` on a sharded cluster. A connection sends only the keys of its node."""

import binascii
import random
import time
from collections import Counter, defaultdict
from itertools import chain

from clusters import SLOTS, WAIT_S, Cluster, Failure, run
from operations import LIMITER, WORKLOADS, Operation, fill, write_batches
from rounds import Figures

#: Operations that are drawn for a workload. The generator repeats them.
OPERATIONS = 150_000
#: The time in which replicas catch up, and a rewrite of the log that is due begins.
SETTLE_S = 0.2
#: Counters of INFO stats: records, and the batches that carry them.
BATCHING = [("total_log_records", "total_log_writes"), ("total_repl_records", "total_repl_sends")]


def operations_of(workload: str, count: int = OPERATIONS) -> list[Operation]:
    dice = random.Random(1)
    return [WORKLOADS[workload](dice) for _ in range(count)]


class Side:
    """The servers of one system, and the port of each slot's primary."""

    def __init__(self, servers: Cluster) -> None:
        self.servers = servers
        self.ports = {slot: node.port for node in servers.nodes for slot in node.own_slots()}

    def batches(self, operations: list[Operation], depth: int) -> dict[int, list[list[bytes]]]:
        """For each port, the commands of `depth` operations at a time. The last batch may have fewer."""
        by_port = defaultdict(list)
        for tag, commands in operations:
            by_port[self.ports[binascii.crc_hqx(tag.encode(), 0) % SLOTS]].append(commands)
        return {
            port: [list(chain(*own[first : first + depth])) for first in range(0, len(own), depth)]
            for port, own in by_port.items()
        }

    def fill(self, operations: list[Operation]) -> None:
        for node in self.servers.nodes:
            node.call("SCRIPT", "LOAD", LIMITER)
        for port, batches in self.batches(operations, 2_000).items():
            fill(port, batches)
        self.settle()

    def script(self, operations: list[Operation], depth: int) -> list[object]:
        """Writes the generator's files, and returns its arguments for them."""
        arguments: list[object] = []
        for port, batches in self.batches(operations, depth).items():
            arguments += [port, write_batches(self.servers.directory / f"{port}.batches", batches[:-1])]
        return arguments

    def settle(self) -> None:
        time.sleep(SETTLE_S)
        # Asking costs the servers processor time, so it is rare.
        for _ in range(round(WAIT_S / SETTLE_S)):
            if not self.servers.is_rewriting():
                return
            time.sleep(SETTLE_S)
        raise Failure(f"a rewrite of the log has not ended in {WAIT_S} s")

    def counters(self) -> Counter[str]:
        infos = [node.info("INFO", "stats") for node in self.servers.nodes]
        return Counter({name: sum(int(info.get(name, 0)) for info in infos) for name in chain(*BATCHING)})

    def measure(self, load: list[object], depth: int) -> Figures:
        before_s = self.servers.processor_s()
        batches, seconds, p50_us, p99_us, _ = map(float, run(*load).split())
        self.settle()
        spent_us, count = (self.servers.processor_s() - before_s) * 1e6, batches * depth
        return {"cpu": spent_us / count, "rate": count / seconds, "p50": p50_us, "p99": p99_us}
