"""What the tests of admin-port share: nodes that have one, Prometheus, and a headless browser."""

import base64
import contextlib
import json
import os
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import harness
from harness import HOST, eventually

PACKAGING = Path(__file__).parents[3] / "packaging/monitoring"

#: Never uses a proxy from the environment.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def install(*programs):
    """Installs big programs that only these tests need."""
    if not all(shutil.which(program) for program in programs):
        harness.run_tool([Path(__file__).parents[1] / "install", *programs], seconds=580)


def fetch(url, data=None, method=None):
    with OPENER.open(urllib.request.Request(url, data, method=method), timeout=60) as response:
        return response.read().decode()


def start_load(cluster, keys):
    """Fills the cluster, and sends it a few requests for the next five minutes."""
    node = cluster.nodes[0]
    harness.admin(node, "load", "--fill", "--keys", keys)
    argv = harness.admin_argv(node, "load", "--rate", 300, "--duration", "5m", "--keys", keys)
    harness.Process("load", 0, cluster.directory / "load", argv).spawn()


class Prometheus(harness.Process):
    """Scrapes the nodes every second, and evaluates the packaged alert rules."""

    def __init__(self, directory, nodes, password):
        port, home = harness.free_port(), directory / "prometheus"
        argv = ["prometheus", f"--config.file={home}/config.yml", f"--storage.tsdb.path={home}/data"]
        super().__init__("prometheus", port, home, [*argv, f"--web.listen-address={HOST}:{port}"])
        job = {
            "job_name": "carousel",
            "basic_auth": {"username": "default", "password": password},
            "static_configs": [{"targets": [node.admin_address for node in nodes]}],
        }
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(PACKAGING / "prometheus-alerts.yml")],
            "scrape_configs": [job],
        }
        (home / "config.yml").write_text(json.dumps(config))

    def answers(self):
        return fetch(f"http://{self.address}/-/ready")

    def query(self, expression):
        """The labels and the value of each series that is a number."""
        url = f"http://{self.address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        series = json.loads(fetch(url))["data"]["result"]
        return [(one["metric"], float(one["value"][1])) for one in series if one["value"][1] != "NaN"]


class Browser:
    """Headless Chromium, driven by WebDriver. It can reach nothing but this machine's loopback address."""

    def __init__(self, directory):
        port = harness.free_port()
        self.url = f"http://{HOST}:{port}"
        self.driver = harness.Process("chromedriver", port, directory / "browser", ["chromedriver", f"--port={port}"])

    def __enter__(self):
        self.driver.spawn()
        eventually("chromedriver answers", lambda: fetch(f"{self.url}/status"))
        arguments = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"]
        arguments += ["--disable-background-networking", "--disable-component-update", "--no-proxy-server"]
        arguments += [f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {HOST}", "--remote-debugging-pipe"]
        arguments += [f"--user-data-dir={self.driver.directory}", "--hide-scrollbars"]
        if os.geteuid() == 0:
            arguments.append("--no-sandbox")
        options = {
            "goog:chromeOptions": {"binary": shutil.which("chromium"), "args": arguments},
            "goog:loggingPrefs": {"browser": "WARNING"},
        }
        session = self.post("session", capabilities={"alwaysMatch": options})
        self.url += f"/session/{session['sessionId']}"
        return self

    def __exit__(self, *_):
        with contextlib.suppress(OSError, subprocess.SubprocessError):
            fetch(self.url, method="DELETE")
        self.driver.kill()

    def post(self, path, **body):
        try:
            return json.loads(fetch(f"{self.url}/{path}", json.dumps(body).encode()))["value"]
        except urllib.error.HTTPError as error:
            raise RuntimeError(error.read().decode()) from None

    def devtools(self, command, **parameters):
        return self.post("goog/cdp/execute", cmd=command, params=parameters)

    def open(self, url):
        self.post("url", url=url)

    def evaluate(self, expression, *arguments):
        return self.post("execute/sync", script=f"return {expression}", args=arguments)

    def texts(self, selector):
        return self.evaluate("[...document.querySelectorAll(arguments[0])].map(e => e.textContent)", selector)

    def await_text(self, selector, text):
        def is_shown():
            found = self.texts(selector)
            assert any(text in one for one in found), found
            return True

        eventually(f"{selector} shows {text!r}", is_shown)

    def problems(self):
        """The page's errors and warnings since the last call, including violations of its security policy."""
        return [entry["message"] for entry in self.post("se/log", type="browser")]

    def emulate(self, width, height, scheme):
        screen = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.devtools("Emulation.setDeviceMetricsOverride", **screen)
        self.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def screenshot(self, path):
        """Saves the whole page."""
        width, height = self.evaluate("[innerWidth, document.body.scrollHeight]")
        clip = {"x": 0, "y": 0, "width": width, "height": height, "scale": 1}
        picture = self.devtools("Page.captureScreenshot", captureBeyondViewport=True, clip=clip)
        path.write_bytes(base64.b64decode(picture["data"]))
