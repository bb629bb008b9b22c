"""A relay between clients and a node, which can change requests and lose replies."""

import socket
import threading
from contextlib import suppress

import harness
from peer_relay import shut


class ClientRelay:
    """Expects each request to arrive in one piece, as small ones do."""

    def __init__(self, target_port, listen=None):
        host, self.port = listen or (harness.HOST, harness.free_port())
        self.target_port = target_port
        #: Returns what the node gets in place of a request.
        self.rewrite = lambda request: request
        #: Says whether the connection breaks when the node has answered this request.
        self.loses_reply = lambda request: False
        self.listener = socket.create_server((host, self.port))
        threading.Thread(target=self.accept, daemon=True).start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        shut(self.listener)
        self.listener.close()

    def accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, client):
        request = b""

        def pass_replies():
            with suppress(OSError):
                while (reply := node.recv(1 << 16)) and not self.loses_reply(request):
                    client.sendall(reply)
            shut(client)

        with suppress(OSError), client, socket.create_connection((harness.HOST, self.target_port)) as node:
            replies = threading.Thread(target=pass_replies, daemon=True)
            replies.start()
            with suppress(OSError):
                while request := client.recv(1 << 16):
                    node.sendall(self.rewrite(request))
            shut(node)
            replies.join()
