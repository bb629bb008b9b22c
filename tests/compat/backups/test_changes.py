"""cluster-admin changes."""

import json
import signal

import pytest

import harness
import moments
from harness import admin, eventually
from moments import Program, proxy, refusal

pytestmark = pytest.mark.usefixtures("stop_servers")


def lines(program, kind):
    whole = [json.loads(line) for line in program.output().split("\n")[:-1]]
    return [line for line in whole if line["type"] == kind]


def test_changes_are_complete_and_in_order_through_a_move_a_failover_and_a_restart(tmp_path):
    source, keys, seen = (
        harness.Cluster(tmp_path, lease_ms=harness.SHORT_LEASE_MS, proxy=True).create(3),
        [f"order:{number}" for number in range(30)],
        {},
    )
    first, cursor = source.nodes[0], tmp_path / "cursor"
    command = (tmp_path, first, "changes", "--match", "order:*", "--cursor-file", cursor)

    def write(rounds):
        with proxy(first) as client:
            for key in [*keys, "other"] * rounds:
                client.incr(key)

    def has_all(program, count):
        return sum(line["arguments"] == [str(count)] for line in lines(program, "change")) == len(keys)

    with Program(*command) as before:
        eventually("the feed has begun", cursor.exists)
        write(5)
        admin(first, "migrate", "--slots", "0-8000", "--to", source.nodes[1].address, "--wait")
        write(5)
        eventually("the changes arrive", lambda: has_all(before, 10))
    write(5)
    source.nodes[1].kill()
    write(5)
    with Program(*command) as after:
        eventually("the changes arrive", lambda: has_all(after, 20))
        after.stop()
    for program in (before, after):
        assert lines(program, "gap") == []
        for line in lines(program, "change"):
            value = int(line["arguments"][0])
            assert value == seen.get(line["key"], 0) + 1 or (program is after and value <= 10), line
            seen[line["key"]] = value
    assert seen == dict.fromkeys(keys, 20)


def test_lines_name_the_change_and_a_gap_is_reported(tmp_path):
    node, other = moments.lone(tmp_path), moments.lone(tmp_path)
    client = proxy(node, db=2)
    with Program(tmp_path, node, "changes", "--database", 2) as program:
        cursor = eventually("the feed has begun", lambda: lines(program, "cursor"))[0]["cursor"]
        proxy(node).set("elsewhere", 1)
        client.pipeline().set(b"{k}\xff", "v").hset("{k}h", "f", 1).delete("{k}h").execute()
        changes = eventually("the changes arrive", lambda: lines(program, "change"))
        assert changes[0]["key"] == {"base64": "e2t9/w=="} and changes[0]["arguments"] == ["v"]
        assert (changes[-1]["key"], changes[-1]["operation"], changes[-1]["database"]) == ("{k}h", "del", 2)
        program.child.send_signal(signal.SIGSTOP)
        client.config_set("feed-backlog", "1mb")
        for _ in range(40):
            client.set("{k}long", bytes(100_000))
        program.child.send_signal(signal.SIGCONT)
        assert eventually("the gap is reported", lambda: lines(program, "gap"))[0]["slots"] == [changes[0]["slot"]]
    node.kill()
    with Program(tmp_path, node.start(), "changes", "--cursor", cursor) as program:
        assert changes[0]["slot"] in eventually("the gap is reported", lambda: lines(program, "gap"))[0]["slots"]
    assert "another cluster" in refusal(other, "changes", "--cursor", cursor)
    assert "not a complete cursor" in refusal(node, "changes", "--cursor", cursor[:-9])
