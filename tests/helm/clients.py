"""Applications that use a release through its Services."""

import itertools
import socket
import threading

from kubelet import thread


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


class Writer:
    """Writes a new key up to 50 times a second, and remembers the writes that were acknowledged."""

    def __init__(self, connect, faults):
        self.connect, self.acknowledged, self.failed = connect, [], 0
        self.stopping = threading.Event()
        self.thread = thread(self.write, faults)

    def write(self):
        connection = None
        for n in itertools.count():
            if self.stopping.wait(0.02):
                return
            try:
                connection = connection or self.connect()
                assert connection.call("SET", f"written:{n}", self.value(n)) == "OK"
                self.acknowledged.append(n)
            except (OSError, ReplyError):
                connection = None
                self.failed += 1

    def value(self, n):
        return f"{n:0200}"

    def stop(self):
        self.stopping.set()
        self.thread.join()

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
