"""packaging/kubernetes.yaml, which needs no Helm."""

import os

from api_server import apply, parse, resource
from clients import no_connection_fails
from images import IMAGE
from kubernetes import Kubernetes
from release import Release
from support import PACKAGING, eventually, run, step, succeeds


def test(directory):
    kubernetes = Kubernetes(directory)
    release = Release(kubernetes, "carousel")

    def await_health():
        eventually("the pods are ready", lambda: all(pod.is_ready for pod in release.nodes()))
        eventually("the cluster is healthy", lambda: succeeds(*release.node(0).command("cluster-admin", "status")))

    with step("apply the manifest"):
        secrets = {"password": "test", "carousel.conf": "requirepass test", "cluster-secret": os.urandom(32).hex()}
        apply(resource("Secret", "carousel", stringData=secrets))
        objects = parse((PACKAGING / "kubernetes.yaml").read_text())
        for it in objects:
            if template := it["spec"].get("template"):
                template["spec"]["containers"][0].update(image=f"{IMAGE}:1", imagePullPolicy="Never", resources={})
        apply(*objects)
        kubernetes.await_job("carousel-create")
        await_health()

    with step("a Service in front of the pods refuses no connection while one is replaced"):
        spec = {"selector": {"app.kubernetes.io/name": "carousel"}, "ports": [{"port": 6379}]}
        apply(resource("Service", "carousel-clients", spec=spec))
        old = release.node(2)
        with no_connection_fails(release.service("-clients")):
            run("kubectl", "delete", "pod", old.name, "--wait=false")
            release.pods.successor(old)
            await_health()
