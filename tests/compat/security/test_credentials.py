"""Certificates, secrets, passwords and users that operators bring along, and changing them while a cluster serves."""

import os
import stat
import subprocess

import pytest
import redis

import harness
from issuing import CA, LEAF, Issuer, as_flags
from load import Load, connect
from test_tls import ADMIN_PASSWORD, Nodes

OK = b"+OK\r\n"
LOCAL = (*LEAF, f"subjectAltName=IP:{harness.HOST}")


@pytest.fixture
def files(tmp_path):
    files = Issuer(tmp_path)
    files.issue("ca")
    return files


class Shown:
    """What `Nodes` needs to know of the certificates."""

    def __init__(self, files, own, trusted):
        settings = files.settings(own, trusted)
        self.settings = as_flags(settings)
        self.cert, self.key, self.ca = settings[1::2]
        self.flags = ["--tls", "--cacert", self.ca, "--cert", self.cert, "--key", self.key]


def start(workspace, *settings):
    node = harness.carousel(workspace)
    node.argv += settings
    node.answers = lambda: " is ready at " in node.log_tail()
    return node.start()


@pytest.mark.long
def test_a_cluster_changes_its_secret_and_its_ca_under_load(workspace, files):
    files.issue("new-ca")
    files.issue("old", "ca", LOCAL)
    files.issue("new", "new-ca", LOCAL)
    files.join("both", "ca", "new-ca")
    old, new = files.path("old.secret"), files.path("new.secret")
    for path in old, new:
        (files.directory / path).write_text(path)

    def configure(*settings):
        for node in cluster.nodes:
            assert cluster.cli(node, "CONFIG", "SET", *settings) == "OK"
            load.await_progress()

    with Nodes(workspace, Shown(files, "old", "both")) as cluster:
        cluster.admin("create", *(cluster.start("--cluster-secret-file", old).address for _ in range(3)))
        cluster.settled()
        for node in cluster.nodes:
            assert cluster.cli(node, "CONFIG", "SET", *files.settings("old", "ca")) == "OK"
        shown = cluster.certificates
        tls = {"ssl": True, "ssl_ca_certs": shown.ca, "ssl_certfile": shown.cert, "ssl_keyfile": shown.key}
        load = Load(cluster.nodes, writers=2, keys=20, password=ADMIN_PASSWORD, **tls)
        with load:
            configure("tls-ca-cert-file", files.path("both.crt"))
            configure(*files.settings("new", "both"))
            configure("cluster-secret-file", new, "cluster-second-secret-file", old)
            # It has only the old secret, and the others have both.
            cluster.start("--join", cluster.nodes[0].address, "--cluster-secret-file", old)
            cluster.settled()
            assert cluster.cli(cluster.nodes[3], "CONFIG", "SET", *files.settings("new", "both")) == "OK"
            configure("cluster-secret-file", new, "cluster-second-secret-file", "")
            cluster.certificates = Shown(files, "new", "new-ca")
            cluster.flags = cluster.certificates.flags
            configure("tls-ca-cert-file", files.path("new-ca.crt"))
            cluster.start("--join", cluster.nodes[0].address, "--cluster-secret-file", new)
            cluster.settled()
        assert load.errors() == []
        assert [writer.violations for writer in load.writers] == [[], []]
        with pytest.raises(redis.exceptions.RedisClusterException):
            connect(cluster.nodes, password=ADMIN_PASSWORD, **tls)
        late = cluster.start("--cluster-secret-file", old)
        with pytest.raises(AssertionError, match="different cluster secret"):
            cluster.admin("add-node", late.address)
        for settings, error in [
            (["cluster-secret-file", ""], "restart"),
            (["cluster-secret-file", old + "x"], "cannot"),
        ]:
            assert error in cluster.cli(late, "CONFIG", "SET", *settings)


@pytest.mark.parametrize("leaf", [{"extensions": (), "subject": harness.HOST}, {"extensions": (CA[0], LOCAL[1])}])
def test_unusual_certificates_work_between_nodes_and_in_cluster_admin(workspace, files, leaf):
    files.issue("middle", "ca", CA)
    files.issue("node", "middle", key="EC:P-521", **leaf)
    files.join("bundle", "middle", "ca")
    files.openssl("pkey", "-in", "node.key", "-aes256", "-passout", "pass:word", "-out", "locked.key")
    with Nodes(workspace, Shown(files, "node", "bundle")) as cluster:
        locked = ["--tls-client-cert-file", files.path("node.crt"), "--tls-client-key-file", files.path("locked.key")]
        nodes = [cluster.start(*locked, "--tls-client-key-file-pass", "word") for _ in range(2)]
        cluster.flags = [*cluster.flags[:-1], files.path("locked.key")]
        with pytest.raises(AssertionError, match=r"locked\.key is encrypted: give its password with --key-password"):
            cluster.admin("status")
        cluster.flags += ["--key-password", "word"]
        cluster.admin("create", "--replicas", "2", *(node.address for node in nodes))
        cluster.settled()
        with pytest.raises(AssertionError, match=r"not valid for the name 127\.0\.0\.2"):
            cluster.admin("--sni", "127.0.0.2", "status")


