"""A hundred real nodes with the default lease are created, grow, lose a zone, restart together and take a backup.

It needs the whole machine, so only `.ci/long hundred` runs it. `--capture=no` shows the figures and the reports.
"""

import json
import os
import statistics
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import redis

import harness
import monitoring
from load import Load, connect
from test_console import SCREENS, look

NODES = int(os.environ.get("HUNDRED_NODES", "100"))
ZONES = ["zone-a", "zone-b", "zone-c"]
KEYS = [f"key:{number}" for number in range(20_000)]
IDLE_SECONDS = 5
#: What fits a screen or two.
REPORT_LINES_MAX = 60
LINE_CHARACTERS_MAX = 400


@contextmanager
def step(name):
    began = time.monotonic()
    yield
    print(f"{name}: {time.monotonic() - began:.2f} s")


def new_node(cluster, number):
    return cluster.new_node(settings=["--zone", ZONES[number % len(ZONES)]], admin=number == 0)


def await_health(cluster):
    """Asks one node for the status, because each such question goes to all nodes."""

    def is_healthy():
        status = cluster.status()
        assert len(status["nodes"]) == len(cluster.nodes) and not status["rebalance"], status["rebalance"]
        assert not status["problems"] and not status["notes"], status["problems"][:3] + status["notes"][:3]
        assert not status["slots_lacking_copy"]
        shares = [node["primaries"] for node in status["nodes"]]
        assert max(shares) - min(shares) <= 1, shares
        return all(harness.is_whole(node) for node in cluster.nodes)

    harness.eventually("all nodes are healthy and lead equal shares", is_healthy, seconds=120)


def report(cluster, command):
    text = harness.try_admin(cluster.nodes[0], command).stdout
    print(text)
    lines = text.splitlines()
    assert len(lines) <= REPORT_LINES_MAX and max(map(len, lines)) <= LINE_CHARACTERS_MAX
    return text


def assert_has_all_keys(client):
    with client.pipeline(transaction=False) as pipe:
        for key in KEYS:
            pipe.get(key)
        assert pipe.execute() == KEYS


def create(cluster):
    cluster.nodes = [new_node(cluster, number) for number in range(NODES)]
    harness.start_all(cluster.nodes)
    with step(f"{NODES} nodes become a cluster"):
        cluster.admin("create", *(node.address for node in cluster.nodes))
        await_health(cluster)
    assert f"{NODES} nodes up, 0 down" in report(cluster, "status")
    assert f"checked {NODES} nodes" in report(cluster, "doctor")
    with connect(cluster.nodes[:1]) as client, client.pipeline() as pipe:
        for key in KEYS:
            pipe.set(key, key)
        assert all(pipe.execute())


def processor_seconds(node):
    threads = Path(f"/proc/{node.child.pid}/task").iterdir()
    total_ns = 0
    for thread in threads:
        with suppress(OSError):
            total_ns += int((thread / "schedstat").read_text().split()[0])
    return total_ns / 1e9


def measure_idle_nodes(cluster):
    time.sleep(IDLE_SECONDS)
    before = [processor_seconds(node) for node in cluster.nodes]
    time.sleep(IDLE_SECONDS)
    used = [processor_seconds(node) - then for node, then in zip(cluster.nodes, before, strict=True)]
    shares = [100 * seconds / IDLE_SECONDS for seconds in used]
    print(f"an idle node uses {statistics.median(shares):.1f} % of a core, and the busiest {max(shares):.1f} %")


def lose_a_node(cluster):
    victim = cluster.nodes[-1]
    with connect(cluster.nodes[:1]) as client:
        key = next(key for key in KEYS if client.get_node_from_key(key).port == victim.port)
    with step("a node dies, until one of its keys takes a write"):
        victim.kill()
        harness.eventually("a failover", lambda: harness.call(cluster.node_of(key).port, "SET", key, key) == b"+OK\r\n")
    victim.start()
    await_health(cluster)


def grow(cluster):
    with step("two nodes join and get their shares"):
        for number in (NODES, NODES + 1):
            node = new_node(cluster, number).start()
            cluster.admin("add-node", node.address)
            cluster.nodes.append(node)
        cluster.admin("rebalance", "--wait")
        await_health(cluster)


def check_console(cluster, down):
    monitoring.install("chromium", "chromedriver")
    with harness.Workspace() as path, monitoring.Browser(path) as browser:
        browser.emulate(*SCREENS["desktop"], "light")
        browser.open(f"http://{cluster.nodes[0].admin_address}/")
        browser.await_text("#verdict", f"{down} nodes down")
        browser.await_text("#zones .error", f"{ZONES[1]}: {down} down")
        assert len(browser.texts("#nodes tr")) <= 13
        look(browser, "hundred")
        browser.evaluate("document.querySelector('#all-nodes input').click()")
        assert len(browser.texts("#nodes tr")) == len(cluster.nodes)


def lose_a_zone(cluster, load):
    zone = cluster.nodes[1 :: len(ZONES)]

    def is_served():
        status = json.loads(harness.try_admin(cluster.nodes[0], "status", "--json").stdout)
        down = [node for node in status["nodes"] if not node["reachable"]]
        return len(down) == len(zone) and status["slots_served"] == 16_384

    with step(f"{len(zone)} nodes of one zone die, until all slots are served"):
        for node in zone:
            node.kill()
        harness.eventually("the other zones serve all slots", is_served)
    load.await_progress()
    assert f"{len(cluster.nodes) - len(zone)} nodes up, {len(zone)} down" in report(cluster, "status")
    assert "UNREACHABLE" in report(cluster, "doctor")
    check_console(cluster, len(zone))
    with step("the zone returns"):
        harness.start_all(zone)
        await_health(cluster)


def restart(cluster):
    cluster.stop()
    with step("all nodes start after SIGKILL"):
        harness.start_all(cluster.nodes)
        await_health(cluster)


def back_up(cluster):
    path = cluster.directory / "backup"
    with step("a backup"):
        cluster.admin("backup", path)
    with harness.carousel(cluster.directory).start() as lone:
        harness.admin(lone, "restore", path)
        with redis.Redis(harness.HOST, lone.port, decode_responses=True) as client:
            assert_has_all_keys(client)


def test_a_hundred_nodes_keep_their_keys_through_growth_and_failures():
    with harness.Cluster(lease_ms=harness.PRODUCT_LEASE_MS) as cluster:
        create(cluster)
        measure_idle_nodes(cluster)
        lose_a_node(cluster)
        with Load(cluster.nodes[:1], writers=1) as load:
            grow(cluster)
            lose_a_zone(cluster, load)
            load.await_progress()
        restart(cluster)
        assert load.violations(cluster.nodes[:1]) == []
        with connect(cluster.nodes[:1]) as client:
            assert_has_all_keys(client)
        back_up(cluster)
