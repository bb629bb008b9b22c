"""Stock clients over TLS, with certificates that OpenSSL has made."""

import json
import socket
import ssl
from contextlib import ExitStack, contextmanager

import pytest
import redis

import harness
from load import Load, connect
from test_failover import FixedClientWriter, Relay
from test_javascript import start_script

ADMIN_PASSWORD = "the-password-of-default"
USER, PASSWORD = "app", "the-password-of-app"
RULES = ["~writer:*", "+@read", "+@write", "+@connection", "+info", "+cluster|slots", "+cluster|info"]


class Certificates:
    """A CA, an RSA certificate for the nodes and an ECDSA certificate for the clients."""

    def __init__(self, directory):
        self.directory = directory
        curve = ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        self.ca, ca_key = self.make("ca", curve)
        signed = ["-CA", self.ca, "-CAkey", ca_key, "-addext", "basicConstraints=CA:FALSE"]
        self.node = self.make("node", ["rsa:2048"], *signed, "-addext", f"subjectAltName=IP:{harness.HOST}")
        self.cert, self.key = self.make("client", curve, *signed)
        self.settings = ["--tls-cert-file", self.node[0], "--tls-key-file", self.node[1], "--tls-ca-cert-file", self.ca]
        #: For redis-cli and cluster-admin alike.
        self.flags = ["--tls", "--cacert", self.ca, "--cert", self.cert, "--key", self.key]

    def make(self, name, key_type, *options):
        cert, key = str(self.directory / f"{name}.crt"), str(self.directory / f"{name}.key")
        argv = ["openssl", "req", "-x509", "-nodes", "-days", 2, "-subj", f"/CN={name}", "-newkey", *key_type]
        if name == "ca":
            argv += ["-addext", "keyUsage=keyCertSign"]
        harness.run_tool([*argv, "-out", cert, "-keyout", key, *options])
        return cert, key


class Nodes(harness.Cluster):
    """A cluster of nodes with a password. They are TLS-only if there are certificates."""

    def __init__(self, directory, certificates):
        super().__init__(directory, lease_ms=harness.SHORT_LEASE_MS)
        self.certificates, self.flags = certificates, certificates.flags if certificates else []

    @property
    def admin_flags(self):
        return [*self.flags, "--password", ADMIN_PASSWORD]

    def new_node(self, settings=()):
        node = super().new_node(settings=["--requirepass", ADMIN_PASSWORD, *settings])
        if self.certificates:
            node.argv += ["--port", "0", "--tls-port", str(node.port), *self.certificates.settings]
        node.answers = lambda: self.cli(node, "PING") == "PONG"
        return node

    def start(self, *settings):
        self.nodes.append(self.new_node(settings))
        return self.nodes[-1].start()

    def grow(self):
        self.start("--join", self.nodes[0].address)
        self.settled()
        self.admin("rebalance", "--wait")

    def cli(self, node, *words, user="default", password=ADMIN_PASSWORD):
        login = ["--user", user, "--pass", password, "--no-auth-warning"]
        argv = ["redis-cli", "-c", "-h", harness.HOST, "-p", node.port, *self.flags, *login, *words]
        return harness.run_tool(argv, seconds=30).strip()

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for node in self.nodes:
            if node.child:
                node.kill()
            if failure:
                print(f"--- {node.name}\n{node.log_tail()}")


class RedisCli:
    """GET and SET, each by one run of `redis-cli -c`."""

    def __init__(self, cluster):
        self.cluster = cluster

    def call(self, *words):
        try:
            return self.cluster.cli(self.cluster.nodes[0], *words, user=USER, password=PASSWORD)
        except AssertionError as error:
            raise redis.ConnectionError(str(error)) from None

    def get(self, key):
        reply = self.call("GET", key)
        if reply and not reply.isdigit():
            raise redis.RedisError(reply)
        return reply

    def set(self, key, value):
        if (reply := self.call("SET", key, value)) != "OK":
            raise redis.RedisError(reply)


def redis_py(cluster):
    files = cluster.certificates
    tls = {"ssl": True, "ssl_ca_certs": files.ca, "ssl_certfile": files.cert, "ssl_keyfile": files.key}
    return connect(cluster.nodes, username=USER, password=PASSWORD, **tls)


@contextmanager
def ioredis(cluster):
    files = cluster.certificates
    tls = {name: (files.directory / getattr(files, name)).read_text() for name in ("ca", "cert", "key")}
    options = {"redisOptions": {"tls": tls, "username": USER, "password": PASSWORD}}
    with start_script("ioredis_relay.mjs", json.dumps(options), cluster=cluster) as process:
        yield Relay(process)


@pytest.fixture(scope="module")
def certificates(workspace):
    return Certificates(workspace)


