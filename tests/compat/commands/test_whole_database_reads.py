"""`DBSIZE`, `KEYS` and `RANDOMKEY` of a lone node show one moment, although they read its shards in turn."""

from concurrent.futures import ThreadPoolExecutor

import harness
from ports import Client, ask

NAMES = [f"name:{number}" for number in range(12)]
ROUNDS = harness.size(60, 2_000)


def test_a_key_that_is_renamed_across_shards_is_always_seen_once(tmp_path):
    def rename():
        with Client(node.port) as client:
            while not all(reader.done() for reader in readers):
                client.pipeline(*(["RENAME", NAMES[at - 1], name] for at, name in enumerate(NAMES)))

    def read():
        with Client(node.port) as client:
            for _ in range(ROUNDS):
                replies = client.pipeline(*[["DBSIZE"], ["KEYS", "*"], ["RANDOMKEY"]] * 20)
                assert set(replies[::3]) == {1} and set(map(len, replies[1::3])) == {1}
                assert set(replies[2::3]) <= set(NAMES)

    with harness.carousel(tmp_path, shards=3).start() as node, ThreadPoolExecutor(4) as pool:
        ask(node.port, "SET", NAMES[-1], 1)
        readers = [pool.submit(read) for _ in range(3)]
        for done in [pool.submit(rename), *readers]:
            done.result()
