"""Upgrades from the last release's chart, which is in OLD_CHART, with its values reused."""

import os

import readiness
from clients import no_connection_fails
from images import IMAGE
from kubernetes import Kubernetes
from release import Release
from support import assert_refused, eventually, step


def test(directory):
    release = Release(Kubernetes(directory))

    def assert_runs(tag, strategy):
        assert [pod.container["image"] for pod in release.nodes()] == [f"{IMAGE}:{tag}"] * 3
        assert release.stateful_set()["spec"]["updateStrategy"]["type"] == strategy
        release.settled(3)

    with step("install the last release's chart"):
        release.install("--wait", chart=os.environ["OLD_CHART"])
        release.use("-proxy")
    with release.change("upgrade the chart and the image together"):
        release.upgrade(f"image={IMAGE}:2")
        assert_runs(2, "OnDelete")
    with release.change("roll back to the last release's chart"):
        release.helm("rollback", "1", "--wait")
        assert_runs(1, "OnDelete")
    with release.change("leave the updates to Kubernetes"):
        with no_connection_fails(release.service("-proxy")):
            release.upgrade(f"image={IMAGE}:3,updateStrategy=Kubernetes")
        assert_runs(3, "RollingUpdate")
        eventually("the updater is gone", lambda: not release.pods.existing("db-updater"))
    with release.change("take the updates back while a pod is not ready"):
        old = release.nodes()
        readiness.allow_only(old[0], old[2])
        eventually("the StatefulSet knows it", lambda: release.stateful_set()["status"].get("readyReplicas") == 2)
        assert_refused(release.upgrade(f"image={IMAGE}:2", check=False), "could stop a healthy pod")
        release.begin_upgrade(f"image={IMAGE}:2,updateStrategy=OnDelete")
        old[1].on_stop = readiness.allow_all
        release.upgrade("updateStrategy=RollingUpdate")
        assert_runs(2, "OnDelete")
        assert release.node(1).ready_at < min(old[0].stopped_at, old[2].stopped_at)
