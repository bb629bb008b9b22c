"""The life of a sharded cluster, under writes through the proxy Service."""

import json

from kubernetes import ZONE, Kubernetes
from lifecycle import live_through_changes
from release import Release
from support import assert_refused, eventually, step

REFUSED_UPGRADES = {
    "replicas=1": "A write needs 2 nodes",
    "replicas=1,writeQuorum=1": "writeQuorum cannot change",
    "fullnameOverride=other": "fullnameOverride cannot change",
    "persistence.storageClass=other": "drops their data",
    "settings.databases=1": "settings.databases cannot change",
    "tls.enabled=true,tls.existingSecret=tls": "tls.enabled cannot change",
}


def test(directory):
    kubernetes = Kubernetes(directory)
    release = Release(kubernetes)
    with step("install"):
        release.install("--wait")
        assert all(pod.ready_at for pod in release.nodes()), "Helm did not wait for the nodes"
        release.use("-proxy")
        release.check_services()
        assert json.loads(release.admin("cli", "CAROUSEL", "PROBE"))["zone"] == ZONE
    secrets = release.api.get("secrets/db")["data"]

    with release.change("upgrades that would drop data are refused"):
        for refused, reason in REFUSED_UPGRADES.items():
            assert_refused(release.upgrade(refused, check=False), reason)
        # The values do not know this quorum, so only the hook can refuse.
        release.admin("quorum", "--write-quorum", "3", "--wait")
        assert_refused(release.upgrade("replicas=2", check=False), "pre-upgrade hooks failed")
        assert any("a write needs 3 copies" in pod.log() for pod in release.pods.existing("db-drain"))
        release.admin("quorum", "--write-quorum", "2", "--wait")

    live_through_changes(release)

    with release.change("grow to 4 on the volume of a removed node", members=4):
        assert (kubernetes.volume("data-db-3") / "removed").exists()
        release.upgrade("replicas=4")
    with release.change("roll back to 3"), release.drained_first(3):
        release.helm("rollback", "--wait")

    with step("install again on the same volumes, with the same secrets"):
        release.uninstall()
        release.install("--wait")
        assert release.settled(3)["cluster_id"] == release.cluster_id
        eventually("all writes can be read", release.writer.verify)
        release.admin("check", "--deep")
        assert release.api.get("secrets/db")["data"] == secrets
