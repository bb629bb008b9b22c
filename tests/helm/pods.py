"""Watches the pods, and remembers when each became ready and was told to stop."""

import json
import threading
import time
from pathlib import Path

from containerd import ctr
from support import eventually, run


class Pod:
    def __init__(self, item):
        self.item = item
        self.name = item["metadata"]["name"]
        self.uid = item["metadata"]["uid"]
        [self.container] = item["spec"]["containers"]
        self.ready_at = None
        self.stopped_at = None
        self.is_gone = False
        self.on_stop = lambda: None

    def update(self, event):
        self.item = event["object"]
        if self.is_ready and not self.ready_at:
            self.ready_at = time.monotonic()
        if "deletionTimestamp" in self.item["metadata"] and not self.stopped_at:
            self.stopped_at = time.monotonic()
            self.on_stop()
        self.is_gone = event["type"] == "DELETED"

    @property
    def address(self):
        return self.item["status"]["podIP"]

    @property
    def is_ready(self):
        return any(it["type"] == "Ready" and it["status"] == "True" for it in self.item["status"].get("conditions", []))

    @property
    def status(self):
        """The status of the pod's container."""
        return self.item["status"].get("containerStatuses", [{"state": {}, "restartCount": 0}])[0]

    @property
    def is_running(self):
        return "running" in self.status["state"]

    def port(self, name):
        return next(port["containerPort"] for port in self.container["ports"] if port["name"] == name)

    def log(self):
        """The output of the container, across its restarts."""
        files = Path(f"/var/log/pods/shop_{self.name}_{self.uid}", self.container["name"]).glob("*.log")
        return "".join(file.read_text() for file in sorted(files))

    def command(self, *argv):
        return ["kubectl", "exec", self.name, "-c", self.container["name"], "--", *argv]

    def execute(self, *argv, check=True):
        return run(*self.command(*argv), check=check)

    def kill(self):
        ctr("tasks", "kill", "--signal=KILL", self.status["containerID"].removeprefix("containerd://"))


class Pods:
    def __init__(self, api):
        self.by_uid = {}
        events = api.open("/api/v1/namespaces/shop/pods?watch=true&timeoutSeconds=7200", timeout=None)
        self.watcher = threading.Thread(target=self.follow, args=[events], daemon=True)
        self.watcher.start()

    def follow(self, events):
        for event in map(json.loads, events):
            assert event["type"] != "ERROR", event
            pod = Pod(event["object"])
            self.by_uid.setdefault(pod.uid, pod).update(event)

    def history(self):
        assert self.watcher.is_alive(), "the watch of the pods has ended"
        return list(self.by_uid.values())

    def existing(self, prefix):
        return [pod for pod in self.history() if not pod.is_gone and pod.name.startswith(prefix)]

    def latest(self, name):
        return eventually(f"{name} exists", lambda: [pod for pod in self.history() if pod.name == name])[-1]

    def successor(self, pod):
        """Waits until another pod of the same name runs, and returns it."""
        eventually(f"{pod.name} is replaced", lambda: (new := self.latest(pod.name)) is not pod and new.is_running)
        return self.latest(pod.name)
