"""HAProxy, with the configuration in the manual, sends clients only to nodes that can serve them."""

import csv
import os
import re
import shlex
import shutil
import socket
import struct
import threading
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from socketserver import UDPServer

import harness
from deployment import primary_of
from harness import Raw, eventually
from peer_relay import cut, relayed
from ports import Client, ask

MANUAL = Path(__file__).parents[3] / "docs/start/connecting.md"
GLOBAL = """global
    maxconn 100
    nbthread 1
    stats socket ipv4@{host}:{stats_port} level user
"""
SLOW = """local function now() local t = redis.call('TIME') return t[1] * 1000 + t[2] / 1000 end
local stop = now() + 800
while now() < stop do end
return redis.call('INCR', KEYS[1])"""


class NameServer(UDPServer):
    """A DNS server that knows the IPv4 addresses in `hosts`. It serves while it is used in `with`."""

    def __init__(self, hosts):
        super().__init__((harness.HOST, harness.free_port()), None)
        self.hosts = hosts

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.05]).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def finish_request(self, request, client_address):
        query, _ = request
        # The question follows a header of 12 bytes. It has the name's labels, a zero byte, a type and a class.
        question = query[12 : query.index(0, 12) + 5]
        first_label = question[1 : 1 + question[0]].decode()
        host = self.hosts.get(first_label)
        flags = 0x8180 if host else 0x8183  # The second says that the name does not exist.
        answers = []
        if host and question.endswith(b"\0\1\0\1"):
            answers.append(struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(host))
        header = query[:2] + struct.pack("!5H", flags, 1, len(answers), 0, 0)
        self.socket.sendto(header + question + b"".join(answers), client_address)


def manuals_config(port, nodes, name_server=None):
    """The configuration in the manual, with other addresses. The nodes' names stay only with a name server."""
    block = "".join(part for part in re.findall(r"```text\n(.*?)```", MANUAL.read_text(), re.S) if "tcp-check" in part)
    nodes = dict(zip("abc", nodes, strict=True))

    def server(line):
        node = nodes[line[2]]
        host = line[3] if name_server else harness.HOST
        return f"{line[1]} {line[2]} {host}:{node.proxy_port or node.port}"

    dns_port = name_server.server_address[1] if name_server else harness.free_port()
    block = block.replace("parse-resolv-conf", f"nameserver test {harness.HOST}:{dns_port}")
    return re.sub(r"(?m)^( *server) (\S+) (\S+):\d+", server, re.sub(r"bind \S+", f"bind {harness.HOST}:{port}", block))


def status_of(node, path):
    with closing(HTTPConnection(harness.HOST, node.admin_port, timeout=60)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


class Balancer(harness.Process):
    def __init__(self, directory, nodes, name_server=None, login=""):
        program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
        assert program, "haproxy is missing: run tests/compat/install"
        port, self.stats_port = harness.free_port(), harness.free_port()
        self.ports = {name: node.port for name, node in zip("abc", nodes, strict=True)}
        config = directory / "haproxy.cfg"
        recipe = manuals_config(port, nodes, name_server).replace("option tcp-check\n", f"option tcp-check\n{login}\n")
        config.write_text(GLOBAL.format(host=harness.HOST, stats_port=self.stats_port) + recipe)
        super().__init__("haproxy", port, directory / "haproxy", [program, "-db", "-f", config])

    def servers(self, backend="carousel"):
        """The statistics of each node, by its client port."""
        with Raw(self.stats_port) as raw:
            rows = csv.DictReader(raw.exchange(b"show stat\n").decode().splitlines())
        own = {row["svname"]: row for row in rows if row["# pxname"] == backend}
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


def test_the_checks_pass_with_the_manuals_user_whatever_the_password_is(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=1).create(3, "--standalone")
    manual = MANUAL.read_text()
    cluster.admin("cli", *shlex.split(re.search("ACL SETUSER haproxy.*", manual)[0]))
    cluster.admin("config", "set", "requirepass", "unknown-to-haproxy")
    balancer = Balancer(tmp_path, cluster.nodes, login=re.search("tcp-check send AUTH[^`]*", manual)[0])
    balancer.answers = balancer.servers
    balancer.start()

    def passed(backend):
        return [row["check_status"] for row in balancer.servers(backend).values()].count("L7OK")

    eventually("the checks pass", lambda: (passed("carousel"), passed("primary")) == (3, 1))


def test_new_connections_leave_a_hung_primary_before_its_connections_are_closed(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=1, lease_ms=harness.SHORT_LEASE_MS).create(3, "--standalone")
    hung = primary_of(cluster)
    others = [node for node in cluster.nodes if node is not hung]
    # The first `use-server` line that is true wins, so the hung node gets the first line.
    balancer = Balancer(tmp_path, [hung, *others]).start()
    eventually("HAProxy prefers the primary", lambda: balancer.serves_through([hung], cluster.nodes))
    hung.suspend()

    def is_replaced():
        return any("carousel_primary_of_db0:1" in ask(node.port, "INFO", "replication") for node in others)

    eventually("the failover", is_replaced)
    assert balancer.servers("primary")[hung.port]["status"].startswith("DOWN")
    eventually(
        "HAProxy prefers another node",
        lambda: any(row["status"] == "UP" for row in balancer.servers("primary").values()),
    )
    before = balancer.servers()[hung.port]["stot"]
    for number in range(6):
        assert ask(balancer.port, "SET", "key", number) == "OK"
    assert balancer.servers()[hung.port]["stot"] == before


def test_haproxy_follows_names_that_appear_and_exchange_their_addresses(tmp_path, stop_servers):
    # Each node listens on its own port of one of these hosts, so HAProxy reaches it only at the right address.
    hosts = {"a": "127.0.0.2", "b": "127.0.0.3", "c": "127.0.0.4"}
    nodes = [harness.carousel(tmp_path, shards=1, settings=["--bind", harness.HOST, host]) for host in hosts.values()]
    cluster = harness.Cluster(tmp_path).form(nodes, "--standalone")
    primary = primary_of(cluster)
    with NameServer({"a": hosts["b"], "b": hosts["a"]}) as name_server:
        balancer = Balancer(tmp_path, nodes, name_server)
        balancer.spawn()

        def has_wrong_addresses():
            return [balancer.servers()[node.port]["check_status"] for node in nodes[:2]] == ["L4CON"] * 2

        eventually("HAProxy tries the old addresses", has_wrong_addresses)
        name_server.hosts = hosts
        eventually("HAProxy finds all nodes, and the primary", lambda: balancer.serves_through([primary], nodes), 20)


def test_a_slow_command_closes_no_connection(tmp_path, stop_servers):
    cluster = harness.Cluster(tmp_path, shards=1).create(3, "--standalone")
    balancer = Balancer(tmp_path, cluster.nodes).start()
    eventually("HAProxy uses the primary", lambda: balancer.serves_through([primary_of(cluster)], cluster.nodes))
    with ExitStack() as stack:
        clients = [stack.enter_context(Client(balancer.port)) for _ in range(6)]
        assert [client.call("PING") for client in clients] == ["PONG"] * 6
        assert clients[0].call("EVAL", SLOW, 1, "reports") == 1
        assert [client.call("GET", "reports") for client in clients] == ["1"] * 6
