"""Checks the chart's values, and installs and upgrades it with Helm. Start this with `tests/helm/run`."""

import base64
import contextlib
import http.client
import itertools
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from clients import Connection, Writer
from control_plane import ADDRESS, PATIENCE, ControlPlane, certificate, eventually, run
from kubelet import MISSING_IMAGE, ZONES, Kubelet, selects

CHART = Path(__file__).parents[2] / "packaging/helm/carousel"
OPTIONS = (
    "tls.enabled=true,tls.existingSecret=tls,serviceMonitor.enabled=true,"
    "backup.enabled=true,backup.existingClaim=backups"
)
# A busy test machine must not look like a failure.
SETTINGS = "settings.failover-timeout=3000"

ACCEPTED = [
    "replicas=3",
    "standalone=true,settings.announce-shards=no",
    OPTIONS + ",tls.authClients=true,serviceMonitor.labels.release=prometheus",
    "replicas=1,copies=1,writeQuorum=1,existingSecret=own,persistence.storageClass=fast,persistence.size=1Ti",
    "replicas=12,copies=5,writeQuorum=3,shards=8,maxmemory=24gb,spread.zones=DoNotSchedule,priorityClassName=high,"
    "imagePullSecrets={registry},nodeSelector.disk=ssd,tolerations[0].operator=Exists,podAnnotations.team=shop,"
    "proxy.serviceType=LoadBalancer,proxy.annotations.internal=yes,settings.appendfsync=always,settings.timeout=300",
]
REFUSED = {
    "image=": "image is not set",
    "replicas=1": "A write needs 2 nodes",
    "replicas=2,copies=5,writeQuorum=3": "A write needs 3 nodes",
    "replicas=0": "/replicas",
    "replicas=three": "/replicas",
    "replica=5": "'replica' not allowed",
    "adminUser=default": "/adminUser",
    "standalone=maybe": "/standalone",
    "standalone=true,settings.announce-shards=yes": "cannot be combined",
    "standalone=true,settings.announce-shards=true": "cannot be combined",
    "copies=6": "/copies",
    "writeQuorum=4,replicas=5": "more than copies",
    "persistence.enabled=false": "'enabled' not allowed",
    "persistence.size=10": "/persistence/size",
    "settings.appendonly=no": "could lose their data",
    "settings.dir=/tmp": "could lose their data",
    "settings.peer-port=1": "the chart manages it",
    "tls.enabled=true": "needs tls.existingSecret",
    "backup.enabled=true": "needs backup.existingClaim",
    "backup.schedule=daily": "/backup/schedule",
}
REFUSED_UPGRADES = {
    "replicas=1": "A write needs 2 nodes",
    "replicas=1,writeQuorum=1": "writeQuorum cannot change",
    "fullnameOverride=other": "fullnameOverride cannot change",
    "persistence.storageClass=other": "drops their data",
    "settings.databases=1": "settings.databases cannot change",
    "tls.enabled=true,tls.existingSecret=tls": "tls.enabled cannot change",
}


@contextlib.contextmanager
def step(name):
    started = time.monotonic()
    yield
    print(f"ok: {name} ({time.monotonic() - started:.0f} s)")


def create(*objects):
    run("kubectl", "create", "-f", "-", input="".join(map(json.dumps, objects)))


def prepare():
    """Makes the namespace, and a definition of ServiceMonitor that accepts any fields."""
    security = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop", "labels": security}}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    monitors = {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
        },
    }
    create(namespace, monitors)
    eventually("ServiceMonitor exists", lambda: run("kubectl", "get", "servicemonitors", check=False).returncode == 0)


def assert_refused(result, reason):
    assert result.returncode != 0 and reason in result.stderr, (reason, result.stdout[-500:], result.stderr)


