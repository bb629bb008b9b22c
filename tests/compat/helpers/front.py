"""Stands in front of a server, and answers some requests itself."""

import socketserver
from contextlib import contextmanager, suppress

import harness
from mock_server import serving


def encode_reply(value):
    """A text becomes a simple string, and bytes become a bulk string."""
    if isinstance(value, list):
        return b"*%d\r\n" % len(value) + b"".join(map(encode_reply, value))
    if isinstance(value, bytes):
        return b"$%d\r\n%s\r\n" % (len(value), value)
    return f"{':' if isinstance(value, int) else '+'}{value}\r\n".encode()


@contextmanager
def front(server, answers):
    """Yields its address. `answers` has the replies to the requests that the server does not get."""

    class Handler(socketserver.StreamRequestHandler):
        disable_nagle_algorithm = True

        def handle(self):
            with harness.Raw(server.port) as behind, suppress(ConnectionError):
                while head := self.rfile.readline():
                    words = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2] for _ in range(int(head[1:]))]
                    request = b" ".join(words).decode("latin-1")
                    self.wfile.write(encode_reply(answers[request]) if request in answers else behind.call(*words))

    with serving(Handler, harness.free_port()) as port:
        yield f"{harness.HOST}:{port}"
