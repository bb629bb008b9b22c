"""The Python holders of the lock scenarios. `holders.py` describes their input and output."""

import asyncio
import json
import os
import sys
import threading
from contextlib import suppress

import redis
import redis.asyncio

import carousel_coordination.asyncio
from carousel_coordination import Coordinator, LockLost

settings = json.loads(sys.argv[1])
NAME = settings["name"]
WRITE = ["INCR", f"{NAME}:writes"]
TIMING = {"ttl": settings["ttlMs"] / 1000, "margin": settings["marginMs"] / 1000}


def say(line):
    os.write(1, f"{line}\n".encode())


def connect(library):
    addresses = [("127.0.0.1", port) for port in settings["ports"]]
    options = {"password": settings.get("password")}
    if "ca" in settings:
        options |= {"ssl": True, "ssl_ca_certs": settings["ca"]}
    if settings["topology"] == "cluster":
        return library.RedisCluster(host="127.0.0.1", port=addresses[0][1], **options)
    database = settings.get("database", 0)
    if settings["topology"] == "sentinel":
        login = options | {"password": settings.get("sentinelPassword")}
        return library.Sentinel(addresses, sentinel_kwargs=login).master_for("mymaster", db=database, **options)
    return library.Redis(host="127.0.0.1", port=addresses[0][1], db=database, **options)


def blocking():
    coordinator = Coordinator(connect(redis), **TIMING)
    grants = []

    def hold():
        manager = coordinator.lock(NAME)
        lock = manager.__enter__()
        grants.append((manager, lock))
        say(f"held {lock.token}")
        if lock.wait_lost() and (manager, lock) in grants:
            say("lost")

    say("ready")
    for command in map(str.strip, sys.stdin):
        if command == "lock":
            threading.Thread(target=hold, daemon=True).start()
        elif command == "release":
            grants.pop()[0].__exit__(None, None, None)
        else:
            outcome = "refused"
            with suppress(LockLost):
                outcome = f"written {grants[-1][1].execute(WRITE)[0]}"
            say(outcome)


async def with_asyncio():
    coordinator = carousel_coordination.asyncio.Coordinator(connect(redis.asyncio), **TIMING)
    grants = []

    async def hold():
        manager = coordinator.lock(NAME)
        lock = await manager.__aenter__()
        grants.append((manager, lock))
        say(f"held {lock.token}")
        if await lock.wait_lost() and (manager, lock) in grants:
            say("lost")

    say("ready")
    async with asyncio.TaskGroup() as tasks:
        while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
            if command == "lock":
                tasks.create_task(hold())
            elif command == "release":
                await grants.pop()[0].__aexit__(None, None, None)
            else:
                outcome = "refused"
                with suppress(LockLost):
                    outcome = f"written {(await grants[-1][1].execute(WRITE))[0]}"
                say(outcome)


if settings["client"] == "redis-py":
    blocking()
else:
    # Unlike `asyncio.run`, this shows an error without waiting for the thread that reads the input.
    asyncio.new_event_loop().run_until_complete(with_asyncio())
