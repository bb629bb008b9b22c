"""Stands in for the scheduler, the kubelet and DNS: runs the pods of the API server as local processes.

A pod gets a new address in place of 0.0.0.0, and a directory in place of each mount. A volume lasts as long as its
claim. Names are in /etc/hosts, where a Service is the addresses of its pods. Resource limits and security contexts are
not applied.
"""

import base64
import http.client
import itertools
import os
import re
import ssl
import subprocess
import threading
import time
import traceback

from control_plane import ADDRESS, NETWORK, run

ANY_ADDRESS = "0.0.0.0 -::*"
# What packaging/entrypoint runs.
ENTRYPOINT = ["carousel-server", "--dir", "/data", "--bind", ANY_ADDRESS]
ZONES = ["zone-a", "zone-b", "zone-c"]
# A pod with this image stays pending.
MISSING_IMAGE = "missing"


def thread(work, faults):
    def guarded():
        try:
            work()
        except Exception:
            faults.append(traceback.format_exc())
            traceback.print_exc()

    started = threading.Thread(target=guarded, daemon=True)
    started.start()
    return started


def selects(selector, labels):
    return selector.items() <= labels.items()


class Kubelet:
    def __init__(self, api, directory):
        self.api, self.directory = api, directory
        self.pods, self.faults = {}, []
        self.numbers, self.uses_ipv6 = itertools.count(), False
        # Pods with these names fail their readiness probes.
        self.unready = set()
        self.hosts = os.open("/etc/hosts", os.O_WRONLY)
        thread(self.follow, self.faults)

    def new_address(self):
        n = next(self.numbers)
        if not self.uses_ipv6:
            return f"{NETWORK}.{1 + n // 250}.{1 + n % 250}"
        run("ip", "address", "add", f"fd77::{1 + n}/128", "dev", "lo", "nodad")
        return f"fd77::{1 + n}"

    def follow(self):
        while True:
            listed = {item["metadata"]["uid"]: item for item in self.api.get("pods")["items"]}
            new = [Pod(self, item) for uid, item in listed.items() if uid not in self.pods]
            self.pods = self.pods | {pod.uid: pod for pod in new}
            for uid, pod in self.pods.items():
                if uid not in listed or "deletionTimestamp" in listed[uid]["metadata"]:
                    pod.deleted.set()
            self.publish_names()
            for pod in new:
                thread(pod.live, self.faults)
            time.sleep(0.4)

    def publish_names(self):
        lines = ["127.0.0.1 localhost", f"{ADDRESS} kubernetes.default.svc"]
        for service in self.api.get("services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            for pod in self.running():
                if selects(spec["selector"], pod.labels) and (pod.is_ready or spec.get("publishNotReadyAddresses")):
                    lines.append(f"{pod.address} {name}.shop.svc")
                    if spec["clusterIP"] == "None" and pod.spec.get("subdomain") == name:
                        lines.append(f"{pod.address} {pod.spec['hostname']}.{name}.shop.svc")
        # One write of a fixed size, so that a reader never finds the file empty.
        os.pwrite(self.hosts, ("\n".join(lines) + "\n").ljust(4096, "\n").encode(), 0)

    def running(self, prefix=""):
        return [pod for pod in self.pods.values() if not pod.is_over and pod.name.startswith(prefix)]

    def pod(self, name):
        """The latest pod of that name."""
        return [pod for pod in self.pods.values() if pod.name == name][-1]

    def volume(self, claim):
        return self.directory / "volumes" / self.api.get(f"persistentvolumeclaims/{claim}")["metadata"]["uid"]


class Pod:
    def __init__(self, kubelet, item):
        self.kubelet, self.api, self.spec = kubelet, kubelet.api, item["spec"]
        self.name, self.uid, self.labels = (item["metadata"][field] for field in ("name", "uid", "labels"))
        [self.container] = self.spec["containers"]
        self.address = kubelet.new_address()
        self.log = kubelet.directory / f"{self.name}-{self.address}.log"
        self.deleted = threading.Event()
        self.process, self.mounts, self.variables = None, {}, {}
        self.is_ready = self.is_over = self.has_lost_machine = False
        self.restarts, self.ready_at, self.stopped_at = 0, None, None
        self.before_stop = lambda: None

    def live(self):
        if self.container["image"] == MISSING_IMAGE:
            self.deleted.wait()
        phase = "Failed" if self.deleted.is_set() or not self.bind() else self.run()
        self.is_over = True
        self.report(phase, is_ready=False)
        self.deleted.wait()
        self.api.call("DELETE", f"pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def bind(self):
        ordinal = int(self.labels.get("apps.kubernetes.io/pod-index", 0))
        labels = {"topology.kubernetes.io/zone": ZONES[ordinal % len(ZONES)]}
        binding = {"metadata": {"name": self.name, "uid": self.uid, "labels": labels}, "target": {"name": "machine"}}
        if bound := self.api.call("POST", f"pods/{self.name}/binding", binding) and self.api.get(f"pods/{self.name}"):
            self.labels = bound["metadata"]["labels"]
        return bound

    def run(self):
        self.mounts = {volume["name"]: self.mount(volume) for volume in self.spec.get("volumes", [])}
        for container in self.spec.get("initContainers", []):
            assert self.start(container).wait() == 0, f"{self.name}: {container['name']} failed"
        while True:
            self.process = self.start(self.container)
            code = self.supervise()
            if self.has_lost_machine:
                self.deleted.wait()
            policy = self.spec["restartPolicy"]
            if policy == "Never" or (policy == "OnFailure" and code == 0) or self.deleted.is_set():
                return "Succeeded" if code == 0 else "Failed"
            self.restarts += 1
            self.report("Running", is_ready=False)
            time.sleep(1)

    def supervise(self):
        """Probes the container until it ends or the pod is deleted. Returns its exit code."""
        has_started, probe_at, failures = False, 0, 0
        self.report("Running", is_ready=False)
        while self.process.poll() is None and not self.deleted.wait(0.1):
            if time.monotonic() < probe_at:
                continue
            has_started = has_started or self.probe("startupProbe")
            if (is_ready := has_started and self.probe("readinessProbe")) != self.is_ready:
                self.report("Running", is_ready)
            failures = 0 if not has_started or self.probe("livenessProbe") else failures + 1
            assert failures < 6, f"{self.name} fails its liveness probe"
            probe_at = time.monotonic() + (2 if is_ready else 1)
        self.before_stop()
        self.is_ready, self.stopped_at = False, time.monotonic()
        self.process.terminate()
        return self.process.wait(self.spec["terminationGracePeriodSeconds"])

    def lose_machine(self):
        """Kills the container. Nothing is restarted or reported until the pod is deleted."""
        self.has_lost_machine = True
        self.process.kill()
        self.process.wait()

    def probe(self, kind):
        if not (probe := self.container.get(kind)):
            return True
        if kind == "readinessProbe" and self.name in self.kubelet.unready:
            return False
        try:
            if "exec" in probe:
                return self.execute(*probe["exec"]["command"], timeout=probe["timeoutSeconds"]).returncode == 0
            request = probe["httpGet"]
            address = {"host": self.address, "port": self.port(request["port"]), "timeout": probe["timeoutSeconds"]}
            if request["scheme"] == "HTTPS":
                # The kubelet verifies no certificate either.
                connection = http.client.HTTPSConnection(**address, context=ssl._create_unverified_context())
            else:
                connection = http.client.HTTPConnection(**address)
            connection.request("GET", request["path"], headers={"Connection": "close"})
            return connection.getresponse().status == 200
        except (OSError, http.client.HTTPException, subprocess.TimeoutExpired):
            return False

    def port(self, name):
        return next(port["containerPort"] for port in self.container["ports"] if port["name"] == name)

    def report(self, phase, is_ready):
        self.is_ready = is_ready
        if is_ready:
            self.ready_at = self.ready_at or time.monotonic()
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.address, "conditions": [condition]}
        current = self.api.get(f"pods/{self.name}")
        if current and current["metadata"]["uid"] == self.uid:
            self.api.call("PATCH", f"pods/{self.name}/status", {"status": status})

    def secret(self, name):
        return {key: base64.b64decode(value) for key, value in self.api.get(f"secrets/{name}")["data"].items()}

    def project(self, volume: dict) -> dict[str, bytes]:
        files = {}
        for source in volume["projected"]["sources"]:
            if "configMap" in source:
                files |= self.api.get(f"configmaps/{source['configMap']['name']}")["data"]
            elif issued := self.api.call(
                "POST", f"serviceaccounts/{self.spec['serviceAccountName']}/token", {"spec": {}}
            ):
                files[source["serviceAccountToken"]["path"]] = issued["status"]["token"]
        return {name: text.encode() for name, text in files.items()}

    def mount(self, volume):
        if claim := volume.get("persistentVolumeClaim"):
            directory = self.kubelet.volume(claim["claimName"])
            # A new volume is not quite empty.
            (directory / "lost+found").mkdir(parents=True, exist_ok=True)
            return directory
        directory = self.kubelet.directory / "pods" / self.uid / volume["name"]
        directory.mkdir(parents=True)
        if "emptyDir" in volume:
            return directory
        files = self.project(volume) if "projected" in volume else self.secret(volume["secret"]["secretName"])
        for key, value in files.items():
            (directory / key).write_bytes(value)
        return directory

    def local(self, container, text, variables):
        text = re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)
        text = text.replace(ANY_ADDRESS, self.address).replace("0.0.0.0", self.address)
        mounts = {mount["mountPath"]: self.mounts[mount["name"]] for mount in container.get("volumeMounts", [])}
        # A path outside all mounts is an error.
        return re.sub(r"(?:^|(?<= ))(/etc)?/[^/ ]+", lambda match: str(mounts[match[0]]), text)

    def environment(self, container):
        variables = {"PATH": os.environ["PATH"], "KUBERNETES_SERVICE_PORT": "6443"}
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if reference := source.get("secretKeyRef"):
                if reference.get("optional") and not self.api.get(f"secrets/{reference['name']}"):
                    continue
                value = self.secret(reference["name"])[reference["key"]].decode()
            elif reference := source.get("fieldRef"):
                label = re.fullmatch(r"metadata\.labels\['(.*)'\]", reference["fieldPath"])
                value = self.labels.get(label[1], "") if label else {"metadata.name": self.name}[reference["fieldPath"]]
            else:
                value = self.local(container, variable["value"], variables)
            variables[variable["name"]] = value
        return variables

    def start(self, container):
        self.variables = self.environment(container)
        words = container.get("command", ENTRYPOINT) + container.get("args", [])
        argv = [self.local(container, word, self.variables) for word in words]
        with self.log.open("a") as log:
            return subprocess.Popen(argv, env=self.variables, stdout=log, stderr=log)

    def execute(self, *argv, timeout=300):
        """As `kubectl exec`."""
        return subprocess.run(argv, env=self.variables, capture_output=True, text=True, timeout=timeout)
