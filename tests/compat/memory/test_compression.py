"""`compress-values` on a lone node: both sizes, and the memory after a restart."""

import json
import random

import pytest

import harness
from harness import eventually
from ports import Client, ask, info

COUNT = 12_000


def sessions():
    """Values that repeat each other more than themselves."""
    dice = random.Random(1)
    fields = [dice.randbytes(8).hex() for _ in range(30)]
    documents = ({field: dice.randrange(1000) for field in fields} for _ in range(COUNT))
    return {f"session:{number}": json.dumps(document) for number, document in enumerate(documents)}


def store(node, values):
    """With `MSET`, whose keys are on several shards, and with `SET`."""
    pairs = list(values.items())
    with Client(node.port) as client:
        for first in range(0, len(pairs), 100):
            together = [word for pair in pairs[first : first + 50] for word in pair]
            single = [["SET", *pair] for pair in pairs[first + 50 : first + 100]]
            assert set(client.pipeline(["MSET", *together], *single)) == {"OK"}


def figure(node, name):
    return int(info(node, "memory")[name])


def await_compressed_values(node, least):
    eventually("the values are counted", lambda: figure(node, "compressed_values") >= least)


@pytest.fixture(autouse=True)
def only_the_setting_compresses(monkeypatch):
    monkeypatch.delenv("CAROUSEL_PLANTED_COMPRESSION", raising=False)


def test_the_setting_applies_to_later_writes_and_changes_no_reply():
    values = sessions()
    with harness.Workspace() as directory, harness.carousel(directory, shards=2).start() as node:
        store(node, values)
        eventually("the keys are counted", lambda: f"keys={COUNT}," in info(node, "keyspace").get("db0", ""))
        plain_bytes = figure(node, "used_memory_dataset")
        usage = ask(node.port, "MEMORY", "USAGE", "session:1")
        assert figure(node, "compressed_values") == figure(node, "mem_dictionaries") == 0

        assert ask(node.port, "CONFIG", "SET", "compress-values", "yes") == "OK"
        store(node, values)
        await_compressed_values(node, COUNT * 0.95)
        assert figure(node, "used_memory_dataset_full") == plain_bytes
        assert figure(node, "used_memory_dataset") < plain_bytes / 2
        assert figure(node, "mem_dictionaries") > 0
        assert ask(node.port, "MEMORY", "USAGE", "session:1") == usage
        assert ask(node.port, "MGET", *values) == list(values.values())

        assert ask(node.port, "FLUSHALL") == "OK"
        eventually("all is freed", lambda: figure(node, "compressed_values") == figure(node, "mem_dictionaries") == 0)


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_a_node_restarts_in_the_memory_that_it_ran_in(has_checkpoint):
    values = sessions()
    settings = ["--compress-values", "yes"]
    with harness.Workspace() as directory, harness.carousel(directory, shards=2, settings=settings).start() as node:
        store(node, values)
        await_compressed_values(node, COUNT * 0.95)
        if has_checkpoint:
            assert ask(node.port, "SAVE") == "OK"
        bytes_before = figure(node, "used_memory_dataset")
        node.kill()
        node.start()
        await_compressed_values(node, COUNT * 0.95)
        assert figure(node, "used_memory_dataset") <= bytes_before * 1.05
        assert ask(node.port, "MGET", *values) == list(values.values())
