"""The blocking coordinator of client/python releases a lock whatever ends its block, and works under gevent."""

import subprocess
import sys

import pytest

import harness
from holders import empty, python_environment
from ports import ask

HEAD = """
import gc, sys, threading, time
from carousel_coordination import CoordinationError, Coordinator
from redis import Redis
client = Redis(sys.argv[1], sys.argv[2])
coordinator = Coordinator(client, ttl=600)

def await_no_keys():
    while client.dbsize():
        time.sleep(0.05)
"""


@pytest.fixture
def run(lone):
    empty(lone.port)

    def run(body, before="", env=None):
        argv = [sys.executable, "-B", "-c", before + HEAD + body, harness.HOST, str(lone.port)]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=120, env=env)
        assert (done.returncode, done.stderr) == (0, "")

    return run


@pytest.mark.parametrize("block", ["lock(name)", "lock(name, reentrant=True)", "register('api', name, 1)"])
def test_an_exception_at_any_instruction_leaves_nothing_behind(run, block):
    run(f"""
class Interrupt(BaseException):
    pass

def trace(frame, event, _):
    global countdown
    # Python drops any exception in the callback of a weak reference, such as that of asyncio's set of tasks.
    if frame.f_code.co_filename.endswith("_weakrefset.py"):
        return None
    frame.f_trace_opcodes = True
    countdown -= event == "opcode"
    if countdown == 0:
        raise Interrupt
    return trace

def job(name):
    with coordinator.{block}:
        pass

# An error reporter keeps exceptions, and with them all frames. No collection may be needed.
gc.disable()
kept = []
while True:
    countdown = len(kept) + 1
    try:
        sys.settrace(trace)
        job(f"{{{{job}}}}{{len(kept)}}")
        sys.settrace(None)
        break
    except Interrupt as error:
        kept.append(error)
assert len(kept) > 100
await_no_keys()
""")


def test_a_finalizer_in_the_packages_own_thread_ends_its_block(run):
    run("""
from carousel_coordination._background import background

class Export:
    def __init__(self):
        self.rows = self.read()

    def read(self):
        with coordinator.lock("export") as lock:
            try:
                yield
            finally:
                try:
                    lock.execute(["SET", "done", 1])
                except CoordinationError as error:
                    refusals.append(str(error))

refusals = []
gc.disable()
next(Export().rows)
background().post(gc.collect)
await_no_keys()
assert "finalizer" in refusals[0]
assert coordinator.once(["INCR", "n"]) == [1]
""")


def test_a_collected_generator_keeps_its_lock_until_its_block_has_ended(run):
    run("""
class Export:
    def read(self):
        with coordinator.lock("export") as lock:
            try:
                yield
            finally:
                time.sleep(1)
                lock.execute(["SET", "done", 1])

export = Export()
export.rows = export.read()
next(export.rows)
del export
gc.collect()
assert client.keys() == [b"done"]
""")


def test_the_exit_releases_all_locks_but_those_of_running_threads(run, lone):
    run("""
def read():
    with Coordinator(client, ttl=600) as own, own.lock("generator"), own.register("api", "a", 1):
        yield

def work():
    with coordinator.lock("daemon"):
        started.set()
        time.sleep(600)

rows = read()
next(rows)
coordinator.acquire("acquired")
started = threading.Event()
threading.Thread(target=work, daemon=True).start()
started.wait()
""")
    assert ask(lone.port, "KEYS", "*") == ["daemon"]


def test_greenlets_exclude_each_other_and_see_no_event_loop(run):
    body = """
import asyncio, gevent

def book():
    with coordinator.lock("concert", reentrant=True):
        assert asyncio.events._get_running_loop() is None
        seats = int(client.get("seats") or 0)
        gevent.sleep(0.01)
        client.set("seats", seats + 1)

gevent.joinall([gevent.spawn(book) for _ in range(20)], raise_error=True)
assert client.getdel("seats") == b"20"
with coordinator.lock("a"):
    with gevent.Timeout(0.3, False), coordinator.lock("a"):
        raise AssertionError
await_no_keys()

# The heartbeats go on while a greenlet computes.
with Coordinator(client, ttl=4) as brief, brief.lock("b"):
    end = time.monotonic() + 4
    while time.monotonic() < end:
        gevent.monkey.get_original("time", "sleep")(0.1)
"""
    run(body, before="from gevent import monkey; monkey.patch_all()", env=python_environment("newest"))
