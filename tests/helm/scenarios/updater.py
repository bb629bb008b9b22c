"""Updates while pods are not ready."""

import readiness
from kubernetes import Kubernetes
from release import Release
from support import eventually, run, step


def test(directory):
    release = Release(Kubernetes(directory))
    with step("install"):
        release.install("--wait")
        release.use("-proxy")
    with release.change("an upgrade stops no healthy pod while another is not ready"):
        repair_one_pod(release)
        update_by_hand(release)
    with release.change("the updater returns, and brings adminUser to all pods"):
        secrets = release.api.get("secrets/db")["data"]
        release.upgrade("updateStrategy=RollingUpdate,adminUser=operator")
        assert release.api.get("secrets/db")["data"] | {"carousel.conf": ""} == secrets | {"carousel.conf": ""}
        for pod in release.nodes():
            assert pod.execute("cluster-admin", "cli", "ACL", "WHOAMI").stdout == "operator\n"
    with release.change("a restart stops no healthy pod after another has failed"):
        fail_during_restart(release)


def repair_one_pod(release):
    """Leaves db-1 updated and not ready."""
    old = release.nodes()
    readiness.allow_only(old[0], old[2])
    eventually("db-1 is not ready", lambda: not old[1].is_ready)
    release.begin_upgrade("proxy.annotations.team=shop")
    release.updater_says("db-1 is not ready")
    assert not any(pod.stopped_at for pod in old)
    release.begin_upgrade("maxmemory=1600mb")
    assert "--maxmemory 1600mb" in release.pods.successor(old[1]).container["args"]
    release.updater_says("db-1 is not ready")
    assert not old[0].stopped_at and not old[2].stopped_at


def update_by_hand(release):
    old = release.nodes()
    release.begin_upgrade("maxmemory=1700mb,updateStrategy=OnDelete")
    eventually("the updater is gone", lambda: not release.pods.existing("db-updater"))
    assert not old[1].stopped_at
    run("kubectl", "delete", "pod/db-1", "--wait=false")
    readiness.allow_all()
    new = release.pods.successor(old[1])
    eventually("the new pod is ready", lambda: new.is_ready)
    assert "--maxmemory 1700mb" in new.container["args"]
    assert not old[0].stopped_at and not old[2].stopped_at


def fail_during_restart(release):
    """The first pod fails while the last one restarts. Kubernetes' own update would go on to stop the middle one."""
    old = release.nodes()
    # This fixes where the update starts, and holds it there.
    readiness.allow_only(old[0], old[1])
    eventually("db-2 is not ready", lambda: not old[2].is_ready)
    run("kubectl", "rollout", "restart", "statefulset/db")
    last = release.pods.successor(old[2])
    readiness.allow_only(old[1])
    eventually("db-0 is not ready", lambda: not old[0].is_ready)
    release.updater_says("db-2 is not ready")
    readiness.allow_only(old[1], last)
    release.pods.successor(old[0])
    release.updater_says("db-0 is not ready")
    assert not old[1].stopped_at
    readiness.allow_all()
    release.await_updater()
    assert release.node(2).ready_at < old[0].stopped_at, "an update that may be bad has reached a second pod"
    assert release.node(0).ready_at < old[1].stopped_at < release.node(1).ready_at
