"""A real S3 server on loopback, a proxy that disturbs its requests, and keys of age."""

import http.client
import os
import random
import subprocess
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import harness

MINIO = os.environ.get("COMPAT_MINIO") or harness.REFERENCES / "minio-server/bin/minio"
AGE = Path(os.environ.get("COMPAT_AGE") or harness.REFERENCES / "age/bin/age")
KEY_ID, SECRET = "dummy-key-id", "dummy-secret-key"


def variables(port):
    return {
        "AWS_ENDPOINT_URL": f"http://{harness.HOST}:{port}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_ACCESS_KEY_ID": KEY_ID,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_REGION": "us-east-1",
    }


def connection_to(port):
    return http.client.HTTPConnection(harness.HOST, port, timeout=60)


class Server(harness.Process):
    """It has the bucket `bucket`."""

    def __init__(self, directory):
        port = harness.free_port()
        home = directory / "minio"
        (home / "bucket").mkdir(parents=True)
        settings = [
            f"MINIO_ROOT_USER={KEY_ID}",
            f"MINIO_ROOT_PASSWORD={SECRET}",
            "MINIO_BROWSER=off",
            "MINIO_UPDATE=off",
        ]
        argv = [
            MINIO,
            "server",
            "--quiet",
            "--certs-dir",
            directory / "certs",
            "--address",
            f"{harness.HOST}:{port}",
            home,
        ]
        super().__init__("minio", port, home, ["env", *settings, *argv])

    def answers(self):
        self.check_running()
        connection = connection_to(self.port)
        connection.request("GET", "/minio/health/cluster")
        return connection.getresponse().status == 200


class Disturbing(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def forward(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fault = (
            "503" if self.server.is_down else self.server.dice.choice(["503", "request", "reply", "delay", *[""] * 6])
        )
        self.server.faults.add(fault)
        self.close_connection = True
        if fault == "503":
            return self.send_error(503)
        if fault == "request":
            return None
        time.sleep(0.3 if fault == "delay" else 0)
        connection = connection_to(self.server.far_port)
        connection.request(self.command, self.path, body, dict(self.headers))
        reply = connection.getresponse()
        content = reply.read()
        headers = {name: value for name, value in reply.getheaders() if name != "Transfer-Encoding"}
        headers = {"Content-Length": len(content)} | headers | {"Connection": "close"}
        head = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        whole = f"HTTP/1.1 {reply.status} {reply.reason}\r\n{head}\r\n".encode() + content
        self.wfile.write(whole[: len(whole) // 2] if fault == "reply" else whole)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

    def log_message(self, *_):
        pass


@contextmanager
def disturbing_proxy(far_port):
    """It drops requests, cuts replies short, delays, and answers 503. While `is_down` is set, it does only the last."""
    with ThreadingHTTPServer((harness.HOST, harness.free_port()), Disturbing) as proxy:
        proxy.far_port, proxy.dice, proxy.faults, proxy.is_down = far_port, random.Random(harness.SEED), set(), False
        proxy.handle_error = lambda *_: None
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()


def new_key(path):
    """Writes a secret key. Returns its public key."""
    keygen = AGE.with_name("age-keygen")
    subprocess.run([keygen, "-o", path], check=True, capture_output=True)
    return subprocess.run([keygen, "-y", path], check=True, capture_output=True, text=True).stdout.strip()
