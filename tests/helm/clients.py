"""Applications that use a release through its Services."""

import contextlib
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

from support import eventually

ATTEMPTS_MAX = 100_000


class ReplyError(Exception):
    pass


class Connection:
    def __init__(self, host, port, password=None, tls=None):
        self.socket = socket.create_connection((host, int(port)), timeout=20)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.replies = self.socket.makefile("rb")
        if password:
            self.call("AUTH", password)

    def call(self, *words):
        self.socket.sendall((f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words)).encode())
        return self.read()

    def read(self):
        line = self.replies.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("closed")
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise ReplyError(rest)
        if kind == "*":
            return [self.read() for _ in range(int(rest))]
        if kind == "$":
            return None if rest == "-1" else self.replies.read(int(rest) + 2)[:-2].decode()
        return rest


@contextlib.contextmanager
def repeating(attempt):
    """Calls `attempt` up to 50 times a second, beside the block."""
    stopping = threading.Event()

    def repeat():
        for _ in range(ATTEMPTS_MAX):
            if stopping.wait(0.02):
                return
            attempt()
        raise TimeoutError("the load has ended before the test")

    with ThreadPoolExecutor() as pool:
        load = pool.submit(repeat)
        try:
            yield
        finally:
            stopping.set()
        load.result()


@contextlib.contextmanager
def no_connection_fails(*services):
    """Keeps opening connections to each (host, port), and asserts that a node answers on all of them."""
    answered, failures = [], []

    def dial():
        for service in services:
            try:
                # NOAUTH is an answer too.
                with contextlib.suppress(ReplyError):
                    Connection(*service).call("PING")
                answered.append(service)
            except OSError as error:
                failures.append(f"{service[0]}: {error}")

    with repeating(dial):
        yield
    assert answered and not failures, f"{len(failures)} connections failed, {len(answered)} did not: {set(failures)}"
    print(f"{len(answered)} new connections were answered, and none failed")


class Writer:
    """Writes new keys, and remembers the writes that were acknowledged."""

    def __init__(self, connect):
        self.connect = connect
        self.connection = None
        self.acknowledged = []
        self.failed = 0

    @contextlib.contextmanager
    def writing(self):
        """Writes before, during and after the block, and then reads all writes back."""
        with repeating(self.write):
            self.await_writes()
            yield
            self.await_writes()
        eventually("all writes can be read", self.verify)

    def await_writes(self):
        goal = len(self.acknowledged) + 50
        eventually("writes succeed", lambda: len(self.acknowledged) >= goal)

    def write(self):
        n = len(self.acknowledged) + self.failed
        try:
            self.connection = self.connection or self.connect()
            assert self.connection.call("SET", f"written:{n}", self.value(n)) == "OK"
            self.acknowledged.append(n)
        except (OSError, ReplyError):
            self.connection = None
            self.failed += 1

    def value(self, n):
        return f"{n:0200}"

    def verify(self):
        """Asserts that every acknowledged write is there. Returns False if the cluster did not answer."""
        written, values = list(self.acknowledged), []
        try:
            connection = self.connect()
            for at in range(0, len(written), 200):
                values += connection.call("MGET", *(f"written:{n}" for n in written[at : at + 200]))
        except (OSError, ReplyError):
            return False
        lost = [n for n, value in zip(written, values, strict=True) if value != self.value(n)]
        assert not lost, f"acknowledged writes are lost: {lost}"
        return True
