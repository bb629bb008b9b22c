"""A real etcd and kube-apiserver, with the namespace `shop`."""

import http.client
import json
import secrets
import ssl

from support import certificate, eventually, run, start, succeeds


def resource(kind, name, version="v1", metadata=None, **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, **(metadata or {})}, **fields}


def apply(*objects):
    run("kubectl", "apply", "-f", "-", input="".join(map(json.dumps, objects)))


def parse(manifest):
    lines = run("kubectl", "create", "--dry-run=client", '-o=jsonpath={@}{"\\n"}', "-f", "-", input=manifest).stdout
    return [json.loads(line) for line in lines.splitlines()]


def define_service_monitor():
    """Unlike the Prometheus Operator's definition, this one accepts any fields."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    name = "servicemonitors.monitoring.coreos.com"
    apply(resource("CustomResourceDefinition", name, "apiextensions.k8s.io/v1", spec=spec))
    eventually("ServiceMonitor exists", lambda: succeeds("kubectl", "get", "servicemonitors"))


class ApiServer:
    def __init__(self, directory, network):
        network.add_machine()
        self.token = secrets.token_hex(16)
        (directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        # Kubernetes promises pods a certificate for the Service's address, and not for `kubernetes.default.svc`.
        names = f"subjectAltName=IP:127.0.0.1,IP:{network.services[1]}"
        self.certificate, key = certificate(directory, "api", "-addext", names)
        self.tls = ssl.create_default_context(cafile=self.certificate)
        self.kubeconfig = directory / "kubeconfig"
        self.write_kubeconfig()

        start(directory, "etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync")
        start(
            directory,
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            # This etcd is too old to tell the cache that it is up to date, so watches would time out.
            "--watch-cache=false",
            f"--advertise-address={network.machine}",
            f"--tls-cert-file={self.certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={directory}/tokens",
            "--authorization-mode=RBAC",
            f"--service-account-key-file={self.certificate}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://test",
            f"--service-cluster-ip-range={network.services}",
            "--kubelet-preferred-address-types=InternalIP",
            f"--kubelet-client-certificate={self.certificate}",
            f"--kubelet-client-key={key}",
            # Copies the machine's zone label to its pods.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        eventually("the API server is ready", self.is_ready)
        security = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        apply(resource("Namespace", "shop", metadata={"labels": security}))

    def write_kubeconfig(self):
        cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": str(self.certificate)}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "shop"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(mode=0o600)
        self.kubeconfig.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))

    def is_ready(self):
        try:
            with self.open("/readyz") as response:
                return response.status == 200
        except OSError:
            return False

    def open(self, path, timeout=60):
        connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=self.tls, timeout=timeout)
        connection.request("GET", path, headers={"Authorization": f"Bearer {self.token}", "Connection": "close"})
        return connection.getresponse()

    def get(self, path, group="api/v1"):
        """Reads an object or a list in the namespace `shop`."""
        with self.open(f"/{group}/namespaces/shop/{path}") as response:
            assert response.status == 200, (path, response.read())
            return json.load(response)
