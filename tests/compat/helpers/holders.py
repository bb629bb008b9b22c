"""Drives one process per client library, each with a lock of its own. All the locks are in one slot.

A process prints `ready`, and then reads commands:

    lock      Waits in the background. Prints `held TOKEN`, and later `lost` if the library says so.
    write     Increments a counter in a fenced write. Prints `written COUNT` or `refused`.
    release   Releases the lock that it holds.
    join      Registers its name in `SERVICE`, and starts to watch that service and `CONFIG`. Prints `joined`.
    view      Prints what those watches have last seen: `view VALUE ID...`, with the ids sorted.
    many      Takes the `MANY` locks `{0}NAME`, `{1}NAME` and so on. Prints `ready`.
    kept      Prints `kept`, and the numbers of those locks that it still holds.
    exhaust   Blocks all threads of the runtime's pool for good. Prints `ready`.

The Rust client lacks the last three. Only the `SCRIPTS` have these:

    publish VALUE     Updates the registration of `join`. Prints `ready`.
    states            From now on, prints each state of the connection.
    crowd W R L       Watches W keys `setting:N`. Starts R waiters for the lock `gate`, and one for each of L locks
                      `job:N`. Waiter N increments `grants:N` under its lock. Prints `ready`.
    tally VALUE       Prints `tally`, how many of those watches have this value, and how many waiters are done.

For them, every host name has the setting `addresses`, if it is given. The look-up hangs while the file
`name-service-hangs` exists.

A client is named by its library, and perhaps `@oldest` or `@newest`.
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
from ports import Client

COMPAT = Path(__file__).parents[1]
#: `cargo test --workspace` builds the example. A release build has none, and uses that one too.
RUST_PROGRAM = shutil.which("holder", path=f"{harness.BIN_DIR}/examples:{harness.BIN_DIR.parent}/debug/examples")
SCRIPTS = ["redis-py", "redis-py-asyncio", "ioredis", "node-redis"]
PACKAGES = [*SCRIPTS, "java"]
JAVA_CLASSES = COMPAT.parents[1] / "client/java/target/compat"
#: These options shorten the start of a JVM.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
CLIENTS = [*PACKAGES, "rust"] if RUST_PROGRAM else PACKAGES
LIBRARIES = ["redis-py", "redis-py-asyncio", "valkey-py", "valkey-py-asyncio", "ioredis", "node-redis"]
#: Each library in the oldest version that the packages declare, and in the newest.
VERSIONS = [
    *(f"{name}@{age}" for name in LIBRARIES for age in ("oldest", "newest")),
    "redis-py-gevent@newest",
    "java",
]
TAG = "{locks}"
CONFIG, SERVICE, MANY = f"{TAG}config", f"{TAG}api", 120
SERIALS = itertools.count()


def python_environment(age):
    """For a Python program that uses the libraries of `requirements-AGE.txt`."""
    return os.environ | {"PYTHONPATH": str(COMPAT / ".venv" / age)}


class Holder:
    def __init__(self, directory, client, settings, name=None):
        own = f"{TAG}{client}-{next(SERIALS)}"
        self.client, self.name = client, name or own
        self.output, self.lines_read = directory / own, 0
        library, _, age = client.partition("@")
        settings = settings | {"client": library, "age": age, "name": self.name, "many": MANY}
        argument = json.dumps(settings)
        environment = None
        if client == "rust":
            argv = [RUST_PROGRAM, self.name, str(settings["ttlMs"]), str(settings["marginMs"])]
            environment = os.environ | {"CAROUSEL_NODE": f"{harness.HOST}:{settings['rustPort']}"}
        elif client == "java":
            settings["ports"] = ",".join(map(str, settings["ports"]))
            properties = [f"-D{name}={value}" for name, value in settings.items()]
            argv = [*JAVA, "-cp", JAVA_CLASSES, *properties, "carousel.coordination.ScenarioHolder"]
        elif "-py" in library:
            argv = [sys.executable, "-B", Path(__file__).with_name("holder.py"), argument]
            environment = python_environment(age) if age else None
        else:
            argv = ["node", COMPAT / "javascript/holder.mjs", argument]
        with self.output.open("w") as file:
            self.child = subprocess.Popen(
                argv,
                stdin=subprocess.PIPE,
                stdout=file,
                env=environment,
                cwd=directory,
                bufsize=0,
                preexec_fn=harness.die_with_parent,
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

    def await_view(self, value, instances):
        expected = " ".join(["view", value, *sorted(each.name for each in instances)])

        def all_see_it():
            self.send("view")
            self.expect(expected)
            return True

        harness.eventually(f"all have the {expected}", all_see_it)


@contextmanager
def started(directory, clients, name=None, **settings):
    """Holders that have no lock yet. With a name, all use the same lock."""
    with ExitStack() as stack:
        holders = Holders()
        for client in clients:
            holders.append(Holder(directory, client, settings, name))
            stack.callback(stack.enter_context(holders[-1].child).kill)
        holders.expect("ready")
        yield holders


@contextmanager
def holding(directory, clients, **settings):
    """Holders that have their locks, and have written once."""
    with started(directory, clients, **settings) as holders:
        holders.send("lock")
        for holder in holders:
            holder.token = holder.read_token()
        holders.send("write")
        holders.expect("written 1")
        yield holders


def empty(port):
    """Empties a lone node between two tests. A flush alone would leave their locks taken for the ttl."""
    with Client(port) as client:
        for key in client.call("KEYS", "*"):
            if client.call("TYPE", key) == "zset":
                sessions = {entry.split()[0] for entry in client.call("ZRANGE", key, 0, -1)}
                client.pipeline(*(["CO.CLOSE", key, session] for session in sessions))
        assert client.call("FLUSHALL", "ENDSESSIONS") == "OK"
