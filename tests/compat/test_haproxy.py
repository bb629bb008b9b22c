"""HAProxy, with the usual health check for Redis, sends clients only to proxy ports that can serve them."""

import csv
import os
import shutil

import harness
from harness import Raw, eventually
from peer_relay import cut, relayed
from ports import ask

#: The check is the one in docs/start/connecting.md.
CONFIG = r"""
global
    maxconn 100
    nbthread 1
    stats socket ipv4@{host}:{stats_port} level user
defaults
    mode tcp
    timeout connect 5s
    timeout check 1s
    timeout client 60s
    timeout server 60s
listen carousel
    bind {host}:{port}
    balance roundrobin
    option tcp-check
    tcp-check send PING\r\n
    tcp-check expect string +PONG
    tcp-check send INFO\ replication\r\n
    tcp-check expect string role:master
    default-server check inter 100ms fall 2 rise 2 on-marked-down shutdown-sessions
"""


class Balancer(harness.Process):
    def __init__(self, directory, nodes):
        program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
        assert program, "haproxy is missing: run tests/compat/install"
        port, self.stats_port = harness.free_port(), harness.free_port()
        servers = "".join(f"    server {node.port} {harness.HOST}:{node.proxy_port}\n" for node in nodes)
        config = directory / "haproxy.cfg"
        config.write_text(CONFIG.format(host=harness.HOST, port=port, stats_port=self.stats_port) + servers)
        super().__init__("haproxy", port, directory / "haproxy", [program, "-db", "-f", config])

    def servers(self):
        """The statistics of each node, by its client port."""
        with Raw(self.stats_port) as raw:
            rows = csv.DictReader(raw.exchange(b"show stat\n").decode().splitlines())
        return {int(row["svname"]): row for row in rows if row["svname"].isdigit()}

    def serves_through(self, nodes):
        """Whether a round of new connections reaches exactly these nodes, and each of them can write."""
        expected, before = {node.port for node in nodes}, self.servers()
        in_use = {port: row["check_status"] for port, row in before.items() if row["status"].startswith("UP")}
        # A server also counts as up before its first check.
        assert in_use == dict.fromkeys(expected, "L7OK")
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
