"""cluster-admin archive, and restore --to."""

import json
import random
import resource
import shutil
import signal
import time
from pathlib import Path

import pytest

import harness
import moments
from harness import admin, eventually
from moments import Load, Program, proxy, refusal, report

pytestmark = pytest.mark.usefixtures("stop_servers")


def last_moment(archive):
    return json.loads((archive / "archive.json").read_text())["unix_ms"] / 1000


def await_moment(archive, after=None):
    after = after or time.time()
    return eventually("the archive has a later moment", lambda: last_moment(archive) > after and last_moment(archive))


def test_a_flush_under_load_is_undone_into_another_size(tmp_path):
    source, archive = (
        harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3),
        tmp_path / "archive",
    )
    with Load(source.nodes) as load, Program(tmp_path, source.nodes[0], "archive", archive) as program:
        await_moment(archive)
        source.nodes[0].kill()
        load.await_writes()
        await_moment(archive, await_moment(archive) + 2)
        before = time.time()
        await_moment(archive)
        proxy(source.nodes[1]).flushall()
        await_moment(archive)
        program.stop()
    source.stop()
    target = harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(2).nodes[0]
    assert "chose the moment 20" in admin(target, "restore", archive, "--to", f"{before:.3f}")
    load.check(target, before - 2, before)
    assert "not empty" in refusal(target, "restore", archive)
    for time_outside, expected in [("1h ago", "begins at"), ("2999-01-01 10:00", "ends before"), ("soon", "10m ago")]:
        assert expected in refusal(target, "restore", archive, "--replace", "--to", time_outside)
    assert "another cluster" in refusal(target, "archive", archive)
    assert "not an archive" in refusal(target, "archive", target.directory)
    load.check(target, before - 2, before)


def test_an_archive_that_is_killed_ten_times_loses_nothing_and_names_damage(tmp_path):
    source, archive = moments.lone(tmp_path, shards=2), tmp_path / "archive"
    with Load([source]) as load:
        for _ in range(10):
            with Program(tmp_path, source, "archive", archive) as program:
                program.says("archiving to")
                assert "another process" in refusal(source, "archive", archive)
                time.sleep(random.random())
    with Program(tmp_path, source, "archive", archive) as program:
        program.says("archiving to").stop()
    assert sum("copying" in log.read_text() or "copied" in log.read_text() for log in tmp_path.glob("archive-*")) == 1
    admin(source, "restore", archive, "--replace")
    load.check(source, time.time())

    segment = archive / "0000000001.segment"
    whole = segment.read_bytes()
    middle = len(whole) // 2
    segment.write_bytes(whole[:middle])
    found = report(source, "restore", "--check", archive)
    assert not found["faults"] and f"{segment} ends early" in found["notes"][0]
    assert "ends early" in admin(source, "restore", archive, "--replace")
    load.check(source, found["covered"][-1]["to_ms"] / 1000 - 2)

    at = whole.index(b"account:", middle)
    segment.write_bytes(whole[:at] + b"A" + whole[at + 1 :])
    found = report(source, "restore", "--check", archive, code=3)
    assert len(found["faults"]) == 1 and str(segment) in found["faults"][0]
    assert str(segment) in refusal(source, "restore", archive, "--replace")
    last = found["covered"][-1]
    admin(source, "restore", archive, "--replace", "--to", last["to"])
    load.check(source, last["to_ms"] / 1000 - 2, last["to_ms"] / 1000)


def test_an_archive_prunes_and_goes_on_after_a_restart_of_its_source_and_a_full_disk(tmp_path):
    source, archive = moments.lone(tmp_path), tmp_path / "archive"
    client = proxy(source)
    client.execute_command("CO.PUT", "config", "VALUE", "v1")
    client.hset("hash", mapping=dict.fromkeys(range(1000), 1))
    client.hexpire("hash", 1000, 5)
    with Load([source]) as load:
        with Program(tmp_path, source, "archive", archive, "--keep", "2s") as program:
            first = await_moment(archive)
            source.kill()
            source.start()
            eventually("the first base is pruned", lambda: not (archive / "0000000001.base").exists())
            await_moment(archive)
            program.stop()
        assert report(source, "restore", "--check", archive)["covered"][0]["from_ms"] / 1000 > first

        def limit_files():
            harness.die_with_parent()
            signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
            resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20))

        with Program(tmp_path, source, "archive", archive, preexec_fn=limit_files, restore_signals=False) as program:
            program.says("archiving to")
            proxy(source).set("long", bytes(2 << 20))
            assert program.says("cannot write").child.wait(timeout=60) == 1
        report(source, "restore", "--check", archive)
    with Program(tmp_path, source, "archive", archive) as program:
        program.says("archiving to").stop()
    admin(source, "restore", archive, "--replace")
    load.check(source, time.time())
    client = proxy(source)
    assert (client.strlen("long"), client.hlen("hash")) == (2 << 20, 1000) and client.httl("hash", 5)[0] > 0
    assert client.execute_command("CO.GET", "config")[1][0][1] > 0


def test_an_archive_of_version_1_restores(tmp_path):
    target, archive = moments.lone(tmp_path), tmp_path / "archive"
    shutil.copytree(Path(__file__).parents[2] / "fixtures/archive-1", archive)
    [covered] = report(target, "restore", "--check", archive)["covered"]
    for time_wanted, expected in [(covered["from"], [b"a"]), (covered["to"], [b"a", b"b"])]:
        admin(target, "restore", archive, "--replace", "--users", "--to", time_wanted)
        assert proxy(target, db=2).lrange("list", 0, -1) == expected
        assert proxy(target).fcall("hello", 0) == b"hello" and "app" in proxy(target).acl_users()
        assert proxy(target, db=2).execute_command("FT._LIST") == [b"items"]
