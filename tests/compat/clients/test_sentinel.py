"""Clients that are configured for Redis Sentinel find the cluster, and follow its failovers."""

import itertools
import signal
from contextlib import ExitStack, suppress

import pytest
import redis

import harness
from deployment import OK, call, failed, primary_of
from harness import Raw, encode, eventually
from test_javascript import start_script
from test_tls import Certificates


def sentinel_ports(cluster):
    """The worst order: a client loses its Sentinel together with its master."""
    master = master_of(cluster)
    return [node.sentinel_port for node in sorted(cluster.nodes, key=lambda node: node is not master)]


def master_of(cluster, asked=None, name="mymaster"):
    reply = call((asked or cluster.nodes[0]).sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
    return next((node for node in cluster.nodes if reply == encode([harness.HOST, node.proxy_port])), None)


def test_all_sentinels_name_the_primary_of_a_names_database_and_announce_the_next_one():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True, sentinel=True).create(
        3, "--unsharded"
    ) as cluster:
        harness.admin(cluster.nodes[0], "config", "set", "sentinel-names", "mymaster,cache:1")
        for name, database in (("mymaster", 0), ("cache", 1)):
            assert [master_of(cluster, node, name) for node in cluster.nodes] == [primary_of(cluster, database)] * 3
        old = master_of(cluster)
        asked = next(node for node in cluster.nodes if node is not old)
        assert call(asked.sentinel_port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "other") == b"*-1\r\n"
        assert call(asked.sentinel_port, "SENTINEL", "MASTER", "other") == b"-ERR No such master with that name\r\n"
        assert b"This is a Sentinel port" in call(asked.sentinel_port, "GET", "key")
        with Raw(asked.sentinel_port) as listener:
            listener.call("PSUBSCRIBE", "*")
            call(asked.proxy_port, "PUBLISH", "+switch-master", "forged")
            old.kill()
            record = call(asked.sentinel_port, "SENTINEL", "MASTER", "mymaster")
            assert b"s_down" in record or b"\r\n%d\r\n" % old.proxy_port not in record
            address = f"mymaster {harness.HOST} {old.proxy_port}"
            assert listener.reply() == encode(["pmessage", "*", "+sdown", f"master {address}"])
            switch = listener.reply()
            assert b"+switch-master" in switch and address.encode() in switch
            assert master_of(cluster, asked) not in (old, None)


def test_a_node_that_is_cut_off_names_no_master_and_closes_its_proxy_connections():
    with (
        harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True, sentinel=True).create(3) as cluster,
        Raw(cluster.nodes[0].proxy_port) as client,
    ):
        assert client.call("PING") == b"+PONG\r\n"
        for node in cluster.nodes[1:]:
            node.kill()
        with pytest.raises(ConnectionError):
            client.reply()
        assert master_of(cluster) is None
        assert b"s_down" in call(cluster.nodes[0].sentinel_port, "SENTINEL", "MASTERS")


def test_a_lone_node_with_a_password_and_tls_names_itself(tmp_path):
    certificates, node = Certificates(tmp_path), harness.carousel(tmp_path, proxy=True)
    plain, tls, proxy_tls, tls_port = (harness.free_port() for _ in range(4))
    node.argv += ["--sentinel-port", str(plain), "--sentinel-tls-port", str(tls), "--proxy-tls-port", str(proxy_tls)]
    node.argv += ["--sentinel-password", "secret", "--tls-port", str(tls_port), *map(str, certificates.settings)]
    with node:
        node.start()
        with Raw(plain) as raw:
            assert raw.call("SENTINEL", "MASTERS").startswith(b"-NOAUTH")
            assert raw.call("AUTH", "wrong").startswith(b"-WRONGPASS") and raw.call("AUTH", "secret") == OK
            assert raw.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") == encode(
                [harness.HOST, node.proxy_port]
            )
        options = {
            "ssl": True,
            "ssl_ca_certs": certificates.ca,
            "ssl_certfile": certificates.cert,
            "ssl_keyfile": certificates.key,
        }
        sentinel = redis.Sentinel([(harness.HOST, tls)], sentinel_kwargs={"password": "secret", **options}, **options)
        assert sentinel.discover_master("mymaster")[1] == proxy_tls
        assert sentinel.master_for("mymaster").set("key", 1)


class JavaScriptClient:
    def __init__(self, stack, kind, ports):
        self.process = stack.enter_context(start_script("sentinel.mjs", kind, *map(str, ports)))
        stack.callback(self.process.kill)

    def await_progress(self):
        print("now", file=self.process.stdin, flush=True)
        assert self.process.stdout.readline() == "progress\n", self.process.args

    def verify(self):
        output, _ = self.process.communicate(timeout=120)
        assert self.process.returncode == 0 and output.startswith("writes "), self.process.args


class PythonClient:
    def __init__(self, cluster):
        sentinels = [(harness.HOST, port) for port in sentinel_ports(cluster)]
        self.client = redis.Sentinel(sentinels, socket_timeout=0.5).master_for("mymaster")
        self.values, self.acknowledged = itertools.count(), set()

    def await_progress(self):
        def write():
            with suppress(redis.ConnectionError, redis.TimeoutError):
                self.client.sadd("python", value := next(self.values))
                self.acknowledged.add(value)
            return len(self.acknowledged) >= goal

        goal = len(self.acknowledged) + 10
        eventually("redis-py writes", write)

    def verify(self):
        assert self.acknowledged <= set(map(int, self.client.smembers("python")))


@pytest.mark.parametrize(
    "create", [["--unsharded"], pytest.param([], marks=pytest.mark.long)], ids=["unsharded", "sharded"]
)
def test_stock_clients_keep_working_when_their_node_is_killed_or_stopped(create):
    with (
        harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, proxy=True, sentinel=True).create(3, *create) as cluster,
        ExitStack() as stack,
    ):
        clients = [
            PythonClient(cluster),
            *(JavaScriptClient(stack, kind, sentinel_ports(cluster)) for kind in ("ioredis", "node_redis")),
        ]
        for how in (signal.SIGSTOP, signal.SIGKILL):
            for client in clients:
                client.await_progress()
            with failed(cluster, master_of(cluster), how):
                for client in clients:
                    client.await_progress()
        for client in clients:
            client.verify()


def test_bullmq_runs_every_job_with_its_default_options():
    with harness.Cluster(proxy=True, sentinel=True).create(3, "--unsharded") as cluster, ExitStack() as stack:
        bullmq = JavaScriptClient(stack, "bullmq", sentinel_ports(cluster))
        bullmq.await_progress()
        bullmq.verify()
