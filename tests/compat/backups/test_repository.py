"""Repositories, encryption and pipes on this machine, and what the cluster knows of its backups."""

import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

import buckets
import harness
import moments
from harness import admin, eventually
from moments import Program, proxy, refusal, report
from ports import ask

pytestmark = pytest.mark.usefixtures("stop_servers")

FIXTURE = Path(__file__).parents[2] / "fixtures/repository-2"


def name_of(backup):
    return Path(backup["directory"]).name


def test_retention_deletes_only_the_old_and_the_abandoned_backups_of_its_source(tmp_path):
    node, other, shop = moments.lone(tmp_path), moments.lone(tmp_path), tmp_path / "shop"
    foreign = name_of(report(other, "backup", shop, "--keep", "1d"))
    old, abandoned, running = (name_of(report(node, "backup", shop, "--keep", "1d")) for _ in range(3))
    (shop / old / "notes.txt").write_text("not ours")
    for name in (abandoned, running):
        (shop / name / "manifest.json").unlink()
    for path in (shop / abandoned).iterdir():
        os.utime(path, (0, time.time() - 90_000))
    newest = report(node, "backup", shop, "--keep", "1ms")
    assert newest["deleted"] == [old, abandoned]
    assert [path.name for path in (shop / old).iterdir()] == ["notes.txt"] and not (shop / abandoned).exists()
    listed = report(node, "backups", shop)
    assert [backup["name"] for backup in listed["backups"]] == [foreign, name_of(newest)]
    assert running in listed["unfinished"]


def test_restore_takes_the_latest_state_a_name_or_a_time_and_lists_flushes(tmp_path):
    node, target, shop = moments.lone(tmp_path), moments.lone(tmp_path), tmp_path / "shop"
    ask(node.port, "SET", "state", "first")
    first = report(node, "backup", shop, "--keep", "1d")
    ask(node.port, "SET", "state", "archived")
    with Program(tmp_path, node, "archive", shop / "archive") as program:
        program.says("archiving to")
        ask(node.port, "FLUSHALL")
        [flush] = eventually(
            "the flush is listed", lambda: report(node, "restore", "--check", shop / "archive")["flushes"]
        )
        program.stop()
    ask(node.port, "SET", "state", "last")
    admin(node, "backup", shop, "--keep", "1d")
    for choice, state in [
        ([shop / "latest"], "last"),
        ([first["directory"]], "first"),
        ([shop, "--to", f"{first['moment_ms'] / 1000 + 0.002:.3f}"], "first"),
        ([shop, "--to", flush["after"]], "archived"),
    ]:
        admin(target, "restore", *choice, "--replace")
        assert ask(target.port, "GET", "state") == state
    assert "is a repository" in refusal(target, "restore", shop, "--replace")
    assert "nothing from before" in refusal(target, "restore", shop, "--replace", "--to", "1h ago")


def test_latest_takes_an_archive_that_was_given_the_repository_itself(tmp_path):
    node, target, shop = moments.lone(tmp_path), moments.lone(tmp_path), tmp_path / "shop"
    with Program(tmp_path, node, "archive", shop) as program:
        program.says("archiving to")
        admin(node, "backup", shop, "--keep", "1d")
        ask(node.port, "SET", "state", "archived")
        written = time.time()
        eventually("a later moment", lambda: moments.last_archived(node)["unix_ms"] > written * 1000)
        program.stop()
    admin(target, "restore", shop / "latest")
    assert ask(target.port, "GET", "state") == "archived"


def test_latest_is_neither_a_name_nor_the_backup_of_an_empty_successor(tmp_path):
    node, successor, shop = moments.lone(tmp_path), moments.lone(tmp_path), tmp_path / "shop"
    ask(node.port, "SET", "state", "real")
    real = report(node, "backup", shop, "--keep", "1d")
    assert "stands for its latest state" in refusal(node, "backup", shop / "latest")
    admin(successor, "backup", shop, "--keep", "1d")
    assert f"{name_of(real)} with 1 key" in refusal(node, "restore", shop / "latest", "--replace")
    admin(successor, "restore", shop, "--to", f"{real['moment_ms'] / 1000 + 0.002:.3f}")
    assert ask(node.port, "GET", "state") == ask(successor.port, "GET", "state") == "real"


def test_an_encrypted_archive_does_not_go_on_without_encryption(tmp_path):
    node, archive, key = moments.lone(tmp_path), tmp_path / "archive", tmp_path / "key"
    with Program(tmp_path, node, "archive", archive, "--encrypt-to", buckets.new_key(key)) as program:
        program.says("archiving to").stop()
    assert "is encrypted" in refusal(node, "archive", archive)
    said = refusal(node, "restore", "--check", archive, "--identity", "AGE-SECRET-KEY-1HUNTER2")
    assert "name of a file" in said and "HUNTER2" not in said


