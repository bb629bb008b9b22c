"""Serves a test's own request handler on a port."""

import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import harness


class Listener(socketserver.ThreadingTCPServer):
    # A free port may still have connections of an earlier test in TIME_WAIT.
    allow_reuse_address = True


@contextmanager
def serving(handler: type[socketserver.BaseRequestHandler], port: int) -> Iterator[int]:
    """Yields the port. Leaving `with` stops the server."""
    with Listener((harness.HOST, port), handler) as listener:
        threading.Thread(target=listener.serve_forever, args=[0.02]).start()
        try:
            yield port
        finally:
            listener.shutdown()