@pytest.mark.parametrize(("field", "user"), [("CN", "app"), ("URI", "spiffe://shop/cart")])
def test_a_certificate_logs_its_client_in(workspace, files, field, user):
    files.issue("node", "ca", LOCAL)
    files.issue("app", "ca", (*LEAF, "subjectAltName=URI:spiffe://shop/none,URI:spiffe://shop/cart"))
    with Nodes(workspace, Shown(files, "node", "ca")) as cluster:
        node = cluster.start("--tls-auth-clients-user", field, "--user", user, "on", "+acl|whoami")
        argv = ["redis-cli", "-h", harness.HOST, "-p", node.port, *Shown(files, "app", "ca").flags]
        assert harness.run_tool([*argv, "ACL", "WHOAMI"]).strip() == user
        assert "NOPERM" in harness.run_tool([*argv, "GET", "k"])
        assert cluster.cli(node, "ACL", "SETUSER", user, "off") == "OK"
        assert "NOAUTH" in harness.run_tool([*argv, "ACL", "WHOAMI"])
        assert "tls-cert" in cluster.cli(node, "ACL", "LOG", "1")


def test_passwords_may_hold_any_bytes(workspace, tmp_path):
    path = tmp_path / "carousel.conf"
    path.write_bytes(b'requirepass "\\xff\\x00s3cr3t"\nuser app on >caf\xe9-s3cr3t +ping\n')
    node = harness.carousel(workspace)
    node.argv.insert(1, str(path))
    first, second = b"\xff\0s3cr3t", b"\xf4\x8f\xbf\xbf \xfes3cr3t"
    for starts, password, following in (1, first, second), (2, second, None):
        node.answers = lambda starts=starts: node.log_tail().count(" is ready at ") == starts
        node.start()
        with harness.Raw(node.port) as raw:
            assert raw.call("AUTH", "app", b"caf\xe9-s3cr3t") == OK
            assert raw.call("AUTH", "default", b"\xfe" + password[1:]).startswith(b"-WRONGPASS")
            assert raw.call("AUTH", "default", password) == OK
            assert raw.call("CONFIG", "GET", "requirepass").endswith(b"\r\n" + password + b"\r\n")
            if following:
                assert raw.call("CONFIG", "SET", "requirepass", following) == OK
                assert raw.call("CONFIG", "REWRITE") == OK
        node.stop()
    assert "s3cr3t" not in node.log_tail()


def test_rules_may_name_every_command_of_redis_and_valkey(workspace, redis_8, valkey, tmp_path):
    names = set()
    for server in redis_8, valkey:
        client = redis.Redis(harness.HOST, server.port, decode_responses=True)
        names |= {name.lower() for name in client.command_list()} | {f"@{name}" for name in client.acl_cat()}
    (tmp_path / "users.acl").write_text(f"user app on nopass ~* {' '.join(f'-{name}' for name in names)} +get\n")
    node = start(workspace, "--aclfile", str(tmp_path / "users.acl"))
    with harness.Raw(node.port) as raw:
        assert b" -psync " in raw.call("ACL", "LIST")
        assert raw.call("ACL", "LOAD") == OK
        assert raw.call("ACL", "SETUSER", "app", "+psnyc").startswith(b"-ERR")
        assert (raw.call("AUTH", "app", "x"), raw.call("GET", "k")) == (OK, b"$-1\r\n")
    node.stop()
    assert node.log_tail().count("have no effect") == 1


def test_whole_slots_need_all_keys_or_a_rule_of_their_own(workspace):
    node = start(workspace)
    with harness.Raw(node.port) as admin:
        for rules, allowed in [
            ("+carousel", ""),
            ("+@all ~app:*", ""),
            ("+@admin (~* +get)", ""),
            ("+carousel|readslot +carousel", ""),
            ("+carousel|readslot", "READSLOT"),
            ("+@all %R~*", "READSLOT DIGEST"),
            ("+@all %W~* +carousel|digest", "DIGEST REVISION"),
            ("+carousel ~* -carousel|digest", "READSLOT REVISION"),
        ]:
            assert admin.call("ACL", "SETUSER", "app", "reset", "on", "nopass", *rules.split()) == OK
            with harness.Raw(node.port) as raw:
                assert raw.call("AUTH", "app", "x") == OK
                replies = {name: raw.call("CAROUSEL", name, 0, 0) for name in ("READSLOT", "DIGEST", "REVISION")}
            assert [name for name, reply in replies.items() if b"NOPERM" not in reply] == allowed.split(), rules
    node.stop()


def test_the_data_directory_is_private_even_if_it_was_not(workspace):
    def open_files():
        paths = [path for path in node.directory.rglob("*") if path.name != "notes"]
        assert len(paths) > 8
        return [path for path in paths if stat.S_IMODE(path.stat().st_mode) & 0o077]

    usual = os.umask(0)
    try:
        node = harness.carousel(workspace).start()
        with harness.Raw(node.port) as raw:
            assert [raw.call("SET", "k", "v"), raw.call("SAVE")] == [OK, OK]
        node.stop()
        assert open_files() == []
        (node.directory / "notes").write_text("not Carousel's")
        subprocess.run(["chmod", "-R", "a+rX", node.directory], check=True)
        node.start().stop()
    finally:
        os.umask(usual)
    assert open_files() == []
    assert (node.directory / "notes").stat().st_mode & 0o004
