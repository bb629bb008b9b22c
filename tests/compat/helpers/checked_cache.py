"""A cache of pages and sessions, whose clients check that each read is whole and not stale."""

import itertools
import json
import random
import threading
from dataclasses import dataclass, field

import redis
from redis.exceptions import ClusterDownError, TryAgainError

import harness

PREFIX = "cache:"
READS_PER_WRITE = 20
#: Nine in ten requests go to this many entries of each user.
HOT_ENTRIES = 5
EXPIRY_SECONDS = 86_400


def is_outage(error):
    kinds = (redis.ConnectionError, redis.TimeoutError, ClusterDownError, TryAgainError)
    return isinstance(error, kinds) or str(error).startswith(("NOQUORUM", "NOREPLICAS"))


def text(key, version):
    lines = [{"article": (version * 7919 + line * 104_729) % 100_000, "state": "in stock"} for line in range(16)]
    return json.dumps({"key": key, "version": version, "lines": lines})


@dataclass
class Entry:
    """A page is a string, and a session is a hash. Only one user writes it."""

    key: str
    is_session: bool
    acknowledged: int = 0
    sent: int = 0
    #: Writes that got an error or no reply. Each may take effect at any time, or never.
    doubtful: set = field(default_factory=set)

    def write(self, client):
        self.sent += 1
        body = text(self.key, self.sent)
        self.doubtful.add(self.sent)
        if self.is_session:
            client.hset(self.key, "body", body)
        else:
            client.set(self.key, body, ex=EXPIRY_SECONDS)
        self.acknowledged = self.sent
        self.doubtful.remove(self.sent)

    def check(self, client, oldest=None):
        """The entry must have version `oldest` or a later one. By default, that is the last acknowledged version."""
        oldest = oldest or self.acknowledged
        doubtful = set(self.doubtful)
        body = client.hget(self.key, "body") if self.is_session else client.get(self.key)
        assert body is not None, f"{self.key} is missing"
        version = json.loads(body)["version"]
        assert body == text(self.key, version), f"{self.key} is damaged: {body}"
        assert oldest <= version <= self.sent or version in doubtful, f"{self.key} has version {version}, not {oldest}"


class User(threading.Thread):
    """Writes its own entries and reads those of all users, without pipelines. After an error it takes the next node."""

    def __init__(self, cache, number):
        super().__init__(daemon=True)
        self.cache = cache
        self.ports = cache.ports[number:] + cache.ports[:number]
        self.own = cache.entries[number :: len(cache.ports)]
        self.dice = random.Random(f"{harness.SEED} {number}")
        self.rounds = 0
        self.failure = None

    def run(self):
        for port in itertools.cycle(self.ports):
            try:
                with self.cache.connect(port) as client:
                    while not self.cache.stopping.wait(0.02):
                        self.take_turn(client)
            except Exception as error:
                if not is_outage(error):
                    self.failure = f"at port {port}: {error!r}"
                    return
            if self.cache.stopping.wait(0.05):
                return

    def take_turn(self, client):
        self.draw(self.own, HOT_ENTRIES).write(client)
        for _ in range(READS_PER_WRITE):
            self.draw(self.cache.entries, HOT_ENTRIES * len(self.ports)).check(client)
        self.rounds += 1

    def draw(self, entries, hot_count):
        return entries[self.dice.randrange(hot_count if self.dice.random() < 0.9 else len(entries))]


class Cache:
    """One user for each TLS port, which runs during a `with` block."""

    def __init__(self, ports, ca, count):
        self.ports = ports
        self.ca = ca
        self.entries = [Entry(f"{PREFIX}{number}", is_session=number % 2 == 1) for number in range(count)]
        self.stopping = threading.Event()
        self.users = [User(self, number) for number in range(len(ports))]

    def connect(self, port):
        tls = {"ssl": True, "ssl_ca_certs": self.ca}
        return redis.Redis(harness.HOST, port, socket_timeout=3, retry=None, decode_responses=True, **tls)

    def fill(self):
        with self.connect(self.ports[0]) as client:
            for entry in self.entries:
                entry.write(client)

    def __enter__(self):
        for user in self.users:
            user.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for user in self.users:
            user.join()

    def await_progress(self):
        goals = {user: user.rounds + 3 for user in self.users}
        harness.eventually("the cache is used", lambda: all(u.failure or u.rounds >= n for u, n in goals.items()))
        self.assert_no_failure()

    def assert_no_failure(self):
        assert [user.failure for user in self.users if user.failure] == []

    def versions(self):
        return [entry.acknowledged for entry in self.entries]

    def check(self, port, versions):
        """Each entry has its version of an earlier call of `versions`, or a later one."""
        self.assert_no_failure()
        with self.connect(port) as client:
            for entry, version in zip(self.entries, versions, strict=True):
                entry.check(client, version)
