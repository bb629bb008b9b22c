"""Drives one process per client library, each with a lock of its own. All the locks are in one slot.

A process prints `ready`, and then reads commands:

    lock      Waits in the background. Prints `held TOKEN`, and later `lost` if the library says so.
    write     Increments a counter in a fenced write. Prints `written COUNT` or `refused`.
    release   Releases the lock that it holds.
"""

import itertools
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import harness

HERE = Path(__file__).parent
#: `cargo test --workspace` builds the example. A release build has none, and uses that one too.
RUST_PROGRAM = shutil.which("holder", path=f"{harness.BIN_DIR}/examples:{harness.BIN_DIR.parent}/debug/examples")
PACKAGES = ["redis-py", "redis-py-asyncio", "ioredis", "node-redis"]
CLIENTS = [*PACKAGES, "rust"] if RUST_PROGRAM else PACKAGES
TAG = "{locks}"
SERIALS = itertools.count()


class Holder:
    def __init__(self, directory, client, settings):
        self.client, self.name = client, f"{TAG}{client}-{next(SERIALS)}"
        self.output, self.lines_read = directory / self.name, 0
        argument = json.dumps(settings | {"client": client, "name": self.name})
        environment = None
        if client == "rust":
            argv = [RUST_PROGRAM, self.name, str(settings["ttlMs"]), str(settings["marginMs"])]
            environment = os.environ | {"CAROUSEL_NODE": f"{harness.HOST}:{settings['rustPort']}"}
        elif client.startswith("redis-py"):
            argv = [sys.executable, "-B", HERE / "holder.py", argument]
        else:
            argv = ["node", HERE / "javascript/holder.mjs", argument]
        with self.output.open("w") as file:
            self.child = subprocess.Popen(
                argv, stdin=subprocess.PIPE, stdout=file, env=environment, bufsize=0, preexec_fn=harness.die_with_parent
            )

    def send(self, command):
        self.child.stdin.write(f"{command}\n".encode())

    def unread(self):
        return self.output.read_text().split("\n")[self.lines_read : -1]

    def read(self):
        harness.eventually(f"{self.client} answers", lambda: self.unread() or self.child.poll() is not None)
        assert self.unread(), f"{self.client} ended with {self.child.returncode}"
        line = self.unread()[0]
        self.lines_read += 1
        return line

    def read_token(self):
        line = self.read()
        assert line.startswith("held "), f"{self.client}: {line}"
        return int(line.split()[1])


class Holders(list):
    def send(self, command):
        for holder in self:
            holder.send(command)

    def expect(self, line):
        lines = {holder.client: holder.read() for holder in self}
        assert lines == dict.fromkeys(lines, line), lines


@contextmanager
def holding(directory, clients, **settings):
    """Holders that have their locks, and have written once."""
    with ExitStack() as stack:
        holders = Holders()
        for client in clients:
            holders.append(Holder(directory, client, settings))
            stack.callback(stack.enter_context(holders[-1].child).kill)
        holders.expect("ready")
        holders.send("lock")
        for holder in holders:
            holder.token = holder.read_token()
        holders.send("write")
        holders.expect("written 1")
        yield holders
