"""Registers an instance of a service, and prints all instances whenever they change. Stop one to see it go.

python discovery.py --url redis://127.0.0.1:7000 --cluster web-1 10.0.0.1:8080
"""

import argparse
import json

from redis import Redis, RedisCluster

from carousel_coordination import Coordinator

parser = argparse.ArgumentParser()
parser.add_argument("--url", default="redis://127.0.0.1:6379")
parser.add_argument("--cluster", action="store_true")
parser.add_argument("--ttl-ms", type=int, default=10_000)
parser.add_argument("name")
parser.add_argument("address")
arguments = parser.parse_args()
client = RedisCluster.from_url(arguments.url) if arguments.cluster else Redis.from_url(arguments.url)

with (
    Coordinator(client, ttl=arguments.ttl_ms / 1000) as coordinator,
    coordinator.register("web", arguments.name, arguments.address),
):
    for instances in coordinator.watch_instances("web"):
        print(json.dumps({each.id: each.value for each in instances}), flush=True)
