"""A real etcd, kube-apiserver and kube-controller-manager, and the clients that talk to them."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
import time

NETWORK = "10.77"
ADDRESS = f"{NETWORK}.0.1"
CONTROLLERS = "statefulset,deployment,replicaset,job,disruption,garbagecollector,root-ca-cert-publisher"
PATIENCE = 150


def run(*argv, check=True, **options):
    result = subprocess.run(argv, capture_output=True, text=True, timeout=2 * PATIENCE, **options)
    assert not check or result.returncode == 0, f"{argv} failed:\n{result.stdout}{result.stderr}"
    return result


def eventually(what, condition):
    """Returns the first true result."""
    deadline = time.monotonic() + PATIENCE
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.3)
    return result


def certificate(directory, name, *options):
    """Writes NAME.crt and NAME.key. The certificate is self-signed unless the options name a CA."""
    crt, key = directory / f"{name}.crt", directory / f"{name}.key"
    new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key]
    run("openssl", "req", "-x509", "-days", "2", "-subj", f"/CN={name}", "-out", crt, *new_key, *options)
    return crt, key


class ControlPlane:
    def __init__(self, directory):
        self.directory, self.token = directory, secrets.token_hex(16)
        crt, key = certificate(directory, "api", "-addext", f"subjectAltName=IP:{ADDRESS},DNS:kubernetes.default.svc")
        self.tls = ssl.create_default_context(cafile=crt)
        (directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        config = {
            "clusters": [
                {"name": "test", "cluster": {"server": f"https://{ADDRESS}:6443", "certificate-authority": str(crt)}}
            ],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "shop"}}],
            "current-context": "test",
        }
        kubeconfig = directory / "kubeconfig"
        kubeconfig.touch(mode=0o600)
        kubeconfig.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))
        os.environ.update(KUBECONFIG=str(kubeconfig), HOME=str(directory))

        self.start("etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync")
        self.start(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={ADDRESS}",
            f"--tls-cert-file={crt}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={directory}/tokens",
            "--authorization-mode=RBAC",
            f"--service-account-key-file={crt}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://test",
            "--service-cluster-ip-range=10.78.0.0/24",
            # These wait for controllers that do not run here.
            "--disable-admission-plugins=ServiceAccount,StorageObjectInUseProtection",
            # Lets a binding give the pod its zone label.
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        eventually("the API server is ready", self.is_ready)
        self.start(
            "kube-controller-manager",
            f"--kubeconfig={kubeconfig}",
            f"--controllers={CONTROLLERS}",
            f"--root-ca-file={crt}",
            "--leader-elect=false",
            "--secure-port=0",
        )

    def start(self, *argv):
        with (self.directory / f"{argv[0]}.log").open("w") as log:
            subprocess.Popen(argv, stdout=log, stderr=log)

    def is_ready(self):
        try:
            return self.exchange("GET", "/readyz")[0] == 200
        except OSError:
            return False

    def exchange(self, method, path, body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        connection = http.client.HTTPSConnection(ADDRESS, 6443, context=self.tls, timeout=60)
        try:
            headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def call(self, method, resource, body=None, group="api/v1"):
        """A request in the namespace `shop`. Returns None if the object is gone or has been replaced."""
        status, reply = self.exchange(method, f"/{group}/namespaces/shop/{resource}", body)
        if status in (404, 409):
            return None
        assert status < 300, (method, resource, reply)
        return json.loads(reply)

    def get(self, resource, group="api/v1"):
        return self.call("GET", resource, group=group)
