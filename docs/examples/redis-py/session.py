"""What both examples need: a client, retries, and a session that keeps itself alive."""

import argparse
import itertools
import threading
import time
from typing import Any, Self

import redis
from redis.exceptions import ClusterError, RedisClusterException, TryAgainError

Client = redis.Redis | redis.RedisCluster


def options() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser()
    parser.add_argument("--url", default="redis://127.0.0.1:6379")
    parser.add_argument("--cluster", action="store_true")
    parser.add_argument("--ttl-ms", type=int, default=10_000)
    return parser


def connect(url: str, cluster: bool) -> Client:
    if cluster:
        return redis.RedisCluster.from_url(url, decode_responses=True, socket_timeout=3)
    return redis.Redis.from_url(url, decode_responses=True, socket_timeout=3)


def call(client: Client, *command: str | int) -> Any:
    """Repeats a command for up to 30 s while its slot is unavailable. The command must be safe to repeat."""
    deadline = time.monotonic() + 30
    while True:
        try:
            return client.execute_command(*command)  # type: ignore[no-untyped-call]
        except (redis.RedisError, RedisClusterException) as error:
            kinds = (redis.ConnectionError, redis.TimeoutError, ClusterError, TryAgainError, RedisClusterException)
            is_temporary = isinstance(error, kinds) or str(error).startswith(("NOQUORUM", "NOREPLICAS"))
            if not is_temporary or time.monotonic() > deadline:
                raise
        time.sleep(0.1)


class Session:
    """A session in the slot of `key`. It ends with the `with` block, or one ttl after this process does."""

    def __init__(self, client: Client, key: str, ttl_ms: int) -> None:
        self.client, self.key, self.ttl_s = client, key, ttl_ms / 1000
        self.id: str = call(client, "CO.OPEN", key, ttl_ms)
        #: Request numbers, for CO.LOCK and ONCE.
        self.numbers = itertools.count(1)
        self.ended = threading.Event()
        threading.Thread(target=self.ping, daemon=True).start()

    def ping(self) -> None:
        # The pool gives this thread its own connection, so a blocked command does not delay it.
        try:
            while not self.ended.wait(self.ttl_s / 3):
                call(self.client, "CO.PING", self.key, self.id)
        except (redis.RedisError, RedisClusterException):
            self.ended.set()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.ended.set()
        call(self.client, "CO.CLOSE", self.key, self.id)
