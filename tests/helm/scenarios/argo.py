"""Applies the output of `helm template` in the order that Argo CD documents. Pods and Services have only IPv6."""

from pathlib import Path

from api_server import apply
from images import IMAGE
from kubernetes import Kubernetes
from network import IPV4, IPV6
from release import CHART, VALUES, Release, render
from support import run, step


def test(directory):
    kubernetes = Kubernetes(directory, IPV6 if Path("/proc/net/if_inet6").exists() else IPV4)
    release = Release(kubernetes, "store")
    common = f"{VALUES},fullnameOverride=store,adminUser=operator"
    # It arrives with the other objects, after the first run of the hook.
    [secret] = (it for it in render("app", CHART, common) if it["kind"] == "Secret")

    def sync(values):
        objects = [secret, *render("app", CHART, f"{common},existingSecret=store,{values}")]
        [hook] = (it for it in objects if "argocd.argoproj.io/hook" in it["metadata"].get("annotations", {}))
        assert int(hook["metadata"]["annotations"]["argocd.argoproj.io/sync-wave"]) < 0
        apply(hook)
        kubernetes.await_job(hook["metadata"]["name"])
        run("kubectl", "delete", "job", hook["metadata"]["name"])
        objects.remove(hook)
        apply(*objects)
        jobs = [it for it in objects if it["kind"] == "Job"]
        for job in jobs:
            kubernetes.await_job(job["metadata"]["name"])
        return jobs

    with step("first sync"):
        sync("replicas=3")
        cluster_id = release.settled(3)["cluster_id"]
        release.check_services()
        release.node(0).execute("touch", "/tmp/writable")
    with step("sync to 4 nodes, with the user default turned off"):
        release.admin("cli", "ACL", "SETUSER", "default", "off")
        sync("replicas=4")
        release.settled(4)
    with step("sync to 3 nodes"), release.drained_first(3):
        assert not sync("replicas=3,createCluster=false")
        assert release.settled(3)["cluster_id"] == cluster_id
    with step("sync to a new image"):
        sync(f"replicas=3,createCluster=false,image={IMAGE}:2")
        release.await_updater()
        assert [pod.status["image"] for pod in release.nodes()] == [f"{IMAGE}:2"] * 3
        assert release.settled(3)["cluster_id"] == cluster_id
