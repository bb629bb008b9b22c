"""Mounts that keep the kubelet and containerd from changing the real machine. They exist only in the test."""

from pathlib import Path

from support import run

# The kubelet starts only if it reads these values.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1000000,
    "kernel/keys/root_maxbytes": 25000000,
}


def isolate(directory, name_server):
    def cover(path, text):
        file = directory / Path(path).name
        file.write_text(text)
        run("mount", "--bind", "--read-only", file, path)

    run("mount", "--no-mtab", "-t", "tmpfs", "tmpfs", "/run")
    for path in ("var/lib", "var/log"):
        (directory / path).mkdir(parents=True)
        run("mount", "--bind", directory / path, f"/{path}")
    for path in run("findmnt", "--submounts", "--list", "--noheadings", "--output=TARGET", "/sys").stdout.split():
        run("mount", "-o", "remount,bind,ro", path)
    for path in ("/proc/sys/vm", "/proc/sys/kernel", "/proc/sys/fs"):
        run("mount", "--bind", "--read-only", path, path)
    for name, value in KERNEL_SETTINGS.items():
        cover(f"/proc/sys/{name}", f"{value}\n")

    # With systemd-resolved, this file is a link into /run, which is empty now.
    resolver = Path("/etc/resolv.conf").resolve()
    if resolver.is_relative_to("/run"):
        resolver.parent.mkdir(parents=True, exist_ok=True)
        resolver.touch()
    cover(resolver, f"nameserver {name_server}\nsearch cluster.local\noptions ndots:5\n")
    # `unshare` has made all mounts private, so this shares them only with the containers.
    run("mount", "--make-rshared", "/")
