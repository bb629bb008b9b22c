"""`FT.INFO` has the fields, order and types of the replies of Redis in `ft-info/`."""

import json
from pathlib import Path

import pytest

from importing import pairs
from ports import Client

RECORDED = {path.stem: json.loads(path.read_text()) for path in Path(__file__).parent.glob("ft-info/*.json")}


@pytest.fixture
def client(lone):
    with Client(lone.port) as client:
        assert client.call("FLUSHALL") == "OK"
        yield client


@pytest.mark.parametrize("name", sorted(RECORDED))
def test_the_reply_has_the_form_of_redis(client, name):
    assert client.call(*RECORDED[name]["create"]) == "OK"
    ours, theirs = pairs(client.call("FT.INFO", name)), pairs(RECORDED[name]["info"])
    assert list(ours) == [*theirs, "vectors_not_in_graph"]
    assert [field for field in theirs if type(ours[field]) is not type(theirs[field])] == []
    for field in ("index_definition", "number_of_uses", "Index Errors", "field statistics"):
        assert ours[field] == theirs[field]
    for own, recorded in zip(ours["attributes"], theirs["attributes"], strict=True):
        # Redis adds UNF to some sortable attributes, and the recorded version has no ef_runtime.
        assert (own[:-2] if "ef_runtime" in own else own) == [word for word in recorded if word != "UNF"]

    _, as_map, pong = client.pipeline(["HELLO", 3], ["FT.INFO", name], ["PING"])
    assert (as_map[::2], pong) == (list(ours), "PONG")
    assert pairs(as_map)["field statistics"] == theirs["field statistics"]


def test_the_uses_of_an_index_are_counted_until_it_is_dropped(client):
    for other in ("first", "second"):
        assert client.call("FT.CREATE", "used", "SCHEMA", "t", "TAG") == "OK"
        assert client.call("FT.SEARCH", "used", "*") == [0]
        assert client.call("FT.CREATE", other, "SCHEMA", "t", "TAG") == "OK"
        assert pairs(client.call("FT.INFO", "used"))["number_of_uses"] == 2
        assert client.call("FT.DROPINDEX", "used") == "OK"
