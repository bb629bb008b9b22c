"""The life of a standalone cluster, under writes through the Service of port 6379."""

from kubernetes import Kubernetes
from lifecycle import live_through_changes
from release import Release
from support import eventually, step


def test(directory):
    release = Release(Kubernetes(directory))
    with step("install"):
        notes = release.install("--wait", "--wait-for-jobs", "--set", "standalone=true").stdout
        assert "db.shop.svc:6379 (as to one Redis" in notes and "cluster clients" not in notes, notes
        release.use("")
        release.check_services(is_standalone=True)

    live_through_changes(release)
    for pod in release.nodes():
        assert "redis_mode:standalone" in pod.execute("cluster-admin", "cli", "INFO", "server").stdout

    with step("a change of mode restarts no node, and the reconciler only reports it"):
        nodes = release.nodes()
        reconciler = release.reconciler()
        logged = len(reconciler.log())
        release.admin("mode", "sharded")
        eventually("the note", lambda: "`cluster-admin mode standalone`" in reconciler.log()[logged:])
        release.upgrade("standalone=false")
        release.check_services()
        assert release.nodes() == nodes
