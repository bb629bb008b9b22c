"""Threads that compete for redis-py's locks, and record when each was entitled to believe that it held one."""

import threading
import time
from itertools import pairwise
from typing import NamedTuple

import redis
from redis.exceptions import RedisClusterException

import harness
from load import connect

#: redis-py raises AttributeError if ASK names a node that joined after it last read the slot map.
CLIENT_ERRORS = (redis.RedisError, RedisClusterException, AttributeError)
HOLD_SECONDS = 0.01


class Tenure(NamedTuple):
    """From the reply that granted a lock until its release was sent or its time to live could have ended."""

    lock: str
    start: float
    end: float


def overlaps(tenures):
    """Pairs of tenures in which one lock had two holders."""
    return [(a, b) for a, b in pairwise(sorted(tenures)) if a.lock == b.lock and b.start < a.end]


class Contender(threading.Thread):
    """Tries each lock in turn. It holds one that it gets for a moment, then releases it."""

    def __init__(self, nodes, names, ttl_seconds):
        super().__init__(daemon=True)
        self.client, self.names, self.ttl_seconds = connect(nodes), names, ttl_seconds
        self.tenures, self.errors = [], []
        self.attempts = dict.fromkeys(names, 0)
        self.stopping = threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.join(timeout=60)
        assert not self.is_alive(), "a contender hangs"
        self.client.close()

    def run(self):
        while not self.stopping.wait(HOLD_SECONDS):
            for name in self.names:
                try:
                    self.attempt(name)
                    self.attempts[name] += 1
                except CLIENT_ERRORS as error:
                    self.errors.append(f"{name}: {error!r}")

    def attempt(self, name):
        lock = self.client.lock(name, timeout=self.ttl_seconds)
        asked = time.monotonic()
        if lock.acquire(blocking=False):
            granted = time.monotonic()
            time.sleep(HOLD_SECONDS)
            end = min(time.monotonic(), asked + self.ttl_seconds)
            if granted < end:
                self.tenures.append(Tenure(name, granted, end))
            lock.release()

    def await_attempts(self):
        """Waits until each lock was tried again without an error."""
        goals = {name: count + 2 for name, count in self.attempts.items()}
        harness.eventually("each lock is tried", lambda: all(self.attempts[name] >= goals[name] for name in goals))


def await_tenures(contenders, names):
    """Waits until each of these locks was granted again."""
    since = time.monotonic()

    def granted():
        return {tenure.lock for contender in contenders for tenure in contender.tenures if tenure.start > since}

    harness.eventually("each lock is granted", lambda: granted() >= set(names))
