"""A member that returns gets what it has missed from the logs, or whole copies if the logs lack it."""

import pytest

import harness
import healing
from healing import assert_healed, dataset, form, prepare, write
from ports import info

pytestmark = pytest.mark.usefixtures("remove_nodes")

KEYS = 4_000


@pytest.mark.parametrize("has_logs", [True, False], ids=["from the logs", "by transfers"])
def test_small_slots_catch_up(tmp_path, has_logs):
    *others, away = nodes = form(prepare(tmp_path))
    data = write(away, dataset("big", count=KEYS, value_bytes=4_000))
    harness.settled(nodes)
    away.stop()
    data |= write(others[0], {f"{{{key}}}missed": "small" for key in data})
    # The restart empties the tails in memory. Another number of shards also rewrites the logs.
    healing.kill(others)
    for node in others:
        node.argv += [] if has_logs else ["--shards", "3"]
    harness.start_all(others)
    healing.await_primaries(others[0], others)
    away.start()
    assert_healed(nodes, data)
    caught_up = sum(int(info(node, "everything")["log_catch_ups"]) for node in others)
    assert caught_up > KEYS / 2 if has_logs else caught_up == 0
