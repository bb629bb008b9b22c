"""Loads whose state shows whether a copy is of one moment, and programs that run beside a test."""

import json
import random
import signal
import subprocess
import threading
import time

import redis

import harness

ACCOUNTS = [f"account:{number}" for number in range(40)]
BALANCE = 1000


def proxy(node, **options):
    return redis.Redis(harness.HOST, node.proxy_port, protocol=2, socket_timeout=20, retry=None, **options)


def lone(directory, **options):
    return harness.carousel(directory, proxy=True, **options).start()


class Load:
    """Transfers between accounts, and one client that writes a number to `a` and then to `b`."""

    def __init__(self, nodes, opens=True):
        self.nodes, self.stopping = nodes, threading.Event()
        #: By number, when its write to `a` was sent and acknowledged.
        self.sent, self.acknowledged = {}, {}
        self.transfers = 0
        if opens:
            proxy(nodes[0]).mset(dict.fromkeys(ACCOUNTS, BALANCE) | {"a": 0, "b": 0})
        self.threads = [
            threading.Thread(target=self.repeat, args=[step], daemon=True)
            for step in (self.transfer, self.transfer, self.count)
        ]

    def transfer(self, client):
        payer, payee = random.sample(ACCOUNTS, 2)
        client.pipeline().decrby(payer, 7).incrby(payee, 7).rpush(f"{{{payee}}}log", payer).execute()
        self.transfers += 1

    def count(self, client):
        number = len(self.sent) + 1
        self.sent[number] = time.time()
        client.set("a", number)
        self.acknowledged[number] = time.time()
        client.set("b", number)

    def repeat(self, step):
        while not self.stopping.wait(0.05):
            try:
                with proxy(random.choice(self.nodes)) as client:
                    while not self.stopping.wait(harness.size(0.02, 0.002)):
                        step(client)
            except redis.RedisError:
                pass

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        self.await_writes()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def await_writes(self):
        transfers, numbers = self.transfers, len(self.acknowledged)
        harness.eventually("writes go on", lambda: self.transfers > transfers + 5 and len(self.acknowledged) > numbers)

    def check(self, node, has_before=0, lacks_after=float("inf")):
        """The node has a state that existed, with the writes acknowledged before and none sent after these times."""
        with proxy(node) as client:
            *balances, a, b = map(int, client.mget(*ACCOUNTS, "a", "b"))
            logs = [client.lrange(f"{{{account}}}log", 0, -1) for account in ACCOUNTS]
        assert sum(balances) == BALANCE * len(ACCOUNTS)
        payers = [payer.decode() for log in logs for payer in log]
        assert balances == [
            BALANCE + 7 * (len(log) - payers.count(name)) for name, log in zip(ACCOUNTS, logs, strict=True)
        ]
        assert a >= b
        assert a >= max((number for number, at in self.acknowledged.copy().items() if at < has_before), default=0)
        assert self.sent.get(a, 0) <= lacks_after


class Program:
    """A cluster-admin that runs until it is stopped. Its output is in a file."""

    def __init__(self, directory, node, *arguments, **options):
        self.path = directory / f"{arguments[0]}-{time.monotonic_ns()}.log"
        argv = harness.admin_argv(node, *arguments)
        with self.path.open("wb") as log:
            self.child = subprocess.Popen(
                argv, **({"stdout": log, "stderr": log, "preexec_fn": harness.die_with_parent} | options)
            )

    def output(self):
        return self.path.read_text()

    def says(self, text):
        harness.eventually(f"{text!r} in {self.path}", lambda: text in self.output() or self.child.poll() is not None)
        assert text in self.output()
        return self

    def stop(self):
        self.child.send_signal(signal.SIGTERM)
        assert self.child.wait(timeout=60) == 0, self.output()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.child.kill()
        self.child.wait()


def run(node, *arguments):
    """The exit code and the two outputs of a command."""
    done = harness.try_admin(node, *arguments, seconds=300)
    return done.returncode, done.stdout, done.stderr


def report(node, *arguments, code=0):
    status, out, err = run(node, *arguments, "--json")
    assert status == code, out + err
    return json.loads(out)


def refusal(node, *arguments):
    status, out, err = run(node, *arguments)
    assert status in (1, 2), out + err
    return err


def last_archived(node):
    """What `status` says of the archive. It fails until that has reported a moment."""
    status = report(node, "status")
    assert "last_archived" in status
    return status["last_archived"]