def test_a_wrong_key_or_a_changed_file_is_found_before_anything_is_deleted(tmp_path):
    node, backup, key, wrong = moments.lone(tmp_path), tmp_path / "backup", tmp_path / "key", tmp_path / "wrong"
    buckets.new_key(wrong)
    ask(node.port, "FT.CREATE", "secret-index", "SCHEMA", "name", "TAG")
    ask(node.port, "SET", "key", "saved")
    admin(node, "backup", backup, "--encrypt-to", buckets.new_key(key))
    assert not any(b"secret-index" in path.read_bytes() for path in backup.iterdir())
    data = backup / "data.rdb.zst.age"
    assert subprocess.check_output([buckets.AGE, "-d", "-i", key, data]).startswith(b"\x28\xb5\x2f\xfd")
    assert "only its digests" in admin(node, "restore", "--check", backup)
    ask(node.port, "SET", "key", "precious")
    assert "another key" in refusal(node, "restore", backup, "--replace", "--identity", wrong)
    whole = data.read_bytes()
    data.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    assert "damaged" in refusal(node, "restore", backup, "--replace", "--identity", key)
    assert ask(node.port, "GET", "key") == "precious"
    data.write_bytes(whole)
    key.write_bytes(key.read_text().replace("\n", "\r\n").encode("utf-8-sig"))
    admin(node, "restore", backup, "--replace", "--identity", key)
    assert ask(node.port, "GET", "key") == "saved" and ask(node.port, "FT._LIST") == ["secret-index"]


@pytest.mark.parametrize("is_encrypted", [False, True], ids=["files", "pieces"])
def test_an_archive_leaves_out_a_database_and_keeps_the_keys_that_move_from_it(tmp_path, is_encrypted):
    node, target, archive, key = moments.lone(tmp_path), moments.lone(tmp_path), tmp_path / "a", tmp_path / "key"
    encryption = ["--encrypt-to", buckets.new_key(key)]
    proxy(node, db=1).mset({"cached": 1, "promoted": 2})
    proxy(node).mset({"kept": 3, "demoted": 4})
    with Program(
        tmp_path, node, "archive", archive, "--leave-out", 1, "--interval", "1s", *encryption * is_encrypted
    ) as program:
        program.says("archiving to")
        proxy(node, db=1).move("promoted", 0)
        eventually("a new base", lambda: program.output().count("copying all keys") == 2)
        proxy(node).move("demoted", 1)
        moved = time.time()
        eventually("a later moment", lambda: moments.last_archived(node)["unix_ms"] > moved * 1000)
        program.stop()
    assert "leaves out database 1" in admin(target, "restore", archive, "--identity", key)
    assert sorted(proxy(target).keys()) == [b"kept", b"promoted"] and proxy(target, db=1).dbsize() == 0


def test_a_dump_goes_through_a_pipe(tmp_path):
    source, target = moments.lone(tmp_path), moments.lone(tmp_path)
    ask(source.port, "SET", "key", "value")
    export = subprocess.run(harness.admin_argv(source, "export", "--rdb", "-"), cwd=tmp_path, capture_output=True)
    assert export.returncode == 0 and b"exported 1 key" in export.stderr and not (tmp_path / "-").exists()
    subprocess.run(harness.admin_argv(target, "import", "--rdb", "-"), input=export.stdout, check=True)
    assert ask(target.port, "GET", "key") == "value"


def test_every_node_knows_the_last_backup_also_after_a_restart(tmp_path):
    cluster = harness.Cluster(tmp_path, shards=3).create(3, "--standalone")
    assert "last_backup" not in cluster.status()
    nodes = f"{harness.HOST}:{harness.free_port()},{cluster.nodes[1].address}"
    argv = [harness.BIN_DIR / "cluster-admin", "--node", nodes, "backup", tmp_path / "b", "--json"]
    backup = json.loads(subprocess.check_output(argv))
    eventually("all have noted it", lambda: all((node.directory / "stored-moments").exists() for node in cluster.nodes))
    for node in cluster.nodes:
        node.kill()
    harness.start_all(cluster.nodes)
    cluster.settled()
    assert cluster.status()["last_backup"]["unix_ms"] == backup["moment_ms"]
    assert "last backup: " in cluster.admin("status") and "last backup: " in moments.run(cluster.nodes[2], "doctor")[1]


@pytest.mark.parametrize("name", ["2027-01-09T000000Z", "archive"])
def test_a_repository_of_version_2_restores(tmp_path, name):
    node = moments.lone(tmp_path)
    repository = shutil.copytree(FIXTURE, tmp_path / "shop")
    admin(node, "restore", repository / name, "--identity", repository / "test-key.txt")
    assert ask(node.port, "LRANGE", "list", 0, -1) == (["a", "b"] if name == "archive" else ["a"])