class Release:
    def __init__(self, kubelet, name, tls=None):
        self.kubelet, self.api, self.name, self.tls = kubelet, kubelet.api, name, tls

    def helm(self, command, *options, check=True):
        return run("helm", command, self.name, *options, f"--timeout={PATIENCE}s", check=check)

    def upgrade(self, values, check=True):
        return self.helm("upgrade", CHART, "--reuse-values", "--wait", "--set", values, check=check)

    def updater_says(self, text: str) -> None:
        def is_last_line() -> bool:
            updaters = self.kubelet.running(f"{self.name}-updater")
            return any(pod.process and pod.log.read_text().endswith(f"{text}\n") for pod in updaters)

        eventually(f"the updater says: {text}", is_last_line)

    def make_unready(self, n: int) -> None:
        """This pod and its successors fail their readiness probes."""
        name = self.node(n).name
        self.kubelet.unready.add(name)
        eventually(
            f"{name} is not ready", lambda: self.api.get(f"pods/{name}")["status"]["conditions"][0]["status"] == "False"
        )

    def is_observed(self):
        stateful_set = self.api.get(f"statefulsets/{self.name}", "apis/apps/v1")
        return stateful_set["status"].get("observedGeneration") == stateful_set["metadata"]["generation"]

    def node(self, n):
        return self.kubelet.pod(f"{self.name}-{n}")

    def address(self, n):
        return f"{self.name}-{n}.{self.name}-nodes.shop.svc:6379"

    def secret(self, key):
        return base64.b64decode(self.api.get(f"secrets/{self.name}")["data"][key]).decode()

    def admin(self, *words):
        result = self.node(0).execute("cluster-admin", *words)
        assert result.returncode == 0, (words, result.stdout, result.stderr)
        return result.stdout

    def reconcile(self, count):
        """Starts one more reconciler beside those of the chart."""
        argv = ["cluster-admin", "reconcile", *map(self.address, range(count))]
        return subprocess.Popen(argv, env=self.node(0).variables, stdout=subprocess.DEVNULL)

    def settled(self, count):
        """Waits until the first pods are the members, each with slots and ready. Returns the status."""

        def status():
            result = self.node(0).execute("cluster-admin", "status", "--json")
            if result.returncode != 0:
                return None
            status = json.loads(result.stdout)
            members = sorted((node["address"], node["primaries"] > 0) for node in status["nodes"])
            is_settled = members == [(self.address(n), True) for n in range(count)] and not status["rebalance"]
            return is_settled and all(self.node(n).is_ready for n in range(count)) and status

        return eventually(f"{count} members have slots", status)

    def service(self, suffix):
        """The host and port of a Service, which must lead to the same port of the pods."""
        [port] = self.api.get(f"services/{self.name}{suffix}")["spec"]["ports"]
        assert port["port"] == self.node(0).port(port["targetPort"])
        host = f"{self.name}{suffix}.shop.svc"
        eventually(f"{host} resolves", lambda: f" {host}\n" in Path("/etc/hosts").read_text())
        return host, port["port"]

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

    def lose_volumes(self, *ordinals):
        """Kills the pods and deletes their claims. Returns when the new pods run."""
        old = [self.node(n) for n in ordinals]
        for pod in old:
            pod.lose_machine()
            self.api.call("DELETE", f"persistentvolumeclaims/data-{pod.name}")
        for pod in old:
            self.api.call("DELETE", f"pods/{pod.name}")
        eventually("new pods run", lambda: all(self.node(n) not in old and self.node(n).process for n in ordinals))

    def uninstall(self):
        self.helm("uninstall")
        eventually("the pods are gone", lambda: not self.kubelet.running(self.name))


def values(kubelet):
    with step("helm lint and the API server accept good values"):
        run("helm", "lint", CHART)
        for accepted in ACCEPTED:
            options = ["--set", "image=carousel", "--set", accepted]
            run("helm", "lint", "--strict", CHART, *options)
            rendered = run("helm", "template", "a" * 40, CHART, "--namespace=shop", *options).stdout
            strict = ["--dry-run=server", "--validate=strict", "--warnings-as-errors"]
            run("kubectl", "create", *strict, "-f", "-", input=rendered)
    with step("bad values are refused"):
        for refused, reason in REFUSED.items():
            assert_refused(run("helm", "template", "db", CHART, "--set", f"image=x,{refused}", check=False), reason)
        assert_refused(run("helm", "template", "a" * 41, CHART, "--set", "image=x", check=False), "release name")
    with step("render as a dependency"):
        parent = kubelet.directory / "shop"
        run("helm", "create", parent)
        shutil.copytree(CHART, parent / "charts/carousel")
        with (parent / "Chart.yaml").open("a") as file:
            file.write("dependencies: [{name: carousel, version: '*', condition: carousel.enabled}]\n")
        own = "carousel.image=x,carousel.fullnameOverride=store,carousel.enabled="
        names = [(it["kind"], it["metadata"]["name"]) for it in render("shop", parent, own + "true", "--is-upgrade")]
        assert len(names) == len(set(names)) and {("Service", "shop"), ("Service", "store")} <= set(names), names
        assert any(name.startswith("store-create") for _, name in names), names
        assert "store" not in json.dumps(render("shop", parent, own + "false"))


