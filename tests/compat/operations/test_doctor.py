"""`cluster-admin doctor` on real nodes. Its unit tests have the thresholds, and the clocks and versions."""

import json
import re
import subprocess
from pathlib import Path

import pytest

import harness
from ports import ask
from test_platform import require, with_cgroup_limit
from test_tls import Certificates

PAGE = (Path(__file__).parents[3] / "docs/operate/monitoring.md").read_text()


def findings(done):
    report = json.loads(done.stdout)
    assert (done.returncode, report["ok"]) == ((3, False) if report["problems"] else (0, True))
    assert all(problem["cure"] for problem in report["problems"])
    return [(problem["kind"], sorted(problem["nodes"])) for problem in report["problems"]]


def doctor(node, *flags):
    return findings(harness.try_admin(node, *flags, "doctor", "--json"))


def in_zones(zones, *arguments):
    cluster = harness.Cluster(proxy=True, sentinel=True, replica=True, admin=True)
    nodes = [cluster.new_node(settings=["--zone", zone, "--maxmemory", "64mb"]) for zone in zones]
    return cluster.form(nodes, *arguments)


@pytest.mark.parametrize("mode", [[], ["--standalone", "--server-scope", "cluster"]], ids=["sharded", "standalone"])
def test_a_good_cluster_has_no_problem_until_a_node_differs(mode):
    with in_zones("abc", *mode) as cluster:
        first, _, odd = cluster.nodes
        assert cluster.admin("doctor") == "checked 3 nodes: no problems\n"
        [rules] = re.findall(r"ACL SETUSER doctor on '>PASSWORD' (.*)", PAGE)
        assert ask(first.port, "ACL", "SETUSER", "doctor", "on", ">word", *rules.replace("'", "").split()) == "OK"
        harness.eventually(
            "all have the user", lambda: all("doctor" in ask(n.port, "ACL", "USERS") for n in cluster.nodes)
        )
        assert doctor(first, "--user", "doctor", "--password", "word") == []

        with harness.Raw(odd.port) as raw:
            raw.call("CLIENT", "FORWARD", "CLUSTER")
            raw.call("CONFIG", "SET", "timeout", 600, "masterauth", "hush", "lua-time-limit", 7)
        assert doctor(first) == [("settings", [odd.address])] * 3
        text = harness.try_admin(first, "doctor").stdout
        assert f"'600' on {odd.address}" in text and "masterauth" in text and "hush" not in text


def test_one_zone_is_a_problem_and_a_hung_node_is_named():
    with in_zones("aaa") as cluster:
        first, _, hung = cluster.nodes
        assert doctor(first) == [("zones", sorted(node.address for node in cluster.nodes))]
        hung.suspend()
        assert ("unreachable", [hung.address]) in doctor(first)


def test_an_unsharded_database_that_no_port_serves_is_named_and_not_advised(tmp_path, stop_servers):
    source = harness.Cluster(tmp_path).create(1, "--standalone").nodes[0]
    target = harness.Cluster(tmp_path).create(1).nodes[0]
    assert ask(source.port, "SET", "key", 1) == "OK"
    harness.admin(source, "backup", tmp_path / "backup")
    restored = harness.try_admin(target, "restore", tmp_path / "backup")
    assert "mode standalone" in restored.stdout + restored.stderr
    assert "database unshard" not in restored.stdout + restored.stderr
    harness.admin(target, "database", "unshard", 0)
    assert "note: No port serves the unsharded databases (0)" in harness.admin(target, "doctor")
    harness.admin(target, "mode", "standalone")
    assert "No port serves" not in harness.admin(target, "doctor")


def test_a_forgotten_rebalance_is_a_problem():
    with in_zones("a") as cluster:
        cluster.add(settings=["--zone", "b", "--maxmemory", "64mb"])
        done = harness.try_admin(cluster.nodes[0], "doctor")
        assert done.returncode == 3 and "HEALTH\n  16384 slots have fewer than 2 copies" in done.stdout


def test_a_lone_node_is_checked_for_memory_disk_and_certificates(tmp_path):
    settings = ["--maxmemory", "1000000gb", "--tls-port", harness.free_port(), *Certificates(tmp_path).settings]
    with harness.carousel(tmp_path, settings=settings).start() as node:
        assert [kind for kind, _ in doctor(node)] == ["memory", "disk", "certificate", "certificate"]
        assert harness.try_admin(node, "doctor").stdout.count("expires within 2 days") == 2


def test_ports_beyond_loopback_need_a_password(tmp_path):
    unshare = ["unshare", "--map-root-user", "--net", "sh", "-c"]
    require(subprocess.run([*unshare, "ip link"], capture_output=True).returncode == 0, "network namespaces and ip")
    node = harness.carousel(tmp_path, settings=["--bind", "0.0.0.0", "--cluster-announce-ip", harness.HOST])
    node.argv = [*unshare, 'ip link set lo up && exec "$@"', "sh", *node.argv]

    def admin(*arguments):
        enter = ["nsenter", "--preserve-credentials", "--user", "--net", "--target", str(node.child.pid)]
        return subprocess.run(enter + harness.admin_argv(node, *arguments), capture_output=True, text=True, timeout=60)

    node.answers = lambda: admin("cli", "PING").returncode == 0
    with node.start():
        assert findings(admin("doctor", "--json")) == [("password", [node.address])]
        admin("cli", "CONFIG", "SET", "requirepass", "word")
        assert findings(admin("--password", "word", "doctor", "--json")) == []
        assert admin("--password", "word", "create", node.address).returncode == 0
        # The cluster has made its own secret.
        assert "password" not in dict(findings(admin("--password", "word", "doctor", "--json")))


def test_a_changed_limit_of_the_container_is_seen_without_a_restart(tmp_path, stop_servers):
    node = harness.carousel(tmp_path, appendonly=False, settings=["--maxmemory", "300mb"])
    limit = tmp_path / "limit"
    limit.write_text(str(512 << 20))
    node.argv = [*with_cgroup_limit_in(limit), *node.argv]
    assert doctor(node.start()) == []
    limit.write_text(str(320 << 20))
    assert doctor(node) == [("memory", [node.address])]
    limit.write_text("max")
    assert doctor(node) == []


def with_cgroup_limit_in(path):
    """As `with_cgroup_limit`, and its plain files become links to this one."""
    script = (
        'for point in $(findmnt -nlo TARGET -t cgroup,cgroup2); do ln -sf "$0" $point/memory.max && '
        'ln -sf "$0" $point/memory.limit_in_bytes || exit; done; exec "$@"'
    )
    return [*with_cgroup_limit(0), "sh", "-c", script, str(path)]
