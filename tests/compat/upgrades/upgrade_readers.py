"""A standby, an archive and a feed of the last release in CAROUSEL_BEFORE_DIR go on through an upgrade under load.

It needs that second build, so pytest collects this file only when it is named: `.ci/long upgrade`.
"""

import time

import pytest

import harness
from harness import eventually
from moments import Load
from releases import BEFORE, CURRENT, SHARDS, start
from test_source_disasters import KEYS, Readers, Source, values

pytestmark = pytest.mark.usefixtures("remove_nodes")


def numbers_in_feed(readers):
    """Those that the load has written to the key `a`."""
    return {int(line["arguments"][-1]) for line in readers.reported("change") if line["key"] == "a"}


def await_load_in_feed(readers, load):
    """Until the feed has a write that was sent after this call, and so is past any gap."""
    last_sent = len(load.sent)
    eventually("the feed goes on", lambda: max(numbers_in_feed(readers), default=0) > last_sent)


def await_and_stop(readers, value):
    def changed():
        return {line["key"] for line in readers.reported("change") if value[-1] in line["arguments"][-1:]}

    eventually("the standby has it", lambda: values(readers.standby) == {value.encode()})
    eventually("the archive has it", lambda: readers.restored() == {value.encode()})
    eventually("the feed has it", lambda: changed() >= set(KEYS))
    for program in (readers.follower, readers.archive, readers.feed):
        program.stop()


def assert_copies_hold(readers, load, until):
    for node in (readers.standby, readers.scratch):
        load.check(node, has_before=until)


@pytest.mark.parametrize("count", [1, 3])
def test_readers_go_on_through_an_upgrade_and_are_upgraded_last(tmp_path, monkeypatch, count):
    monkeypatch.setattr(harness, "BIN_DIR", BEFORE)
    source = Source(tmp_path, count, "--shards", SHARDS)
    with Readers(tmp_path, source) as readers, Load(source.nodes) as load:
        assert source.node.argv[0] == str(BEFORE / "carousel-server")
        readers.start()
        readers.follower.says("follows")
        await_load_in_feed(readers, load)
        followed_since = time.time()

        # A standby is upgraded before its source.
        for node in (readers.standby, readers.scratch, *source.nodes):
            node.stop()
            start(node, CURRENT)
            if count > 1:
                harness.settled(source.nodes)
            load.await_writes()
        await_load_in_feed(readers, load)
        upgraded_at = time.time()
        source.append("b")
        await_and_stop(readers, "ab")
        assert_copies_hold(readers, load, upgraded_at)
        # The nodes keep past changes in memory only, so a restart may cost the feed some. It must then say so.
        expected = {number for number, at in load.acknowledged.copy().items() if at < upgraded_at}
        missed = {number for number in expected - numbers_in_feed(readers) if load.sent[number] > followed_since}
        assert not missed or readers.reported("gap")

        monkeypatch.setattr(harness, "BIN_DIR", CURRENT)
        source.append("c")
        readers.start()
        await_load_in_feed(readers, load)
        resumed_at = time.time()
        source.append("d")
        await_and_stop(readers, "abcd")
        assert_copies_hold(readers, load, resumed_at)
