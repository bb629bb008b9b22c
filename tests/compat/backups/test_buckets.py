"""Backups, archives and dumps in the bucket of a real S3 server."""

import hashlib
import random
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import buckets
import harness
import moments
from harness import admin, eventually
from moments import Load, Program, proxy, refusal, report

pytestmark = pytest.mark.usefixtures("stop_servers")

SHOP = "s3://bucket/shop"


@pytest.fixture
def server(tmp_path, monkeypatch):
    with buckets.Server(tmp_path) as server:
        use(monkeypatch, server.start().port)
        yield server


def use(monkeypatch, port):
    for name, value in buckets.variables(port).items():
        monkeypatch.setenv(name, value)


def archived_until(node):
    return report(node, "backups", SHOP)["archive"]["to_ms"] / 1000


@pytest.mark.parametrize(
    "is_disturbed", [False, pytest.param(True, marks=pytest.mark.long)], ids=["direct", "disturbed"]
)
def test_an_encrypted_archive_outlasts_all_nodes_and_local_files(tmp_path, server, monkeypatch, is_disturbed):
    home, key = tmp_path / "machines", tmp_path / "key.txt"
    source = harness.Cluster(home, shards=3, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3)
    proxy(source.nodes[0]).execute_command("ACL", "SETUSER", "shopkeeper", "on", ">opensesame")
    options = ["--encrypt-to", buckets.new_key(key)]
    with buckets.disturbing_proxy(server.port) as between, Load(source.nodes) as load:
        use(monkeypatch, between.server_port if is_disturbed else server.port)
        admin(source.nodes[0], "backup", SHOP, "--keep", "1d", *options)
        # The short --keep makes it take further bases, also after its first node has gone.
        command = ["archive", f"{SHOP}/archive", "--interval", "2s", "--keep", "16s", *options]
        with Program(home, source.nodes[0], *command) as program:
            program.says("archiving to")
            source.nodes[0].kill()
            eventually("a second base", lambda: program.output().count("copying all keys") > 1)
            load.await_writes()
            wanted = time.time() + 1
            eventually("that time is stored", lambda: archived_until(source.nodes[1]) > wanted)
        disaster = time.time()
        source.stop()
        shutil.rmtree(home)
        target = harness.Cluster(tmp_path / "new", shards=3, proxy=True).create(3).nodes[0]
        assert "--identity" in refusal(target, "restore", f"{SHOP}/latest")
        admin(target, "restore", SHOP, "--to", f"{wanted:.3f}", "--identity", key)
        load.check(target, wanted - 15 if is_disturbed else wanted - 2, wanted)
        admin(target, "restore", f"{SHOP}/latest", "--identity", key, "--replace", "--users")
        load.check(target, disaster - 15)
    assert len(between.faults) == (5 if is_disturbed else 0)
    assert "shopkeeper" in proxy(target).acl_users()
    stored = b"".join(path.read_bytes() for path in (server.directory / "bucket").rglob("*") if path.is_file())
    secrets = [b"account:", b"shopkeeper", hashlib.sha256(b"opensesame").hexdigest().encode()]
    assert b"age-encryption.org" in stored and not [secret for secret in secrets if secret in stored]


def test_a_large_backup_and_a_dump_pass_a_disturbing_proxy(tmp_path, server, monkeypatch):
    source, target = moments.lone(tmp_path, shards=3), moments.lone(tmp_path)
    values = {f"key{number}": random.randbytes(100_000) for number in range(200)}
    proxy(source).mset(values)
    with buckets.disturbing_proxy(server.port) as between:
        use(monkeypatch, between.server_port)
        for write, read in [(["backup"], ["restore"]), (["export", "--rdb"], ["import", "--rdb"])]:
            proxy(target).flushall()
            admin(source, *write, f"s3://bucket/{write[0]}")
            admin(target, *read, f"s3://bucket/{write[0]}")
            assert proxy(target).mget(*values) == list(values.values())
        assert "already holds a backup" in refusal(source, "backup", "s3://bucket/backup")


