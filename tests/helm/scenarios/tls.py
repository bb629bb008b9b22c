"""A release with TLS, metrics and backups, from a wrong image to the loss of all volumes."""

import base64
import http.client
import json
import socket
import ssl

from api_server import apply, define_service_monitor, resource
from images import IMAGE
from kubernetes import Kubernetes
from release import CHART, OPTIONS, Release
from support import PATIENCE, certificate, eventually, run, step


def test(directory):
    kubernetes = Kubernetes(directory)
    define_service_monitor()
    ca, ca_key = certificate(directory, "ca", "-addext", "keyUsage=keyCertSign")
    issue_certificate(directory, ca, ca_key)
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    apply(resource("PersistentVolumeClaim", "backups", spec=claim))
    release = Release(kubernetes, "safe", ssl.create_default_context(cafile=ca))

    with step("install with TLS and a wrong image, and repair that"):
        release.install("--set", f"image={IMAGE}:missing,{OPTIONS}")
        eventually("the image is missed", lambda: all("ErrImageNeverPull" in str(pod.item) for pod in release.nodes()))
        release.begin_upgrade(f"image={IMAGE}:1")
        # A rolling update does not get past a pod that is not ready.
        run("kubectl", "delete", "pod", "safe-0", "safe-1", "safe-2", "--ignore-not-found", "--wait=false")
        release.settled(3)
        release.check_services()
        assert "--tls-auto-reload-interval 60" in release.node(0).container["args"]

    with step("the reconciler restarts with a renewed certificate"):
        reconciler = release.reconciler()
        assert reconciler.status["restartCount"] == 0
        issue_certificate(directory, ca, ca_key)
        eventually("the restart", lambda: reconciler.status["restartCount"])
        eventually(
            "the new process reports",
            lambda: "renewed certificates" in reconciler.log() and run("kubectl", "logs", reconciler.name).stdout,
        )

    with step("scrape as the ServiceMonitor says"):
        scrape(release)

    with step("back up"):
        run("kubectl", "create", "job", "backup-now", "--from=cronjob/safe-backup")
        kubernetes.await_job("backup-now")
        [manifest] = kubernetes.volume("backups").glob("backup-now-*/manifest.json")
        assert "backup of 2 keys" in run("cluster-admin", "restore", "--check", manifest.parent).stdout

    with step("no new cluster after the loss of all volumes"):
        release.lose_volumes(0, 1, 2)
        eventually("the reconciler reports the loss", lambda: "is lost" in reconciler.log())
        release.helm("upgrade", CHART, "--reuse-values")
        assert not [
            job for job in kubernetes.api.get("jobs", "apis/batch/v1")["items"] if "create" in job["metadata"]["name"]
        ]
        assert json.loads(release.admin("status", "--json"))["cluster_id"] is None

    with step("two reconcilers create one cluster"):
        assert [process.wait(PATIENCE) for process in [release.reconcile(3), release.reconcile(3)]] == [0, 0]
        release.settled(3)


def issue_certificate(directory, ca, ca_key):
    """Puts a new certificate into the Secret `tls`."""
    names = ",".join(f"DNS:{name}.shop.svc" for name in ("safe", "*.safe-nodes", "safe-proxy", "safe-sentinel"))
    extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName={names}"]
    crt, key = certificate(directory, "tls", "-CA", ca, "-CAkey", ca_key, *extensions)
    apply(resource("Secret", "tls", stringData={file.name: file.read_text() for file in (ca, crt, key)}))


def scrape(release):
    def secret(reference):
        return base64.b64decode(release.api.get(f"secrets/{reference['name']}")["data"][reference["key"]])

    monitor = release.api.get(f"servicemonitors/{release.name}", "apis/monitoring.coreos.com/v1")["spec"]
    [endpoint], services = monitor["endpoints"], release.api.get("services")["items"]
    [service] = (
        it for it in services if monitor["selector"]["matchLabels"].items() <= it["metadata"]["labels"].items()
    )
    [port] = (port["targetPort"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"])
    pod = release.node(0)
    login = b":".join(secret(endpoint["basicAuth"][part]) for part in ("username", "password"))
    assert endpoint["scheme"] == "https"
    context = ssl.create_default_context(cadata=secret(endpoint["tlsConfig"]["ca"]["secret"]).decode())
    connection = http.client.HTTPConnection(pod.address, pod.port(port))
    plain = socket.create_connection((pod.address, pod.port(port)), timeout=20)
    connection.sock = context.wrap_socket(plain, server_hostname=endpoint["tlsConfig"]["serverName"])
    connection.request("GET", endpoint["path"], headers={"Authorization": f"Basic {base64.b64encode(login).decode()}"})
    assert b"carousel_slots_down" in connection.getresponse().read()
