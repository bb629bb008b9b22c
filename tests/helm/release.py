"""One installation of the chart, as its operator sees it."""

import base64
import contextlib
import json
import subprocess

from api_server import parse
from clients import Connection, Writer
from images import IMAGE
from support import PACKAGING, PATIENCE, eventually, run, step

CHART = PACKAGING / "helm/carousel"
# Five nodes must fit on a small machine, and a busy machine must not look like a failure.
VALUES = (
    f"image={IMAGE}:1,imagePullPolicy=Never,resources.requests.cpu=10m,resources.requests.memory=64Mi,"
    "settings.failover-timeout=3000"
)
OPTIONS = (
    "tls.enabled=true,tls.existingSecret=tls,serviceMonitor.enabled=true,"
    "backup.enabled=true,backup.existingClaim=backups"
)


def render(name, chart, values, *options):
    return parse(run("helm", "template", name, chart, "--namespace=shop", "--set", values, *options).stdout)


class Release:
    def __init__(self, kubernetes, name="db", tls=None):
        self.kubernetes = kubernetes
        self.api = kubernetes.api
        self.pods = kubernetes.pods
        self.name = name
        self.tls = tls
        self.cluster_id = None
        self.writer = None

    def helm(self, command, *options, check=True):
        return run("helm", command, self.name, *options, f"--timeout={PATIENCE}s", check=check)

    def install(self, *options, chart=CHART):
        return self.helm("install", chart, "--set", VALUES, *options)

    def upgrade(self, values, check=True):
        return self.helm("upgrade", CHART, "--reuse-values", "--wait", "--set", values, check=check)

    def begin_upgrade(self, values):
        self.helm("upgrade", CHART, "--reuse-values", "--set", values)
        generation = self.stateful_set()["metadata"]["generation"]
        eventually("Kubernetes sees it", lambda: self.stateful_set()["status"].get("observedGeneration") == generation)

    def uninstall(self):
        self.helm("uninstall")
        eventually("the pods are gone", lambda: not self.pods.existing(self.name))

    def stateful_set(self):
        return self.api.get(f"statefulsets/{self.name}", "apis/apps/v1")

    def node(self, n):
        return self.pods.latest(f"{self.name}-{n}")

    def nodes(self, count=3):
        return [self.node(n) for n in range(count)]

    def running(self, component):
        return [pod for pod in self.pods.existing(f"{self.name}-{component}") if pod.is_running and not pod.stopped_at]

    def reconciler(self):
        [pod] = eventually("the reconciler runs", lambda: self.running("reconciler"))
        return pod

    def updater_says(self, text):
        eventually(
            f"the updater says: {text}", lambda: any(pod.log().endswith(f"{text}\n") for pod in self.running("updater"))
        )

    def await_updater(self):
        run("kubectl", "rollout", "status", f"deployment/{self.name}-updater")

    def address(self, n):
        return f"{self.name}-{n}.{self.name}-nodes.shop.svc:6379"

    def secret(self, key):
        return base64.b64decode(self.api.get(f"secrets/{self.name}")["data"][key]).decode()

    def admin(self, *words):
        return self.node(0).execute("cluster-admin", *words).stdout

    def reconcile(self, count):
        """Starts one more reconciler beside those of the chart."""
        argv = ["cluster-admin", "reconcile", *map(self.address, range(count))]
        return subprocess.Popen(self.node(0).command(*argv), stdout=subprocess.DEVNULL)

    def settled(self, count):
        """Waits until the first pods are the members, each with slots and ready. Returns the status."""

        def status():
            if not all(pod.is_ready for pod in self.nodes(count)):
                return None
            result = self.node(0).execute("cluster-admin", "status", "--json", check=False)
            if result.returncode != 0:
                return None
            status = json.loads(result.stdout)
            members = sorted((node["address"], node["primaries"] > 0) for node in status["nodes"])
            is_settled = members == [(self.address(n), True) for n in range(count)] and not status["rebalance"]
            return is_settled and status

        return eventually(f"{count} members have slots", status)

    def service(self, suffix):
        """Returns the host and port of a Service, as soon as kube-proxy forwards it."""
        [port] = self.api.get(f"services/{self.name}{suffix}")["spec"]["ports"]
        address = (f"{self.name}{suffix}.shop.svc", port["port"])

        def connect():
            with contextlib.suppress(OSError):
                return Connection(*address)

        eventually(f"{address} accepts connections", connect)
        return address

    def check_services(self, is_standalone=False):
        password = self.secret("password")
        client = Connection(*self.service(""), password, self.tls)
        if is_standalone:
            assert "redis_mode:standalone" in client.call("INFO", "server")
            assert client.call("MSET", "a", "0", "b", "0") == "OK"
        else:
            assert "cluster_state:ok" in client.call("CLUSTER", "INFO")
        sentinel = Connection(*self.service("-sentinel"), tls=self.tls)
        master = eventually("a master", lambda: sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"))
        assert Connection(*master, password, self.tls).call("MSET", "a", "1", "b", "2") == "OK"
        assert Connection(*self.service("-proxy"), password, self.tls).call("MGET", "a", "b") == ["1", "2"]

    def use(self, suffix):
        """Waits for the new cluster, and chooses the Service through which `change` writes."""
        self.cluster_id = self.settled(3)["cluster_id"]
        address = self.service(suffix)
        password = self.secret("password")
        self.writer = Writer(lambda: Connection(*address, password, self.tls))

    @contextlib.contextmanager
    def change(self, name, members=3):
        """A step under writes. Afterwards the same cluster must have these members and all acknowledged writes."""
        with step(name), self.writer.writing():
            before = len(self.writer.acknowledged)
            yield
            assert len(self.writer.acknowledged) > before, "no write succeeded meanwhile"
            assert self.settled(members)["cluster_id"] == self.cluster_id

    @contextlib.contextmanager
    def drained_first(self, *ordinals):
        """Asserts that these pods get stopped, and that their nodes know by then that they were removed."""
        pods = [self.node(n) for n in ordinals]
        was_removed = []
        for pod in pods:
            marker = self.kubernetes.volume(f"data-{pod.name}") / "removed"
            pod.on_stop = lambda marker=marker: was_removed.append(marker.exists())
        yield
        eventually("the pods are gone", lambda: all(pod.is_gone for pod in pods))
        assert was_removed == [True] * len(pods), was_removed

    def lose_volumes(self, *ordinals):
        """Deletes the claims and the pods, and kills the nodes before they can hand over. Returns the new pods."""
        old = [self.node(n) for n in ordinals]
        claims = [f"pvc/data-{pod.name}" for pod in old]
        run("kubectl", "delete", "--wait=false", *claims, *(f"pod/{pod.name}" for pod in old))
        for pod in old:
            pod.kill()
        return [self.pods.successor(pod) for pod in old]
