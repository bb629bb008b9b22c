"""The actor that Dramatiq runs in `test_prefixes_queues.py`. `CAROUSEL_PORT` names its node."""

import os

import dramatiq
import redis
from dramatiq.brokers.redis import RedisBroker


def broker(port):
    """Its housekeeping, which calls KEYS and returns the jobs of dead workers, runs often."""
    return RedisBroker(client=redis.Redis("127.0.0.1", port), maintenance_chance=50_000)


if "CAROUSEL_PORT" in os.environ:
    dramatiq.set_broker(own := broker(int(os.environ["CAROUSEL_PORT"])))

    @dramatiq.actor(min_backoff=50, max_backoff=500)
    def work(number):
        own.client.sadd("dramatiq-done", number)
