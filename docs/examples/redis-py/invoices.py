"""Reads order ids, one per line, and prints each order's invoice number."""

# mypy: allow-untyped-calls

import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode
from redis.exceptions import ClusterError, RedisClusterException, TryAgainError
from redis.retry import Retry

SCRIPT = """
if redis.call('HEXISTS', KEYS[2], ARGV[1]) == 0 then
    redis.call('HSET', KEYS[2], ARGV[1], redis.call('INCR', KEYS[1]))
end
return tonumber(redis.call('HGET', KEYS[2], ARGV[1]))
"""


def connect(mode: str, addresses: list[str]) -> redis.Redis | redis.RedisCluster:
    nodes = [(host, int(port)) for host, port in (address.split(":") for address in addresses)]
    if mode == "cluster":
        seeds = [ClusterNode(host, port) for host, port in nodes]
        return redis.RedisCluster(startup_nodes=seeds, socket_timeout=2, socket_connect_timeout=1)
    # Without this `retry`, the client tries a dead Sentinel many times before it asks the next one.
    options = {"socket_timeout": 2, "socket_connect_timeout": 1, "retry": Retry(NoBackoff(), 0)}
    client: redis.Redis = redis.Sentinel(nodes, sentinel_kwargs=options, **options).master_for("mymaster")
    return client


def is_temporary(error: Exception) -> bool:
    kinds = (redis.ConnectionError, redis.TimeoutError, TryAgainError, ClusterError, RedisClusterException)
    return isinstance(error, kinds) or str(error).startswith(("NOQUORUM", "NOREPLICAS"))


def invoice_number(client: redis.Redis | redis.RedisCluster, order: str) -> int:
    deadline = time.monotonic() + 30
    while True:
        try:
            return int(client.eval(SCRIPT, 2, "{shop}:last", "{shop}:invoices", order))
        except Exception as error:
            if not is_temporary(error) or time.monotonic() > deadline:
                raise
            time.sleep(0.2)


client = connect(sys.argv[1], sys.argv[2:])
for line in sys.stdin:
    order = line.strip()
    print(f"{order} has invoice {invoice_number(client, order)}", flush=True)