def render(name, chart, values, *options):
    text = run("helm", "template", name, chart, "--namespace=shop", "--set", values, *options).stdout
    lines = run("kubectl", "create", "--dry-run=client", '-o=jsonpath={@}{"\\n"}', "-f", "-", input=text).stdout
    return [json.loads(line) for line in lines.splitlines()]


def lifecycle(kubelet):
    release = Release(kubelet, "db")
    with step("install"):
        release.helm("install", CHART, "--wait", "--set", f"image=carousel:1,{SETTINGS}")
        assert all(release.node(n).ready_at for n in range(3)), "Helm did not wait for the nodes"
        cluster_id, secrets = release.settled(3)["cluster_id"], kubelet.api.get("secrets/db")["data"]
        release.check_services()
        zones = [
            json.loads(release.node(n).execute("cluster-admin", "cli", "CAROUSEL", "PROBE").stdout) for n in range(3)
        ]
        assert [probe["zone"] for probe in zones] == ZONES, zones
    proxy, password = release.service("-proxy"), release.secret("password")
    writer = Writer(lambda: Connection(*proxy, password), kubelet.faults)

    @contextlib.contextmanager
    def change(name, members):
        with step(name):
            before = len(writer.acknowledged)
            yield
            assert len(writer.acknowledged) > before, "no write succeeded meanwhile"
            assert release.settled(members)["cluster_id"] == cluster_id
            eventually("all writes can be read", writer.verify)

    with change("upgrades that would drop data are refused", 3):
        for refused, reason in REFUSED_UPGRADES.items():
            assert_refused(release.upgrade(refused, check=False), reason)
        # The values do not know this quorum, so only the hook can refuse.
        release.admin("quorum", "--write-quorum", "3", "--wait")
        assert_refused(release.upgrade("replicas=2", check=False), "pre-upgrade hooks failed")
        assert any("a write needs 3 copies" in log.read_text() for log in kubelet.directory.glob("db-drain-*.log"))
        release.admin("quorum", "--write-quorum", "2", "--wait")
        eventually("there is data to move", lambda: len(writer.acknowledged) > 100)

    first = [release.node(n) for n in range(3)]
    with change("grow from 3 to 5", 5):
        release.upgrade("replicas=5")

    with change("shrink to 3", 3), drained_first(release, 3, 4):
        release.upgrade("replicas=3")
    assert [release.node(n) for n in range(3)] == first, "a change of replicas has restarted a node"

    with change("lose a volume", 3):
        lose_a_volume(release)

    with change("an upgrade stops no healthy pod while another is not ready", 3):
        repair_one_pod(release)
        update_by_hand(release)

    with change("rolling upgrade", 3):
        old = [release.node(n) for n in range(3)]
        release.upgrade("image=carousel:2,updateStrategy=RollingUpdate,adminUser=operator")
        new = [release.node(n) for n in range(3)]
        assert [pod.container["image"] for pod in new] == ["carousel:2"] * 3
        assert [pod.process.returncode for pod in old] == [0] * 3
        gaps = sorted((before.stopped_at, after.ready_at) for before, after in zip(old, new, strict=True))
        assert all(one[1] < other[0] for one, other in itertools.pairwise(gaps)), "two nodes were down at once"

    assert kubelet.api.get("secrets/db")["data"] | {"carousel.conf": ""} == secrets | {"carousel.conf": ""}
    assert release.admin("cli", "ACL", "WHOAMI") == "operator\n"
    secrets = kubelet.api.get("secrets/db")["data"]

    with change("grow to 4 on the volume of a removed node", 4):
        assert (kubelet.volume("data-db-3") / "removed").exists()
        release.upgrade("replicas=4")

    with change("roll back to 3", 3), drained_first(release, 3):
        release.helm("rollback", "--wait")

    with step("install again on the same volumes, with the same secrets"):
        writer.stop()
        release.uninstall()
        release.helm("install", CHART, "--wait", "--set", f"image=carousel:2,adminUser=operator,{SETTINGS}")
        assert release.settled(3)["cluster_id"] == cluster_id
        eventually("all writes can be read", writer.verify)
        release.admin("check", "--deep")
        assert kubelet.api.get("secrets/db")["data"] == secrets
        release.uninstall()
        assert not [pod.name for pod in kubelet.pods.values() if pod.restarts]
    print(f"{len(writer.acknowledged)} writes were acknowledged and none is lost; {writer.failed} attempts failed")


