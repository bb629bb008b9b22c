"""The latency of GET and SET at a fixed rate, while something else happens to a cluster. The generator is paced.c."""

import binascii
import math
import os
import socket
import struct
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from clusters import HOST, SLOTS, WAIT_S, Cluster, Failure, background, compiled, encode
from rounds import Figures

VALUE_BYTES = 100
WRITE_SHARE = 0.2
FILL_BATCH = 6_000
#: The load runs for so long before an event.
LEAD_S = 2


@dataclass(frozen=True)
class Request:
    #: The intended time of sending, from the start of the event.
    at_s: float
    latency_ms: float
    #: The part of the latency by which the generator itself was late.
    lateness_ms: float
    is_write: bool
    is_retried: bool


@dataclass(frozen=True)
class Recording:
    """The requests before, during and after an event."""

    event_s: float
    requests: list[Request]

    def percentiles(self) -> Figures:
        """The latencies of the requests that were due during the event."""
        during = [request for request in self.requests if 0 <= request.at_s <= self.event_s]
        figures: Figures = {}
        for kind, is_write in (("reads", False), ("writes", True)):
            latencies = [request.latency_ms for request in during if request.is_write == is_write]
            figures |= {f"p{rank} of {kind}, ms": percentile(latencies, rank) for rank in (50, 99)}
        return figures

    def figures(self) -> Figures:
        retried = sum(request.is_retried for request in self.requests)
        return {"seconds": self.event_s, **self.percentiles(), "retried requests": retried}


def percentile(values: Iterable[float], rank: int) -> float:
    if not (ordered := sorted(values)):
        raise Failure("too few requests for a percentile: raise --rate or --keys")
    return ordered[math.ceil(len(ordered) * rank / 100) - 1]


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
        """Sets these keys, and lets the cluster settle."""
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
        self.settle()

    def settle(self) -> None:
        """Waits until the servers and the disk have finished the work that earlier writes have caused."""
        self.cluster.wait_for("the rewrites of the logs", lambda: not self.cluster.is_rewriting())
        os.sync()

    def during(self, event: Callable[[], object], after_s: float = 0, at_least_s: float = 0) -> Recording:
        """Runs the load until `after_s` after the event's end, and `at_least_s` after its start."""
        owners = self.cluster.directory / "owners"
        owners.write_bytes(struct.pack(f"={SLOTS}H", *self.ports()))
        output = self.cluster.directory / "requests"
        command = [self.generator, WAIT_S, self.rate, self.keys, WRITE_SHARE, VALUE_BYTES, owners]
        with output.open("w") as file, background(*command, stdout=file.fileno()) as load:
            # The generator connects first.
            time.sleep(0.3 + LEAD_S)
            began = time.monotonic()
            event()
            event_s = time.monotonic() - began
            time.sleep(max(after_s, at_least_s - event_s))
            load.terminate()
            if load.wait(WAIT_S):
                raise Failure(f"the load has ended with {load.returncode}: {output.read_text()[-200:]}")
        rows = (map(float, line.split()) for line in output.read_text().splitlines())
        requests = [
            Request(arrived - began, latency_s * 1000, lateness_s * 1000, bool(is_write), bool(is_retried))
            for arrived, latency_s, lateness_s, is_write, is_retried in rows
            if arrived >= began - LEAD_S
        ]
        return Recording(event_s, requests)