@pytest.mark.long
def test_stock_clients_with_a_user_go_through_a_rebalance_and_a_failover(workspace, certificates):
    with Nodes(workspace, certificates) as cluster, ExitStack() as stack:
        cluster.create(3)
        assert cluster.cli(cluster.nodes[0], "ACL", "SETUSER", USER, "on", f">{PASSWORD}", *RULES) == "OK"
        clients = [RedisCli(cluster), stack.enter_context(redis_py(cluster)), stack.enter_context(ioredis(cluster))]
        load = Load(cluster.nodes, writers=0)
        for number, (client, keys) in enumerate(zip(clients, (4, 30, 30), strict=True)):
            with pytest.raises(redis.RedisError, match="permissions"):
                client.get("not-for-the-user")
            writer = FixedClientWriter(client)
            writer.keys = [f"writer:{number}:{n}" for n in range(keys)]
            writer.known, writer.tried = dict.fromkeys(writer.keys, 0), dict.fromkeys(writer.keys, 0)
            load.writers.append(writer)
        with load:
            cluster.grow()
            load.await_progress()
            # The node that has joined last is the primary of some keys, so the clients have followed the moves.
            assert int(cluster.cli(cluster.nodes[3], "DBSIZE")) > 0
            cluster.nodes[3].kill()
            load.await_progress()
        for writer in load.writers:
            for key in writer.keys:
                writer.read(clients[1], key)
            assert writer.violations == []


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_openssl_negotiates_what_the_settings_allow(workspace, certificates, version):
    def connect_with(context, session=None):
        plain = socket.create_connection((harness.HOST, node.port), timeout=20)
        return context.wrap_socket(plain, server_hostname=harness.HOST, session=session, suppress_ragged_eofs=False)

    def greet(session=None):
        """Returns the session, whether it was resumed, and the cipher."""
        with connect_with(context, session) as client, client.makefile("rb") as replies:
            client.sendall(b"PING\r\n")
            assert replies.readline().startswith(b"-NOAUTH")
            met = client.session, client.session_reused, client.cipher()[0]
            client.sendall(b"QUIT\r\n")
            assert replies.read() == b"+OK\r\n", "and close_notify"
            return met

    def configure(*words):
        assert cluster.cli(node, "CONFIG", "SET", *words) == "OK"

    context = ssl.create_default_context(cafile=certificates.ca)
    context.load_cert_chain(certificates.cert, certificates.key)
    context.minimum_version = context.maximum_version = version
    with Nodes(workspace, certificates) as cluster:
        node = cluster.start()
        assert not greet(greet()[0])[1], "a client certificate is verified each time"
        configure("tls-auth-clients", "no")
        session, _, cipher = greet()
        assert "CHACHA20" not in cipher
        assert greet(session)[1]
        configure("tls-session-caching", "no")
        configure("tls-ciphers", "CHACHA20", "tls-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256")
        session, _, cipher = greet()
        assert "CHACHA20" in cipher
        assert not greet(session)[1]
        configure("tls-protocols", "TLSv1.2" if version == ssl.TLSVersion.TLSv1_3 else "TLSv1.3")
        with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
            connect_with(context)


@pytest.mark.long
def test_a_handshake_that_stalls_is_ended(workspace, certificates):
    with Nodes(workspace, certificates) as cluster:
        node = cluster.start()
        with socket.create_connection((harness.HOST, node.port), timeout=60) as stalled:
            stalled.sendall(b"\x16\x03\x01")
            assert cluster.cli(node, "PING") == "PONG"
            assert stalled.recv(1) == b""
        harness.eventually("the log says why", lambda: "it took longer than 10 s" in node.log_tail())


@pytest.mark.parametrize("policy", ["MinProtocol = TLSv1.3", "Protocol = -TLSv1.2"])
def test_the_systems_oldest_protocol_holds_unless_tls_protocols_is_set(tmp_path, policy):
    certificates, port, system = Certificates(tmp_path), harness.free_port(), tmp_path / "openssl.cnf"
    system.write_text(f"openssl_conf = a\n[a]\nssl_conf = b\n[b]\nsystem_default = c\n[c]\n{policy}\n")
    node = harness.carousel(tmp_path, settings=["--tls-port", port, "--tls-auth-clients", "no", *certificates.settings])
    node.argv = ["env", f"OPENSSL_CONF={system}", *node.argv]

    def negotiate(newest):
        context = ssl.create_default_context(cafile=certificates.ca)
        context.maximum_version = newest
        with context.wrap_socket(socket.create_connection((harness.HOST, port)), server_hostname=harness.HOST) as tls:
            return tls.version()

    with node.start():
        assert negotiate(ssl.TLSVersion.TLSv1_3) == "TLSv1.3"
        with pytest.raises(ssl.SSLError):
            negotiate(ssl.TLSVersion.TLSv1_2)
        assert harness.call(node.port, "CONFIG", "SET", "tls-protocols", "TLSv1.2 TLSv1.3") == b"+OK\r\n"
        assert negotiate(ssl.TLSVersion.TLSv1_2) == "TLSv1.2"