@contextlib.contextmanager
def drained_first(release, *ordinals):
    """Asserts that these pods get stopped, and that their nodes know by then that they were removed."""
    was_removed = {}
    for pod in map(release.node, ordinals):
        pod.before_stop = lambda pod=pod: was_removed.update({pod.name: (pod.mounts["data"] / "removed").exists()})
    yield
    eventually("the pods are stopped", lambda: all(release.node(n).is_over for n in ordinals))
    assert list(was_removed.values()) == [True] * len(ordinals), was_removed


def repair_one_pod(release: Release) -> None:
    """Leaves db-1 updated and not ready."""
    old = [release.node(n) for n in range(3)]
    release.make_unready(1)
    release.helm("upgrade", CHART, "--reuse-values", "--set", "proxy.annotations.team=shop")
    release.updater_says("db-1 is not ready")
    assert not any(pod.deleted.is_set() for pod in old)
    release.helm("upgrade", CHART, "--reuse-values", "--set", "maxmemory=1600mb")
    eventually("db-1 is replaced", lambda: release.node(1) is not old[1])
    assert "--maxmemory 1600mb" in release.node(1).container["args"]
    release.updater_says("db-1 is not ready")
    assert not old[0].deleted.is_set() and not old[2].deleted.is_set()


def update_by_hand(release: Release) -> None:
    old = [release.node(n) for n in range(3)]
    release.helm("upgrade", CHART, "--reuse-values", "--set", "maxmemory=1700mb,updateStrategy=OnDelete")
    eventually("the StatefulSet has the new setting", release.is_observed)
    eventually("the updater is gone", lambda: not release.kubelet.running("db-updater"))
    assert not old[1].deleted.is_set()
    release.api.call("DELETE", "pods/db-1")
    release.kubelet.unready.clear()
    eventually("a new pod is ready", lambda: release.node(1) is not old[1] and release.node(1).is_ready)
    assert "--maxmemory 1700mb" in release.node(1).container["args"]
    assert not old[0].deleted.is_set() and not old[2].deleted.is_set()


def fail_during_restart(release: Release) -> None:
    """The first pod fails while the last one restarts. Kubernetes' own update would go on to stop the middle one."""
    old, unready = [release.node(n) for n in range(3)], release.kubelet.unready
    # This fixes where the update starts, and holds it there.
    release.make_unready(2)
    run("kubectl", "rollout", "restart", f"statefulset/{release.name}")
    eventually("the last pod is replaced", lambda: release.node(2) is not old[2])
    release.make_unready(0)
    release.updater_says(f"{old[2].name} is not ready")
    unready.remove(old[2].name)
    eventually("the first pod is replaced", lambda: release.node(0) is not old[0])
    release.updater_says(f"{old[0].name} is not ready")
    assert not old[1].deleted.is_set()
    unready.clear()
    run("kubectl", "rollout", "status", f"deployment/{release.name}-updater")
    assert release.node(2).ready_at < old[0].stopped_at, "an update that may be bad has reached a second pod"
    assert release.node(0).ready_at < old[1].stopped_at < release.node(1).ready_at


