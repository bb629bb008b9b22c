"""Builds images like that of packaging/Dockerfile from this machine's programs, without a registry."""

import hashlib
import json
import re
import shutil
import tarfile

from support import PACKAGING, run

IMAGE = "localhost/carousel"
PAUSE_IMAGE = "localhost/pause:1"
PROGRAMS = ["carousel-server", "cluster-admin", "curl", "jq"]
# What the entry point and the chart use of Debian's base image.
BASE = ["sh", "cat", "cksum", "cut", "getent", "grep", "rm", "sed", "sleep", "sort", "tail", "touch", "tr"]


def write_layer(path):
    programs = {name: shutil.which(name) for name in PROGRAMS + BASE}
    libraries = set(re.findall(r"(/\S+) \(0x", run("ldd", *programs.values()).stdout))
    with tarfile.open(path, "w", dereference=True) as layer:
        for name, program in programs.items():
            layer.add(program, f"bin/{name}")
        for library in libraries:
            layer.add(library)
        layer.add(PACKAGING / "entrypoint", "bin/carousel-entrypoint")


def build(directory):
    """Returns an archive in the format of `docker save`. The tags 1 to 3 of IMAGE differ only in a label."""
    content = directory / "images"
    content.mkdir()
    write_layer(content / "layer.tar")
    with (content / "layer.tar").open("rb") as layer:
        digest = hashlib.file_digest(layer, "sha256").hexdigest()
    common = {
        "os": "linux",
        "architecture": run("dpkg", "--print-architecture").stdout.strip(),
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    carousel = {"Entrypoint": ["carousel-entrypoint"], "Cmd": ["carousel-server"], "WorkingDir": "/data"}
    configs = {f"{IMAGE}:{tag}": carousel | {"Labels": {"version": tag}} for tag in "123"}
    configs[PAUSE_IMAGE] = {"Entrypoint": ["sleep", "infinity"]}
    manifest = []
    for n, (name, config) in enumerate(configs.items()):
        (content / f"{n}.json").write_text(json.dumps(common | {"config": config | {"Env": ["PATH=/bin"]}}))
        manifest.append({"Config": f"{n}.json", "RepoTags": [name], "Layers": ["layer.tar"]})
    (content / "manifest.json").write_text(json.dumps(manifest))
    return shutil.make_archive(content, "tar", content)