def test_an_outage_of_the_bucket_shows_in_the_age_and_loses_nothing(tmp_path, server, monkeypatch):
    source = moments.lone(tmp_path)
    with buckets.disturbing_proxy(server.port) as between, Load([source]) as load:
        use(monkeypatch, between.server_port)
        with Program(tmp_path, source, "archive", f"{SHOP}/archive", "--interval", "1s") as program:
            program.says("archiving to")
            between.is_down = True
            eventually("the age grows", lambda: moments.last_archived(source)["age_ms"] > 6000)
            during = time.time()
            between.is_down = False
            eventually("it catches up", lambda: moments.last_archived(source)["unix_ms"] > during * 1000)
            program.stop()
    use(monkeypatch, server.port)
    admin(source, "restore", SHOP, "--to", f"{during:.3f}", "--replace")
    load.check(source, during - 2, during)


@pytest.mark.long
def test_a_killed_backup_or_archive_leaves_nothing_that_only_looks_complete(tmp_path, server):
    source, target = moments.lone(tmp_path, shards=3), moments.lone(tmp_path)
    proxy(source).mset({f"key{number}": random.randbytes(100_000) for number in range(100)})
    seconds = report(source, "backup", SHOP, "--keep", "1d")["seconds"]
    with Load([source]) as load:
        for _ in range(harness.size(4, 40)):
            with Program(tmp_path, source, "backup", SHOP, "--keep", "1d"):
                time.sleep(random.uniform(0.3, 1.2) * seconds)
            with Program(tmp_path, source, "archive", f"{SHOP}/archive", "--interval", "1s"):
                time.sleep(random.uniform(0.3, 1.2) * (seconds + 1))
        with Program(tmp_path, source, "archive", f"{SHOP}/archive", "--interval", "1s") as program:
            program.says("archiving to")
            with Program(tmp_path, source, "archive", f"{SHOP}/archive", "--interval", "1s") as second:
                ended = eventually("one fails", lambda: [one for one in (program, second) if one.child.poll()])
                assert "another process has written" in ended[0].output()
                last = time.time()
                eventually("the other goes on", lambda: archived_until(source) > last)
    listed = report(source, "backups", SHOP)
    for name in [backup["name"] for backup in listed["backups"]] + ["archive"]:
        admin(source, "restore", "--check", f"{SHOP}/{name}")
    for name in listed["unfinished"]:
        assert "did not finish" in refusal(source, "restore", "--check", f"{SHOP}/{name}")
    admin(target, "restore", f"{SHOP}/latest")
    load.check(target, last - 2)


@pytest.mark.long
def test_a_repository_of_2500_objects_is_listed_whole(tmp_path, server):
    node = moments.lone(tmp_path)
    admin(node, "backup", tmp_path / "one")
    names = [f"2026-01-01T00{second // 60:02}{second % 60:02}Z" for second in range(2500)]

    def put(name):
        login = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{buckets.KEY_ID}:{buckets.SECRET}"]
        url = f"http://{server.address}/bucket/shop/{name}/manifest.json"
        upload = ["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-T", tmp_path / "one/manifest.json"]
        subprocess.run(["curl", "--fail", "--silent", *login, *upload, url], check=True)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(put, names))
    assert [backup["name"] for backup in report(node, "backups", SHOP)["backups"]] == names


def test_wrong_keys_and_places_fail_with_their_cause(tmp_path, server, monkeypatch):
    node = moments.lone(tmp_path)
    monkeypatch.chdir(tmp_path)
    for place, changed, cause in [
        ("s3://missing/x", {}, "NoSuchBucket"),
        ("ftp://bucket/x", {}, "s3://, gs:// or az://"),
        *[(url, {}, "s3://, gs:// or az://") for url in ("s3:/bucket/x", " s3://bucket/x", "s3+http://bucket/x")],
        ("s3://name:hunter2@bucket/x", {}, "environment variables"),
        ("s3://name:hunter2/hunter2@bucket/x", {}, "environment variables"),
        (SHOP, {"AWS_SECRET_ACCESS_KEY": "hunter2"}, "SignatureDoesNotMatch"),
        (SHOP, {"AWS_ALLOW_HTTP": "false"}, "plain HTTP"),
        (SHOP, {"CAROUSEL_ENCRYPT_TO": "AGE-SECRET-KEY-hunter2"}, "public key of age"),
    ]:
        with monkeypatch.context() as patched:
            for name, value in changed.items():
                patched.setenv(name, value)
            for command in ("backup", "archive"):
                said = refusal(node, command, place)
                assert cause in said and "hunter2" not in said
    assert not list(tmp_path.glob("*:"))
