"""What locks, sessions and deleted keys leave behind does not fill the memory."""

import pytest

import harness
import healing
from harness import eventually
from ports import Client, Error, info

pytestmark = pytest.mark.usefixtures("remove_nodes")


@pytest.mark.parametrize("members", [1, 3])
def test_the_events_of_released_locks_give_way_to_keys(tmp_path, members):
    nodes = healing.prepare(tmp_path, "--maxmemory", "16mb", "--maxmemory-policy", "allkeys-lru", count=members)
    node = healing.form(nodes)[0] if members > 1 else nodes[0].start()
    with Client(node.proxy_port) as client:
        assert client.call("SET", "cached", "kept") == "OK"
        assert client.call("CO.PUT", "{calm}", "VALUE", "kept")[0] == 1
        revision = client.call("CO.WATCH", "{calm}", 0)[0]
        # The names alone take twice the limit.
        for batch in range(harness.size(80, 400)):
            names = [f"{{{(100 * batch + n) % 1000}}}{batch}".ljust(2_000, ".") for n in range(100)]
            sessions = client.pipeline(*(["CO.OPEN", name, 60_000] for name in names))
            for command, *rest in (["CO.LOCK", 1], ["CO.CLOSE"]):
                replies = client.pipeline(*([command, *pair, *rest] for pair in zip(names, sessions, strict=True)))
                assert not [reply for reply in replies if isinstance(reply, Error)]
        assert client.call("MGET", "cached", "{calm}") == ["kept", "kept"]
        eventually("a late watcher is told", lambda: "COMPACTED" in str(client.call("CO.WATCH", "{calm}", 0)))
        assert client.call("CO.WATCH", "{calm}", revision) == [revision, []]
    if members > 1:
        healing.assert_healed(nodes, {"cached": "kept"})


def test_the_tables_of_emptied_databases_are_freed(tmp_path):
    node = healing.lone(tmp_path).start()

    def used_mib():
        return int(info(node, "memory")["used_memory_dataset"]) / (1 << 20)

    empty_mib = used_mib()
    for database in range(1, 16):
        with Client(node.port, database) as client:
            assert client.call("MSET", *(word for key in range(16_000) for word in (key, ""))) == "OK"
            assert client.call("FLUSHDB") == "OK"
    eventually("the memory is back", lambda: used_mib() < empty_mib + 1)
