"""Runs the command lines and probes of compose.yaml and kubernetes.yaml without a container engine.

`tests/install/run containers` starts this in private network, mount and process namespaces. Each node gets an address
in place of 0.0.0.0, a directory in place of its file system, and its names in /etc/hosts.
"""

import http.client
import json
import os
import re
import subprocess
import tempfile
import time
from pathlib import Path

import yaml

PACKAGING = Path(__file__).parents[2] / "packaging"
# What packaging/entrypoint runs.
ENTRYPOINT = ["carousel-server", "--dir", "/data", "--bind", "0.0.0.0 -::*"]
PASSWORD, SECRET = "a-password", "a-cluster-secret"
NODES = 3


def run(*argv):
    return subprocess.run(argv, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout


def eventually(what, condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)


def succeeds(*argv):
    return subprocess.run(argv, capture_output=True, timeout=30).returncode == 0


class Compose:
    def __init__(self, *variables):
        os.environ["CAROUSEL_CLUSTER_SECRET"] = SECRET
        config = ["docker-compose", "-f", PACKAGING / "compose.yaml", "config", "--format", "json"]
        self.model = json.loads(run("env", *variables, *config))
        service = self.model["services"]["reconcile"]
        environment = [f"{name}={value}" for name, value in service["environment"].items()]
        self.reconcile = ["env", *environment, *service["entrypoint"]]

    def names(self, n):
        return [f"carousel-{n}"]

    def service(self, n):
        return self.model["services"][f"carousel-{n}"]

    def arguments(self, n):
        return self.service(n)["command"]

    def files(self, n):
        [config], [secret] = self.service(n)["configs"], self.service(n)["secrets"]
        return {config["target"]: self.model["configs"][config["source"]]["content"], secret["target"]: SECRET}

    def is_ready(self, n, address):
        return succeeds(*(word.replace("127.0.0.1", address) for word in self.service(n)["healthcheck"]["test"][1:]))


class Kubernetes:
    def __init__(self):
        objects = {item["kind"]: item for item in yaml.safe_load_all((PACKAGING / "kubernetes.yaml").read_text())}
        self.service = objects["Service"]["metadata"]["name"]
        self.name, spec = objects["StatefulSet"]["metadata"]["name"], objects["StatefulSet"]["spec"]
        assert (spec["serviceName"], spec["replicas"]) == (self.service, NODES)
        [self.container] = spec["template"]["spec"]["containers"]
        [job] = objects["Job"]["spec"]["template"]["spec"]["containers"]
        self.reconcile = self.expand(job, job["command"], "job")

    def expand(self, container, words, pod):
        fields = {"metadata.name": pod, "metadata.namespace": "shop"}
        for variable in container["env"]:
            if field := variable["valueFrom"].get("fieldRef"):
                words = [word.replace(f"$({variable['name']})", fields[field["fieldPath"]]) for word in words]
        return words

    def names(self, n):
        return [f"{self.name}-{n}.{self.service}.shop.svc", f"{self.service}.shop.svc"]

    def arguments(self, n):
        return self.expand(self.container, self.container["args"], f"{self.name}-{n}")

    def files(self, n):
        [at] = (mount["mountPath"] for mount in self.container["volumeMounts"] if mount["name"] == "secret")
        return {f"{at}/carousel.conf": f"requirepass {PASSWORD}", f"{at}/cluster-secret": SECRET}

    def is_ready(self, n, address):
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        for probe in (self.container[kind]["httpGet"] for kind in ("livenessProbe", "readinessProbe")):
            connection = http.client.HTTPConnection(address, ports[probe["port"]], timeout=5)
            try:
                connection.request("GET", probe["path"])
                if connection.getresponse().status != 200:
                    return False
            except OSError:
                return False
            finally:
                connection.close()
        return True


def is_standalone(admin):
    return json.loads(run(*admin, "cli", "CAROUSEL", "STATUS"))["is_standalone"]


def has_members(admin, count):
    reply = subprocess.run([*admin, "cli", "SCARD", "networks"], capture_output=True, text=True, timeout=30)
    return reply.stdout == f"{count}\n"


def start(deployment, n, address, root):
    def local(text):
        return (
            re.sub(r"(^| )(/data|/etc/|/run/)", rf"\1{root}\2", text).replace(" -::*", "").replace("0.0.0.0", address)
        )

    # A new volume is not quite empty.
    (root / "data/lost+found").mkdir(parents=True, exist_ok=True)
    for name, text in deployment.files(n).items():
        Path(local(name)).parent.mkdir(parents=True, exist_ok=True)
        Path(local(name)).write_text(local(text))
    return subprocess.Popen([local(word) for word in ENTRYPOINT + deployment.arguments(n)])


def check(deployment, directory, hosts, networks, standalone=False):
    """Creates the cluster, and restarts all of it at new addresses."""
    admin = ["cluster-admin", "--node", f"{deployment.names(0)[0]}:6379"]
    for generation, network in enumerate(networks):
        addresses = [f"{network}.{n + 1}" for n in range(NODES)]
        hosts.write_text("".join(f"{at} {name}\n" for n, at in enumerate(addresses) for name in deployment.names(n)))
        for address in addresses:
            run("ip", "address", "add", f"{address}/32", "dev", "lo")
        nodes = [start(deployment, n, address, directory / str(n)) for n, address in enumerate(addresses)]
        reconciler = subprocess.Popen(deployment.reconcile)
        for n, address in enumerate(addresses):
            eventually(f"node {n} is ready", lambda n=n, address=address: deployment.is_ready(n, address))
        eventually("the cluster is healthy", lambda: succeeds(*admin, "status"))
        members = {node["address"] for node in json.loads(run(*admin, "cli", "CAROUSEL", "STATUS"))["nodes"]}
        assert members == {f"{deployment.names(n)[0]}:6379" for n in range(NODES)}, members
        eventually("the cluster has its mode", lambda: is_standalone(admin) == standalone)
        # Slots are still being handed back after a restart, so a request may have to be repeated.
        eventually("a write succeeds", lambda network=network: succeeds(*admin, "cli", "SADD", "networks", network))
        eventually("all writes are there", lambda count=generation + 1: has_members(admin, count))
        if "--watch" in deployment.reconcile:
            reconciler.terminate()
        assert reconciler.wait(timeout=60) == 0
        for node in nodes:
            node.terminate()
        assert [node.wait(timeout=60) for node in nodes] == [0] * NODES
        assert not deployment.is_ready(0, addresses[0])


def main():
    os.environ["CAROUSEL_PASSWORD"] = PASSWORD
    os.environ.pop("CAROUSEL_STANDALONE", None)
    assert os.getpid() == 1, "run this through tests/install/run, which makes the namespaces"
    run("ip", "link", "set", "lo", "up")
    with tempfile.TemporaryDirectory() as temporary:
        directory = Path(temporary)
        hosts = directory / "hosts"
        hosts.touch()
        run("mount", "--bind", hosts, "/etc/hosts")
        check(Compose(), directory / "compose", hosts, ["10.77.1", "10.77.2"])
        check(Kubernetes(), directory / "kubernetes", hosts, ["10.77.3", "10.77.4"])
        standalone = Compose("CAROUSEL_STANDALONE=yes")
        check(standalone, directory / "standalone", hosts, ["10.77.5", "10.77.6"], standalone=True)


if __name__ == "__main__":
    main()
