"""`import` copies unsharded databases and the streams of Redis 8. Its verification finds what was missed."""

import pytest

import harness
import moments
from front import front
from importing import call, fill, following, pairs, run_import, source
from ports import Client
from test_import import origin, place, target

__all__ = ["origin", "place", "target"]


@pytest.mark.parametrize("unsharded", [0, 1])
def test_a_carousel_cluster_is_copied_whole_from_any_port(place, target, unsharded):
    cluster = harness.Cluster(place, proxy=True, replica=True).create(3)
    cluster.admin("database", "unshard", unsharded)
    first = cluster.nodes[0]
    for database in (0, 1):
        with Client(first.proxy_port, database) as client:
            assert set(client.pipeline(*(["SET", key, database] for key in range(100)))) == {"OK"}
    for port in [first.port, first.replica_port, *(node.proxy_port for node in cluster.nodes)]:
        report = moments.report(target, "import", "--from", f"{harness.HOST}:{port}", "--replace", "--verify")
        assert report["keys_written"] == report["verification"]["compared"] == 200
        for database in (0, 1):
            assert call(target, "MGET", *range(100), database=database) == [b"%d" % database] * 100


def test_verification_finds_a_database_that_the_source_does_not_list(origin, target):
    call(origin, "SET", "hidden", 1, database=9)
    with front(origin, {"INFO keyspace": b"# Keyspace\r\n"}) as address:
        report = moments.report(target, "import", "--from", address, "--scan", "--verify", code=3)
    assert report["verification"]["differences"] == [{"database": 9, "key": "hidden", "reason": "the target lacks it"}]


def test_verification_finds_that_a_scan_has_missed_keys(origin, target):
    fill(origin, 5)
    with front(origin, {"SCAN 0 COUNT 1000": [b"0", [b"key:1"]]}) as address:
        code, output, _ = run_import(target, "--from", address, "--scan", "--verify")
    assert code == 3 and "counts 4 keys in database 0" in output and "no differences" not in output


def test_verification_of_nothing_says_so(origin, target):
    code, output, _ = run_import(target, "--from", origin.address, "--verify")
    assert code == 0 and "no key was compared" in output and "no differences" not in output


def use_newer_streams(server):
    lines = [
        "XADD orders IDMP shop first * job 1",
        "XADD orders IDMP shop first * job 1",
        "XADD orders IDMPAUTO shop MAXLEN ~ 100 * job 2",
        "XCFGSET orders IDMP-DURATION 5000",
        "XADD orders IDMP shop third * job 3",
        *(f"XADD mails {number}-0 job {number}" for number in range(1, 10)),
        "XGROUP CREATE mails workers 0",
        "XREADGROUP GROUP workers first COUNT 7 STREAMS mails >",
        "XNACK mails workers FAIL IDS 2 6-0 1-0",
        "XNACK mails workers SILENT IDS 1 2-0",
        "XNACK mails workers FATAL IDS 1 3-0",
        "XNACK mails workers FAIL IDS 1 4-0 RETRYCOUNT 7",
        "XNACK mails workers FAIL IDS 1 9-0 FORCE",
        "XCLAIM mails workers second 0 6-0",
        # As in a stream that has come from Carousel.
        "XCLAIM mails workers carousel-released 0 5-0 TIME 0",
    ]
    for line in lines:
        call(server, *line.split())


def streams_in(server):
    """The entries, the delivery counts, and what another worker can claim."""
    counts = [(entry[0], entry[3]) for entry in call(server, "XPENDING", "mails", "workers", "-", "+", 100)]
    claimed = call(server, "XCLAIM", "mails", "workers", "third", 3_600_000, *range(1, 10), "JUSTID")
    assert len(claimed) == 6
    return (
        [pairs(call(server, "XINFO", "STREAM", key, "FULL"))[b"entries"] for key in ("orders", "mails")],
        counts,
        claimed,
    )


@pytest.mark.parametrize("way", ["snapshot", "scan", "dump", "log", "follow"])
def test_streams_with_producers_and_released_entries_arrive(place, target, way):
    origin = source(place, "redis 8", "--appendonly", "yes", "--appendfsync", "always").start()
    if way == "follow":
        with following(target, origin, "--verify") as running:
            running.expect("in sync")
            use_newer_streams(origin)
            report = running.finish()
        assert report["keys_recopied"] == 0
    else:
        use_newer_streams(origin)
        call(origin, "SAVE")
        arguments = {
            "snapshot": ["--from", origin.address],
            "scan": ["--from", origin.address, "--scan"],
            "dump": ["--rdb", origin.directory / "dump.rdb"],
            "log": ["--aof", origin.directory / "appendonlydir"],
        }
        report = moments.report(target, "import", *arguments[way], "--verify")
    assert streams_in(target) == streams_in(origin)
    assert any("IDMP" in note and '"orders"' in note for note in report["notes"])
    assert call(target, "XPENDING", "mails", "workers") == call(origin, "XPENDING", "mails", "workers")


def test_a_released_entry_that_was_deleted_stays_pending(origin, target):
    use_newer_streams(origin)
    with following(target, origin, "--verify") as running:
        running.expect("in sync")
        call(origin, "XDEL", "mails", "7-0")
        call(origin, "XNACK", "mails", "workers", "FAIL", "IDS", 1, "7-0")
        running.finish()
    assert len(call(target, "XPENDING", "mails", "workers", "7-0", "7-0", 1)) == 1


def test_a_user_of_one_database_can_copy_it(place, target):
    valkey = source(place, "valkey").start()
    call(valkey, "SET", "key", 1, database=2)
    call(valkey, "ACL", "SETUSER", "shop", "on", "nopass", "~*", "+@all", "db=2")
    login = ["--from-user", "shop", "--from-password", "any"]
    report = moments.report(target, "import", "--from", valkey.address, *login, "--scan", "--verify")
    assert report["keys_written"] == report["verification"]["compared"] == 1
