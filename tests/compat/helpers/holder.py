"""The Python holders of the lock scenarios. `holders.py` describes their input and output."""

import json
import sys

settings = json.loads(sys.argv[1])
if settings["client"].endswith("gevent"):
    from gevent import fileobject, monkey

    monkey.patch_all()
    sys.stdin = fileobject.FileObjectPosix(0, "r")

# These come after the patches.
# ruff: noqa: E402
import asyncio
import importlib
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress

import carousel_coordination.asyncio
from carousel_coordination import Coordinator, LockLost

NAME = settings["name"]
WRITE = ["INCR", f"{NAME}:writes"]
CONFIG, SERVICE = "{locks}config", "{locks}api"
MANY = [f"{{{number}}}{NAME}" for number in range(settings["many"])]
TIMING = {"ttl": settings["ttlMs"] / 1000, "margin": settings["marginMs"] / 1000}
#: What the watches have last yielded.
seen = {"config": None, "instances": []}
#: The numbers of the crowd's waiters that are done.
granted = []


def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def say_view():
    say(
        "view", seen["config"].value.decode() if seen["config"] else "-", *sorted(each.id for each in seen["instances"])
    )


def say_kept(locks):
    say("kept", *(number for number, lock in enumerate(locks) if lock.held))


def say_tally(value):
    entries = [entry for what, entry in list(seen.items()) if what.startswith("setting:")]
    say("tally", sum(entry is not None and entry.value.decode() == value for entry in entries), len(granted))


def crowd_of(watches, rivals, loners):
    """The keys to watch, and the lock of each waiter."""
    keys = [f"setting:{number}" for number in range(int(watches))]
    return keys, ["gate"] * int(rivals) + [f"job:{number}" for number in range(int(loners))]


def look_up(host, *arguments, resolve=socket.getaddrinfo, **options):
    if host != settings["host"]:
        return resolve(host, *arguments, **options)
    if os.path.exists("name-service-hangs"):
        threading.Event().wait()
    return [found for address in settings["addresses"] for found in resolve(address, *arguments, **options)]


def connect(submodule):
    package = settings["client"].partition("-")[0]
    library = importlib.import_module(package + submodule)
    host = settings.get("host", "127.0.0.1")
    addresses = [(host, port) for port in settings["ports"]]
    options = {"password": settings.get("password")}
    if "ca" in settings:
        options |= {"ssl": True, "ssl_ca_certs": settings["ca"]}
    if settings["topology"] == "cluster":
        return getattr(library, f"{package.title()}Cluster")(host=host, port=addresses[0][1], **options)
    database = settings.get("database", 0)
    if settings["topology"] == "sentinel":
        login = options | {"password": settings.get("sentinelPassword")}
        return library.Sentinel(addresses, sentinel_kwargs=login).master_for("mymaster", db=database, **options)
    return getattr(library, package.title())(host=host, port=addresses[0][1], db=database, **options)


def blocking(stack):
    coordinator = Coordinator(connect(""), **TIMING)
    grants, many = [], []

    def hold():
        lock = coordinator.acquire(NAME)
        grants.append(lock)
        say("held", lock.token)
        if lock.wait_lost() and lock in grants:
            say("lost")

    def follow(what, states):
        for seen[what] in states:
            pass

    def take_turn(number, name):
        with coordinator.lock(name) as lock:
            lock.execute(["INCR", f"grants:{number}"])
        granted.append(number)

    def say_states():
        for state in coordinator.watch_connection():
            say(state.value)

    def start(work, *arguments):
        threading.Thread(target=work, args=arguments, daemon=True).start()

    say("ready")
    for command, *arguments in map(str.split, iter(sys.stdin.readline, "")):
        if command == "lock":
            start(hold)
        elif command == "release":
            grants.pop().release()
        elif command == "join":
            registration = stack.enter_context(coordinator.register(SERVICE, NAME, "address"))
            start(follow, "config", coordinator.watch_value(CONFIG))
            start(follow, "instances", coordinator.watch_instances(SERVICE))
            say("joined")
        elif command == "view":
            say_view()
        elif command == "publish":
            registration.update(*arguments)
            say("ready")
        elif command == "states":
            start(say_states)
        elif command == "crowd":
            keys, locks = crowd_of(*arguments)
            for key in keys:
                start(follow, key, coordinator.watch_value(key))
            for number, name in enumerate(locks):
                start(take_turn, number, name)
            say("ready")
        elif command == "tally":
            say_tally(*arguments)
        elif command == "many":
            many = [stack.enter_context(coordinator.lock(name)) for name in MANY]
            say("ready")
        elif command == "kept":
            say_kept(many)
        elif command == "exhaust":
            # A blocking program has no pool that the package could use.
            say("ready")
        else:
            outcome = "refused"
            with suppress(LockLost):
                outcome = f"written {grants[-1].execute(WRITE)[0]}"
            say(outcome)


async def with_asyncio():
    coordinator = carousel_coordination.asyncio.Coordinator(connect(".asyncio"), **TIMING)
    grants, many = [], []
    loop, reader = asyncio.get_running_loop(), ThreadPoolExecutor(1)

    async def hold():
        lock = await coordinator.acquire(NAME)
        grants.append(lock)
        say("held", lock.token)
        if await lock.wait_lost() and lock in grants:
            say("lost")

    async def follow(what, states):
        async for seen[what] in states:
            pass

    async def take_turn(number, name):
        async with coordinator.lock(name) as lock:
            await lock.execute(["INCR", f"grants:{number}"])
        granted.append(number)

    async def say_states():
        async for state in coordinator.watch_connection():
            say(state.value)

    say("ready")
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        while line := await loop.run_in_executor(reader, sys.stdin.readline):
            command, *arguments = line.split()
            if command == "lock":
                tasks.create_task(hold())
            elif command == "release":
                await grants.pop().release()
            elif command == "join":
                registration = await stack.enter_async_context(coordinator.register(SERVICE, NAME, "address"))
                tasks.create_task(follow("config", coordinator.watch_value(CONFIG)))
                tasks.create_task(follow("instances", coordinator.watch_instances(SERVICE)))
                say("joined")
            elif command == "view":
                say_view()
            elif command == "publish":
                await registration.update(*arguments)
                say("ready")
            elif command == "states":
                tasks.create_task(say_states())
            elif command == "crowd":
                keys, locks = crowd_of(*arguments)
                for key in keys:
                    tasks.create_task(follow(key, coordinator.watch_value(key)))
                for number, name in enumerate(locks):
                    tasks.create_task(take_turn(number, name))
                say("ready")
            elif command == "tally":
                say_tally(*arguments)
            elif command == "many":
                many = [await coordinator.acquire(name) for name in MANY]
                say("ready")
            elif command == "kept":
                say_kept(many)
            elif command == "exhaust":
                for _ in range(40):
                    loop.run_in_executor(None, threading.Event().wait)
                say("ready")
            else:
                outcome = "refused"
                with suppress(LockLost):
                    outcome = f"written {(await grants[-1].execute(WRITE))[0]}"
                say(outcome)


if "addresses" in settings:
    socket.getaddrinfo = look_up
if settings["client"].endswith("asyncio"):
    # Unlike `asyncio.run`, this shows an error without waiting for the thread that reads the input.
    asyncio.new_event_loop().run_until_complete(with_asyncio())
else:
    with ExitStack() as stack:
        blocking(stack)