def lose_a_volume(release):
    def disruptions_allowed():
        return release.api.get("poddisruptionbudgets/db", "apis/policy/v1")["status"]["disruptionsAllowed"]

    eventually("one pod may be evicted", lambda: disruptions_allowed() == 1)
    # The replacement lasts until this limit is lifted.
    release.admin("cli", "CAROUSEL", "BANDWIDTH", "1024")
    release.lose_volumes(1)
    pod = release.node(1)
    eventually("the new node has joined", lambda: pod.probe("readinessProbe"))
    eventually("no pod may be evicted", lambda: disruptions_allowed() == 0)
    assert not pod.probe("startupProbe") and not pod.is_ready
    [reconciler] = release.kubelet.running("db-reconciler")
    reconciler.lose_machine()
    release.api.call("DELETE", f"pods/{reconciler.name}")
    second = release.reconcile(3)
    release.admin("cli", "CAROUSEL", "BANDWIDTH", "0")
    assert second.wait(PATIENCE) == 0


def standalone(kubelet):
    release = Release(kubelet, "one")
    with step("install a standalone cluster"):
        options = ["--wait", "--wait-for-jobs", "--set", f"image=carousel,standalone=true,{SETTINGS}"]
        notes = release.helm("install", CHART, *options).stdout
        assert "one.shop.svc:6379 (as to one Redis" in notes and "cluster clients" not in notes, notes
        release.settled(3)
        release.check_services(is_standalone=True)

    with step("a change of mode restarts no node, and the reconciler only reports it"):
        nodes = [release.node(n) for n in range(3)]
        [reconciler] = kubelet.running("one-reconciler")
        logged = len(reconciler.log.read_text())
        release.admin("mode", "sharded")
        eventually("the note", lambda: "`cluster-admin mode standalone`" in reconciler.log.read_text()[logged:])
        release.upgrade("standalone=false")
        release.check_services()
        assert [release.node(n) for n in range(3)] == nodes
        release.uninstall()


