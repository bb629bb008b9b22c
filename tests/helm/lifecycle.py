"""What a cluster must survive in both modes: an update, growing, shrinking and a lost volume."""

import itertools

from clients import no_connection_fails
from images import IMAGE
from support import PATIENCE, eventually, succeeds


def live_through_changes(release):
    with release.change("update to a new image"):
        update(release)

    first = release.nodes()
    with release.change("grow from 3 to 5", members=5):
        release.upgrade("replicas=5")
    with release.change("shrink to 3"), release.drained_first(3, 4):
        release.upgrade("replicas=3")
    assert release.nodes() == first, "a change of replicas has restarted a node"
    assert not [pod.name for pod in release.pods.history() if pod.status["restartCount"]]

    with release.change("lose a volume"):
        lose_a_volume(release)
    release.admin("check", "--deep")
    writer = release.writer
    print(f"{len(writer.acknowledged)} writes were acknowledged and none is lost; {writer.failed} attempts failed")


def update(release):
    old = release.nodes()
    with no_connection_fails(*map(release.service, ("", "-proxy", "-sentinel"))):
        release.upgrade(f"image={IMAGE}:2")
    new = release.nodes()
    assert [pod.status["image"] for pod in new] == [f"{IMAGE}:2"] * 3
    assert [pod.status["state"]["terminated"]["exitCode"] for pod in old] == [0] * 3
    gaps = sorted((before.stopped_at, after.ready_at) for before, after in zip(old, new, strict=True))
    assert all(one[1] < other[0] for one, other in itertools.pairwise(gaps)), "two nodes were down at once"


def lose_a_volume(release):
    def disruptions_allowed():
        return release.api.get("poddisruptionbudgets/db", "apis/policy/v1")["status"]["disruptionsAllowed"]

    eventually("one pod may be evicted", lambda: disruptions_allowed() == 1)
    # The replacement lasts until this limit is lifted.
    release.admin("cli", "CAROUSEL", "BANDWIDTH", "1024")
    [pod] = release.lose_volumes(1)
    eventually("the new node has joined", lambda: succeeds("curl", "--fail", f"http://{pod.address}:9121/readyz"))
    eventually("no pod may be evicted", lambda: disruptions_allowed() == 0)
    assert not succeeds(*pod.command(*pod.container["startupProbe"]["exec"]["command"])) and not pod.ready_at
    # The replacement must survive the death of its reconciler, and a second reconciler.
    release.reconciler().kill()
    second = release.reconcile(3)
    release.admin("cli", "CAROUSEL", "BANDWIDTH", "0")
    assert second.wait(PATIENCE) == 0
