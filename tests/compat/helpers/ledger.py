"""A load of stock clients that shows whether a write was lost, repeated or applied in part."""

import itertools
import threading
from collections import Counter

import redis

import harness

LISTS = 5


class Writer(threading.Thread):
    """Pushes each number to a list and adds it to a sum, in one transaction. After an error it takes the next node."""

    def __init__(self, name, ports, database, stopping):
        super().__init__(name=name, daemon=True)
        self.ports, self.database, self.stopping = ports, database, stopping
        self.acknowledged, self.errors, self.stale_reads = [], [], []

    def connect(self, port):
        return redis.Redis(harness.HOST, port, self.database, socket_timeout=60, retry=None)

    def run(self):
        numbers = itertools.count(1)
        for port in itertools.cycle(self.ports):
            try:
                with self.connect(port) as client:
                    while not self.stopping.wait(harness.size(0.02, 0.002)):
                        self.write(client, next(numbers))
            except redis.RedisError as error:
                self.errors.append(error)
            if self.stopping.wait(0.05):
                return

    def write(self, client, number):
        transaction = client.pipeline().rpush(f"{self.name}:{number % LISTS}", number)
        _, total = transaction.incrby(f"{self.name}:sum", number).execute()
        self.acknowledged.append(number)
        if int(client.get(f"{self.name}:sum") or 0) < total:
            self.stale_reads.append(number)

    def check(self, port):
        with self.connect(port) as client:
            stored = [int(item) for index in range(LISTS) for item in client.lrange(f"{self.name}:{index}", 0, -1)]
            assert int(client.get(f"{self.name}:sum")) == sum(stored)
        assert set(self.acknowledged) - set(stored) == set()
        assert [number for number, count in Counter(stored).items() if count > 1] == []
        assert self.stale_reads == []


class Ledger:
    """Two writers in each database, which run during a `with` block. With `spreads`, they begin at different ports."""

    def __init__(self, ports, databases=(0, 1), spreads=True):
        self.stopping, self.writers = threading.Event(), []
        for index, database in enumerate(databases * 2):
            first = index % len(ports) if spreads else 0
            self.writers.append(Writer(f"ledger{index}", ports[first:] + ports[:first], database, self.stopping))

    def __enter__(self):
        for writer in self.writers:
            writer.start()
        self.await_writes()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for writer in self.writers:
            writer.join()

    def await_writes(self):
        goals = {writer: len(writer.acknowledged) + 3 for writer in self.writers}
        harness.eventually("all writers go on", lambda: all(len(w.acknowledged) >= goal for w, goal in goals.items()))

    def take_errors(self):
        """Those since the last call, once every writer has written again."""
        self.await_writes()
        return [writer.errors.pop() for writer in self.writers for _ in range(len(writer.errors))]

    def check(self, port):
        for writer in self.writers:
            writer.check(port)
