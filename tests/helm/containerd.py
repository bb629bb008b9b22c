"""The container runtime. It uses no cgroups, so it enforces no resource limits."""

import json
from pathlib import Path

import images
from network import BRIDGE
from support import eventually, run, start

PLUGINS = Path(__file__).resolve().parent / ".tools/runtime/usr/lib/cni"
# This is in the test's own /run.
SOCKET = Path("/run/containerd/containerd.sock")
CONFIG = """
version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "{directory}/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{plugins}"
conf_dir = "{directory}/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{ BinaryName = "{directory}/runc" }}
"""


def ctr(*words):
    return run("ctr", f"--address={SOCKET}", "--namespace=k8s.io", *words)


def start_containerd(directory, network):
    bridge = {
        "type": "bridge",
        "bridge": BRIDGE,
        "isDefaultGateway": True,
        "hairpinMode": True,
        "ipam": {"type": "host-local", "subnet": str(network.pods)},
    }
    (directory / "cni").mkdir()
    (directory / "cni/pods.conflist").write_text(
        json.dumps({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]})
    )
    # In this mode, runc does without the cgroups that it cannot create.
    (directory / "runc").write_text('#!/bin/sh\nexec runc --rootless=true "$@"\n')
    (directory / "runc").chmod(0o755)
    config = directory / "containerd.toml"
    config.write_text(CONFIG.format(directory=directory, pause=images.PAUSE_IMAGE, plugins=PLUGINS))
    start(directory, "containerd", f"--config={config}")
    archive = images.build(directory)
    eventually("containerd listens", SOCKET.exists)
    ctr("images", "import", archive)