def tls(kubelet):
    directory = kubelet.directory
    ca, ca_key = certificate(directory, "ca", "-addext", "keyUsage=keyCertSign")
    names = ",".join(f"DNS:{name}.shop.svc" for name in ("safe", "*.safe-nodes", "safe-proxy", "safe-sentinel"))
    extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName={names}"]
    crt, key = certificate(directory, "tls", "-CA", ca, "-CAkey", ca_key, *extensions)
    run("kubectl", "create", "secret", "generic", "tls", *(f"--from-file={file}" for file in (ca, crt, key)))
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    create({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": claim})
    release = Release(kubelet, "safe", ssl.create_default_context(cafile=ca))

    with step("install with TLS and a wrong image, and repair that"):
        release.helm("install", CHART, "--set", f"image={MISSING_IMAGE},{OPTIONS},{SETTINGS}")
        eventually("the pods are pending", lambda: len(kubelet.running("safe-")) == 6)
        release.helm("upgrade", CHART, "--reuse-values", "--set", "image=carousel")
        eventually("the StatefulSet has the new image", release.is_observed)
        # A rolling update does not get past a pod that is not ready.
        run("kubectl", "delete", "pod", "safe-0", "safe-1", "safe-2", "--ignore-not-found", "--wait=false")
        eventually("the first node runs", lambda: any(pod.process for pod in kubelet.running("safe-0")))
        release.settled(3)
        release.check_services()
        assert "--tls-auto-reload-interval 60" in release.node(0).container["args"]

    with step("the reconciler restarts with a renewed certificate"):
        [reconciler] = kubelet.running("safe-reconciler")
        assert reconciler.restarts == 0
        logged = len(reconciler.log.read_text())
        certificate(reconciler.mounts["tls"], "tls", "-CA", ca, "-CAkey", ca_key, *extensions)
        eventually(
            "the new process reports",
            lambda: reconciler.log.read_text()[logged:].partition("renewed certificates\n")[2] and reconciler.restarts,
        )

    with step("scrape as the ServiceMonitor says"):
        scrape(release)

    with step("back up"):
        run("kubectl", "create", "job", "backup-now", "--from=cronjob/safe-backup")
        eventually("the backup", lambda: kubelet.api.get("jobs/backup-now", "apis/batch/v1")["status"].get("succeeded"))
        [manifest] = kubelet.volume("backups").glob("backup-now-*/manifest.json")
        assert "backup of 2 keys" in run("cluster-admin", "restore", "--check", manifest.parent).stdout

    with step("no new cluster after the loss of all volumes"):
        release.lose_volumes(0, 1, 2)
        [reconciler] = kubelet.running("safe-reconciler")
        eventually("the reconciler reports the loss", lambda: "is lost" in reconciler.log.read_text())
        release.helm("upgrade", CHART, "--reuse-values")
        assert not [
            job for job in kubelet.api.get("jobs", "apis/batch/v1")["items"] if "create" in job["metadata"]["name"]
        ]
        assert json.loads(release.admin("status", "--json"))["cluster_id"] is None

    with step("two reconcilers create one cluster"):
        assert [process.wait(PATIENCE) for process in [release.reconcile(3), release.reconcile(3)]] == [0, 0]
        release.settled(3)
        release.uninstall()


def argo(kubelet):
    """Applies the output of `helm template` in the order that Argo CD documents."""
    release = Release(kubelet, "store")
    common = "image=carousel,fullnameOverride=store,adminUser=operator"
    # It arrives with the other objects, after the first run of the hook.
    [secret] = (it for it in render("app", CHART, common) if it["kind"] == "Secret")

    def finish(job):
        path = f"jobs/{job['metadata']['name']}"
        eventually(f"{path} succeeds", lambda: kubelet.api.get(path, "apis/batch/v1")["status"].get("succeeded"))

    def sync(values):
        objects = [secret, *render("app", CHART, f"{common},existingSecret=store,{SETTINGS},{values}")]
        [hook] = (it for it in objects if "argocd.argoproj.io/hook" in it["metadata"].get("annotations", {}))
        assert int(hook["metadata"]["annotations"]["argocd.argoproj.io/sync-wave"]) < 0
        create(hook)
        finish(hook)
        run("kubectl", "delete", "job", hook["metadata"]["name"])
        objects.remove(hook)
        run("kubectl", "apply", "-f", "-", input="".join(map(json.dumps, objects)))
        jobs = [it for it in objects if it["kind"] == "Job"]
        for job in jobs:
            finish(job)
        return jobs

    kubelet.uses_ipv6 = "::1" in run("ip", "address", "show", "lo").stdout
    with step(f"first sync, on {'IPv6' if kubelet.uses_ipv6 else 'IPv4, because this machine has no IPv6'}"):
        sync("replicas=3")
        cluster_id = release.settled(3)["cluster_id"]
        release.check_services()
        assert {"name": "tmp", "mountPath": "/tmp"} in release.node(0).container["volumeMounts"]
    with step("sync to 4 nodes, with the user default turned off"):
        release.admin("cli", "ACL", "SETUSER", "default", "off")
        sync("replicas=4")
        release.settled(4)
    with step("sync to 3 nodes"), drained_first(release, 3):
        assert not sync("replicas=3,createCluster=false")
        assert release.settled(3)["cluster_id"] == cluster_id
    with step("a restart stops no healthy pod after another has failed"):
        fail_during_restart(release)
    run("kubectl", "delete", "statefulset/store", "deployment/store-reconciler", "deployment/store-updater")
    eventually("the pods are gone", lambda: not kubelet.running("store"))
    kubelet.uses_ipv6 = False


def old_chart(kubelet: Kubelet) -> None:
    release = Release(kubelet, "old")

    def stateful_set() -> dict:
        return kubelet.api.get("statefulsets/old", "apis/apps/v1")

    def assert_runs(image: str, strategy: str) -> None:
        assert [release.node(n).container["image"] for n in range(3)] == [image] * 3
        assert stateful_set()["spec"]["updateStrategy"]["type"] == strategy
        assert release.settled(3)["cluster_id"] == cluster_id

    with step("upgrade from chart 0.1.0"):
        release.helm("install", os.environ["OLD_CHART"], "--wait", "--set", f"image=carousel:1,{SETTINGS}")
        cluster_id = release.settled(3)["cluster_id"]
        release.upgrade("image=carousel:2")
        assert_runs("carousel:2", "RollingUpdate")
        assert not kubelet.running("old-updater")
        release.upgrade("updateStrategy=RollingUpdate")
        assert_runs("carousel:2", "OnDelete")
    with step("return the updates to Kubernetes, and take them back"):
        release.upgrade("image=carousel:3,updateStrategy=Kubernetes")
        assert_runs("carousel:3", "RollingUpdate")
        eventually("the updater is gone", lambda: not kubelet.running("old-updater"))
        release.upgrade("updateStrategy=RollingUpdate")
        assert_runs("carousel:3", "OnDelete")
    with step("roll back to chart 0.1.0"):
        release.helm("rollback", "1", "--wait")
        assert_runs("carousel:1", "RollingUpdate")
    with step("upgrade from chart 0.1.0 while a pod is not ready"):
        old = [release.node(n) for n in range(3)]
        release.make_unready(1)
        eventually("the StatefulSet knows it", lambda: stateful_set()["status"].get("readyReplicas") == 2)
        assert_refused(release.upgrade("image=carousel:2", check=False), "could stop a healthy pod")
        by_hand = "image=carousel:2,updateStrategy=OnDelete"
        release.helm("upgrade", CHART, "--reuse-values", "--server-side=false", "--set", by_hand)
        old[1].before_stop = kubelet.unready.clear
        release.upgrade("updateStrategy=RollingUpdate")
        assert_runs("carousel:2", "OnDelete")
        assert release.node(1).ready_at < min(old[0].stopped_at, old[2].stopped_at)
        release.uninstall()


def scrape(release):
    monitor = release.api.get(f"servicemonitors/{release.name}", "apis/monitoring.coreos.com/v1")["spec"]
    [endpoint], services = monitor["endpoints"], release.api.get("services")["items"]
    [service] = (it for it in services if selects(monitor["selector"]["matchLabels"], it["metadata"]["labels"]))
    [port] = (port["targetPort"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"])
    pod, ca = release.node(0), endpoint["tlsConfig"]["ca"]["secret"]
    login = b":".join(
        pod.secret(it["name"])[it["key"]] for it in map(endpoint["basicAuth"].get, ("username", "password"))
    )
    assert endpoint["scheme"] == "https"
    context = ssl.create_default_context(cadata=pod.secret(ca["name"])[ca["key"]].decode())
    connection = http.client.HTTPConnection(pod.address, pod.port(port))
    plain = socket.create_connection((pod.address, pod.port(port)), timeout=20)
    connection.sock = context.wrap_socket(plain, server_hostname=endpoint["tlsConfig"]["serverName"])
    connection.request("GET", endpoint["path"], headers={"Authorization": f"Basic {base64.b64encode(login).decode()}"})
    assert b"carousel_slots_down" in connection.getresponse().read()


def main():
    parts = {part.__name__: part for part in (values, lifecycle, standalone, tls, argo)}
    if "OLD_CHART" in os.environ:
        parts["old_chart"] = old_chart
    chosen = sys.argv[1:] or list(parts)
    assert set(chosen) <= set(parts), f"choose from {list(parts)}"
    assert os.getpid() == 1, "run this through tests/helm/run, which makes the namespaces"
    for variable in [name for name in os.environ if name.startswith(("CAROUSEL_", "HELM_", "XDG_"))]:
        del os.environ[variable]
    os.environ["NO_PROXY"] = "*"
    directory = Path(tempfile.mkdtemp(prefix="carousel-helm-"))
    (directory / "hosts").write_text("127.0.0.1 localhost\n")
    run("mount", "--bind", directory / "hosts", "/etc/hosts")
    run("ip", "link", "set", "lo", "up")
    # On the loopback interface, this makes the whole network local.
    run("ip", "address", "add", f"{ADDRESS}/16", "dev", "lo")
    try:
        with step("start the control plane"):
            api = ControlPlane(directory)
            prepare()
        kubelet = Kubelet(api, directory)
        for name in chosen:
            parts[name](kubelet)
        assert not kubelet.faults, kubelet.faults
    except BaseException:
        for log in sorted(directory.glob("*.log"), key=lambda log: log.stat().st_mtime)[-10:]:
            print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-12:], sep="\n")
        print(f"all logs are in {directory}")
        raise
    shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
