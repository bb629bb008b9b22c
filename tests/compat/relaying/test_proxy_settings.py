"""The proxy port with TLS, on a lone node, and with settings that a node must refuse."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

import harness
from harness import Raw
from test_acl import OK
from test_tls import ADMIN_PASSWORD, Certificates, Nodes

VALUES = {f"key{n}": str(n) for n in range(20)}


@pytest.fixture(scope="module")
def files(workspace):
    return Certificates(workspace)


def client(port, files=None, **options):
    if files:
        options |= {"ssl": True, "ssl_ca_certs": files.ca, "ssl_certfile": files.cert, "ssl_keyfile": files.key}
    return redis.Redis(harness.HOST, port, decode_responses=True, socket_timeout=30, retry=None, **options)


def test_the_proxy_port_of_tls_only_nodes_requires_tls_and_the_password(workspace, files):
    ports = [harness.free_port() for _ in range(3)]
    with Nodes(workspace, files) as cluster:
        cluster.admin("create", *(cluster.start("--proxy-port", str(port)).address for port in ports))
        cluster.settled()
        with client(ports[0], files, password=ADMIN_PASSWORD) as writer:
            assert writer.mset(VALUES)
        with client(ports[1], files, password=ADMIN_PASSWORD) as reader:
            assert {key: reader.get(key) for key in reader.scan_iter()} == VALUES
        with client(ports[2], files) as stranger, pytest.raises(redis.AuthenticationError):
            stranger.mget(VALUES)
        with Raw(ports[2]) as plain:
            assert OK not in plain.exchange(harness.encode(["AUTH", ADMIN_PASSWORD]))


def test_nodes_serve_a_plain_and_a_tls_proxy_port_side_by_side(tmp_path, remove_nodes, files):
    cluster, tls_ports = harness.Cluster(tmp_path, proxy=True), harness.free_ports(3)
    settings = [["--tls-port", harness.free_port(), "--proxy-tls-port", port, *files.settings] for port in tls_ports]
    cluster.form([cluster.new_node(settings=own) for own in settings])
    with client(tls_ports[0], files) as secure, client(cluster.nodes[1].proxy_port) as plain:
        assert secure.info()["redis_mode"] == "standalone"
        assert secure.mset(VALUES)
        assert plain.mget(VALUES) == [secure.get(key) for key in VALUES] == list(VALUES.values())


@pytest.mark.parametrize("appendonly", [True, False], ids=["with a log", "without a log"])
def test_a_lone_node_has_the_same_keys_on_both_ports(workspace, appendonly):
    node = harness.carousel(workspace, shards=2, appendonly=appendonly, proxy=True).start()
    with node, client(node.proxy_port) as proxy, client(node.port) as direct:
        assert proxy.mset(VALUES)
        assert direct.mget(VALUES) == list(VALUES.values())
        assert proxy.rename("key1", "renamed")
        assert proxy.eval("return redis.call('INCRBY', KEYS[1], redis.call('GET', ARGV[1]))", 1, "key2", "key3") == 5
        with proxy.pipeline() as pipe, pytest.raises(redis.WatchError):
            pipe.watch("key4", "key5")
            direct.incr("key5")
            pipe.multi()
            pipe.delete(*VALUES).execute()
        direct.rpush("queue", "job")
        assert tuple(proxy.blpop(["empty", "queue"], 30)) == ("queue", "job")
        assert proxy.dbsize() == len(VALUES)
        assert direct.mget("key1", "renamed", "key2") == [None, "1", "5"]
        with pytest.raises(redis.ResponseError):
            proxy.config_set("proxy-port", 0)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("--proxy-port {port}", "is also used by port"),
        ("--proxy-port {peer}", "is also used by peer-port"),
        ("--proxy-port {other} --admin-port {other}", "is also used by admin-port"),
        ("--proxy-port {other} --replica-port {other}", "replica-port"),
        ("--proxy-tls-port {other}", "proxy-tls-port needs tls-port"),
        ("--proxy-port 65536", "proxy-port"),
    ],
)
def test_a_node_refuses_to_start_with_a_bad_proxy_port(workspace, settings, message):
    node = harness.carousel(workspace)
    ports = {"port": node.port, "peer": node.port + harness.PEER_PORT_OFFSET, "other": harness.free_port()}
    node.argv += settings.format(**ports).split()
    status, said = node.refuses_to_start()
    assert status != 0 and message in said


def test_a_node_refuses_to_start_if_another_process_has_its_proxy_port(workspace, redis_server):
    node = harness.carousel(workspace)
    node.argv += ["--proxy-port", str(redis_server.port)]
    status, said = node.refuses_to_start()
    assert status != 0 and "proxy-port" in said and str(redis_server.port) in said


def test_a_script_on_the_client_port_is_atomic_beside_a_held_key_of_its_slot(workspace):
    spin = "for _ = 1, 2e6 do end"
    hold = f"{spin} redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)"
    write = f"redis.call('SET', KEYS[1], 'half') {spin} redis.call('SET', KEYS[1], 'whole')"
    node = harness.carousel(workspace, shards=2, proxy=True).start()

    def repeat(port, *script):
        with client(port) as own:
            for _ in range(30):
                own.eval(*script)

    with node, ThreadPoolExecutor(2) as pool, client(node.port) as reader:
        holder = pool.submit(repeat, node.proxy_port, hold, 2, "{a}held", "elsewhere")
        writer = pool.submit(repeat, node.port, write, 1, "{a}written")
        while not writer.done():
            assert reader.get("{a}written") != "half"
        holder.result()
        writer.result()


@pytest.mark.parametrize("others", [[], ["elsewhere"]], ids=["one slot", "copies"])
def test_the_replies_of_a_transaction_are_bounded(workspace, others):
    node = harness.carousel(workspace, proxy=True).start()
    with node, client(node.proxy_port) as proxy, proxy.pipeline() as pipe:
        proxy.config_set("client-output-buffer-limit", "normal 4mb 0 0")
        proxy.set("big", "x" * 1_500_000)
        for _ in range(8):
            pipe.eval("return redis.call('GET', KEYS[1])", 1 + len(others), "big", *others)
        with pytest.raises(redis.ResponseError, match="LIMIT" if others else "reply is too long"):
            pipe.execute()
