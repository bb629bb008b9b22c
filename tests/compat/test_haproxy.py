"""HAProxy, with the configuration in the manual, sends clients only to nodes that can serve them."""

import csv
import os
import re
import shutil
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import harness
from deployment import primary_of
from harness import Raw, eventually
from peer_relay import cut, relayed
from ports import Client, ask

MANUAL = Path(__file__).parents[2] / "docs/start/connecting.md"
GLOBAL = """global
    maxconn 100
    nbthread 1
    stats socket ipv4@{host}:{stats_port} level user
"""
SLOW = """local function now() local t = redis.call('TIME') return t[1] * 1000 + t[2] / 1000 end
local stop = now() + 800
while now() < stop do end
return redis.call('INCR', KEYS[1])"""


def manuals_config(port, nodes):
    """The configuration in the manual, with other addresses."""
    block = "".join(part for part in re.findall(r"```text\n(.*?)```", MANUAL.read_text(), re.S) if "tcp-check" in part)
    nodes = dict(zip("abc", nodes, strict=True))

    def server(line):
        node = nodes[line[2]]
        return f"{line[1]} {line[2]} {harness.HOST}:{node.proxy_port or node.port}"

    return re.sub(r"(?m)^( *server) (\S+) \S+", server, re.sub(r"bind \S+", f"bind {harness.HOST}:{port}", block))


def status_of(node, path):
    with closing(HTTPConnection(harness.HOST, node.admin_port, timeout=60)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


class Balancer(harness.Process):
    def __init__(self, directory, nodes):
        program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
        assert program, "haproxy is missing: run tests/compat/install"
        port, self.stats_port = harness.free_port(), harness.free_port()
        self.ports = {name: node.port for name, node in zip("abc", nodes, strict=True)}
        config = directory / "haproxy.cfg"
        config.write_text(GLOBAL.format(host=harness.HOST, stats_port=self.stats_port) + manuals_config(port, nodes))
        super().__init__("haproxy", port, directory / "haproxy", [program, "-db", "-f", config])

    def servers(self):
        """The statistics of each node, by its client port."""
        with Raw(self.stats_port) as raw:
            rows = csv.DictReader(raw.exchange(b"show stat\n").decode().splitlines())
        own = {row["svname"]: row for row in rows if row["# pxname"] == "carousel"}
        return {port: own[name] for name, port in self.ports.items()}

    def serves_through(self, nodes, healthy=None):
        """Whether a round of new connections reaches exactly these nodes, and each of them can write."""
        expected, before = {node.port for node in nodes}, self.servers()
        in_use = {port: row["check_status"] for port, row in before.items() if row["status"].startswith("UP")}
        # A server also counts as up before its first check.
        assert in_use == {node.port: "L7OK" for node in healthy or nodes}
        for number in range(12):
            assert ask(self.port, "SET", f"key:{number}", number) == "OK"
        return expected == {port for port, row in self.servers().items() if row["stot"] != before[port]["stot"]}


def test_haproxy_avoids_a_node_while_it_is_cut_off_or_dead(tmp_path, stop_servers):
    with relayed(lease_ms=harness.SHORT_LEASE_MS) as cluster:
        node, *others = cluster.nodes
        balancer = Balancer(tmp_path, cluster.nodes).start()
        eventually("HAProxy uses all nodes", lambda: balancer.serves_through(cluster.nodes))
        with cut(node, *others):
            eventually("HAProxy avoids the node that is cut off", lambda: balancer.serves_through(others))
        eventually("HAProxy uses that node again", lambda: balancer.serves_through(cluster.nodes))
        eventually("all copies have caught up", cluster.status)
        node.kill()
        eventually("HAProxy avoids the dead node", lambda: balancer.serves_through(others))


def test_new_connections_go_to_the_primary_and_a_change_of_primary_closes_none(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=1, admin=True).create(3, "--standalone")
    balancer, first = Balancer(tmp_path, cluster.nodes).start(), primary_of(cluster)

    def prefers(primary):
        statuses = [status_of(node, "/primary") for node in cluster.nodes]
        assert statuses == [200 if node is primary else 503 for node in cluster.nodes]
        return balancer.serves_through([primary], cluster.nodes)

    eventually("HAProxy prefers the primary", lambda: prefers(first))
    assert [status_of(first, f"/primary/{database}") for database in ("0", "16", "x")] == [200, 404, 404]
    with Client(balancer.port) as client:
        assert client.call("INCR", "count") == 1
        cluster.admin("failover", first.address)
        eventually("the hand-over", lambda: primary_of(cluster) is not first)
        eventually("HAProxy prefers the new primary", lambda: prefers(primary_of(cluster)))
        assert client.call("INCR", "count") == 2


def test_a_slow_command_closes_no_connection(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=1).create(3, "--standalone")
    balancer = Balancer(tmp_path, cluster.nodes).start()
    eventually("HAProxy uses the primary", lambda: balancer.serves_through([primary_of(cluster)], cluster.nodes))
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(balancer.port)) for _ in range(6)]
        assert [client.call("PING") for client in clients] == ["PONG"] * 6
        assert clients[0].call("EVAL", SLOW, 1, "reports") == 1
        assert [client.call("GET", "reports") for client in clients] == ["1"] * 6
