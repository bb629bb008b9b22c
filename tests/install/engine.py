"""Runs the image, compose.yaml and the Debian package's systemd units in real containers.

`tests/install/run podman` builds the images, and starts this in private network, mount and process namespaces.
"""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

from containers import PACKAGING, PASSWORD, SECRET, eventually, run, succeeds

# A relative name keeps the containers within the limits of the caller's cgroup.
CGROUP = "carousel-test"
RUN = ["podman", "run", "--pull=never", "--cgroups=no-conmon", f"--cgroup-parent={CGROUP}"]
INSIDE = ["podman", "exec", "node"]
CLI = [*INSIDE, "cluster-admin", "cli"]


def prints(expected, *argv):
    return subprocess.run(argv, capture_output=True, text=True, timeout=120).stdout.strip() == expected


def check_openssl(directory):
    for program in ("carousel-server", "cluster-admin"):
        libraries = run(*INSIDE, "ldd", f"{directory}/{program}")
        assert "libssl.so.3 => /" in libraries, f"{program} does not link the system's OpenSSL 3:\n{libraries}"


@contextlib.contextmanager
def node(*arguments):
    """Runs the image until the block ends. The node must then stop cleanly."""
    run(*RUN, "--detach", "--name=node", "--env=CAROUSEL_PASSWORD", "--volume=data:/data", *arguments)
    eventually("the node serves", lambda: prints("PONG", *CLI, "PING"))
    yield
    run("podman", "stop", "--time=60", "node")
    assert prints("0", "podman", "inspect", "--format={{.State.ExitCode}}", "node")
    run("podman", "rm", "node")


def image(directory):
    with node("carousel", "--requirepass", PASSWORD):
        check_openssl("/usr/local/bin")
        run(*INSIDE, "test", "-s", "/usr/lib/ssl/certs/ca-certificates.crt")
        assert prints("6379", *INSIDE, "id", "-u")
        eventually("the health check passes", lambda: succeeds("podman", "healthcheck", "run", "node"))
        address = run("podman", "inspect", "--format={{.NetworkSettings.IPAddress}}", "node").strip()
        assert prints("OK", "cluster-admin", "--node", f"{address}:6379", "cli", "SET", "greeting", "hello")
    settings = directory / "node.conf"
    settings.write_text(f"requirepass {PASSWORD}\n")
    settings.chmod(0o644)
    # As restricted as a pod of the chart.
    options = ["--read-only", "--cap-drop=all", f"--volume={settings}:/etc/node.conf:ro", "carousel"]
    for words in (["--include"], ["carousel-server"], []):
        with node(*options, *words, "/etc/node.conf"):
            assert prints("hello", *CLI, "GET", "greeting")
    assert run(*RUN, "--rm", "carousel", "cluster-admin", "--version").startswith("cluster-admin")


def compose(directory):
    socket, override = directory / "podman.sock", directory / "override.json"
    service = subprocess.Popen(["podman", "system", "service", "--time=0", f"unix://{socket}"])
    eventually("podman listens", socket.exists)
    (directory / "config.json").write_text("{}")
    os.environ.update(DOCKER_HOST=f"unix://{socket}", DOCKER_CONFIG=str(directory))
    names = [f"carousel-{n}" for n in range(3)]
    override.write_text(json.dumps({"services": {name: {"cgroup_parent": CGROUP} for name in [*names, "reconcile"]}}))
    command = ["docker-compose", "--progress=quiet", "-f", PACKAGING / "compose.yaml", "-f", override]
    admin = [*command, "exec", "-T", "carousel-0", "cluster-admin"]

    def up():
        run(*command, "up", "--detach", "--no-build")
        for name in (f"carousel-{name}-1" for name in names):
            eventually(f"{name} is ready", lambda name=name: succeeds("podman", "exec", name, "cluster-admin", "ready"))
            eventually(f"{name} is healthy", lambda name=name: succeeds("podman", "healthcheck", "run", name))
        eventually("the cluster is healthy", lambda: succeeds(*admin, "status"))

    up()
    eventually("a write succeeds", lambda: prints("OK", *admin, "cli", "SET", "greeting", "hello"))
    assert prints("PONG", *admin, "--node", "carousel:6379", "cli", "PING")
    run(*command, "down")
    run("podman", "volume", "rm", "carousel_data-1")
    up()
    eventually("the write is there", lambda: prints("hello", *admin, "cli", "GET", "greeting"))
    eventually("the copies agree", lambda: succeeds(*admin, "check", "--deep"))
    run(*command, "down", "--volumes")
    service.terminate()
    service.wait(60)


def systemd(_directory):
    def shows(name, value, unit="carousel-server"):
        return prints(value, *INSIDE, "systemctl", "show", "--value", "--property", name, unit)

    # Without SYS_ADMIN, systemd would skip the mounts that protect the system from the units.
    run(
        *RUN, "--detach", "--name=node", "--network=none", "--systemd=always", "--cap-add=SYS_ADMIN", "carousel-systemd"
    )
    eventually("systemd has started", lambda: shows("ActiveState", "active", "basic.target"))
    check_openssl("/usr/bin")
    run(*INSIDE, "systemctl", "enable", "--now", "carousel-server")
    for words in ("CONFIG SET appendfsync always", "CONFIG REWRITE", "SET greeting hello"):
        assert prints("OK", *CLI, *words.split()), words
    pid = run(*INSIDE, "systemctl", "show", "--value", "--property=MainPID", "carousel-server").strip()
    assert " / ro," in run(*INSIDE, "cat", f"/proc/{pid}/mountinfo")

    run(*INSIDE, "systemctl", "kill", "--signal=KILL", "carousel-server")
    eventually("the node is restarted", lambda: shows("NRestarts", "1") and shows("ActiveState", "active"))
    assert prints("hello", *CLI, "GET", "greeting")

    run(*INSIDE, "systemctl", "start", "carousel-archive")
    check = [*INSIDE, "cluster-admin", "restore", "--check", "/var/lib/carousel-archive"]
    eventually("the archive can be restored", lambda: succeeds(*check))

    run(*INSIDE, "dpkg", "--purge", "carousel")
    assert shows("ActiveState", "inactive") and run(*INSIDE, "ls", "/var/lib/carousel")
    run("podman", "rm", "--force", "node")


def main():
    assert os.getppid() == 1, "run this through tests/install/run, which makes the namespaces"
    os.environ.update(CAROUSEL_PASSWORD=PASSWORD, CAROUSEL_CLUSTER_SECRET=SECRET)
    # No systemd runs the timers of health checks here.
    os.environ["DISABLE_HC_SYSTEMD"] = "true"
    run("ip", "link", "set", "lo", "up")
    try:
        for check in (image, compose, systemd):
            check(Path(sys.argv[1]))
            print(f"ok: {check.__name__}", flush=True)
    finally:
        for name in run("podman", "ps", "--all", "--quiet").split():
            subprocess.run(["podman", "logs", "--names", "--tail=20", name])
        run("podman", "rm", "--all", "--force", "--time=0")


if __name__ == "__main__":
    main()
