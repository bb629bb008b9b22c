"""A standby, an archive and a feed position of the build in CAROUSEL_BEFORE_DIR continue with this one.

That build must speak peer protocol 5 or later. pytest collects this file only when it is named: `.ci/long upgrade`.
"""

import pytest

import harness
from harness import eventually
from test_source_disasters import KEYS, Readers, Source, values
from upgrade import BEFORE, CURRENT, start

pytestmark = pytest.mark.usefixtures("remove_nodes")


def await_and_stop(readers, value):
    def changed():
        return {line["key"] for line in readers.reported("change") if value[-1] in line["arguments"][-1:]}

    eventually("the standby has it", lambda: values(readers.standby) == {value.encode()})
    eventually("the archive has it", lambda: readers.restored() == {value.encode()})
    eventually("the feed has it", lambda: changed() >= set(KEYS))
    for program in (readers.follower, readers.archive, readers.feed):
        program.stop()


@pytest.mark.parametrize("count", [1, 3])
def test_readers_continue_after_an_upgrade(tmp_path, monkeypatch, count):
    monkeypatch.setattr(harness, "BIN_DIR", BEFORE)
    source = Source(tmp_path, count)
    with Readers(tmp_path, source) as readers:
        assert source.node.argv[0] == str(BEFORE / "carousel-server")
        readers.start()
        eventually("the feed has begun", (tmp_path / "cursor").exists)
        readers.follower.says("follows")
        source.append("b")
        await_and_stop(readers, "ab")

        monkeypatch.setattr(harness, "BIN_DIR", CURRENT)
        for node in (readers.standby, readers.scratch, *source.nodes):
            node.stop()
            start(node, CURRENT)
            if count > 1:
                harness.settled(source.nodes)
        source.append("c")
        readers.start()
        # The nodes keep past changes in memory only.
        eventually("the feed goes on", lambda: readers.reported("gap") or readers.reported("change"))
        source.append("d")
        await_and_stop(readers, "abcd")
