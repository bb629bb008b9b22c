"""`import` copies search indexes, or names them.

`search/ft-info/` has replies of Redis, each with the command that made the index.
"""

import json
import struct
from pathlib import Path

import pytest

import harness
import moments
import rdb
from front import front
from importing import call, following, pairs
from test_import import origin, place, target

__all__ = ["origin", "place", "target"]

FT_INFO = Path(__file__).parents[1] / "search/ft-info"
RECORDED = {path.stem: json.loads(path.read_text()) for path in FT_INFO.glob("*.json")}
DOCUMENTS = 300
QUERIES = [
    ("hashes", "die Häuser @tags:{Red}", "SORTBY", "price"),
    ("hashes", "@sku:c7 | @price:[-5 3]", "SORTBY", "price"),
    ("hashes", "@place:[1 1 50 km]", "SORTBY", "price"),
    ("json", "@roles:{r1} @age:[10 200]", "SORTBY", "age"),
    ("vectors", "*=>[KNN 5 @exact $v AS d]", "PARAMS", 2, "v", struct.pack("<3d", 7.2, 0, 0), "SORTBY", "d"),
    ("vectors", "*=>[KNN 1 @near $v]", "PARAMS", 2, "v", struct.pack("<4f", 3, 1, 0, 0)),
]


def fill(node, database=0):
    with moments.proxy(node, db=database).pipeline(transaction=False) as pipeline:
        for recorded in RECORDED.values():
            pipeline.execute_command(*recorded["create"])
        for n in range(DOCUMENTS):
            item = {
                "title": "Haus",
                "code": f"c{n}",
                "tags": "Red;a" if n % 2 else "red",
                "price": n,
                "place": f"{n / 10},1",
            }
            pipeline.hset(f"item:{n}", mapping=item)
            user = {"name": f"name {n}", "roles": [f"r{n % 3}"], "age": n}
            pipeline.execute_command("JSON.SET", f"user:{n}", "$", json.dumps(user))
            pipeline.hset(
                f"doc:{n}", mapping={"near": struct.pack("<4f", n, 1, 0, 0), "exact": struct.pack("<3d", n, 0, 0)}
            )
        pipeline.execute()


def answers(node, database=0):
    with moments.proxy(node, db=database) as client:
        found = [client.execute_command("FT.SEARCH", *query, "NOCONTENT", "DIALECT", 2) for query in QUERIES]
    assert all(0 < reply[0] < DOCUMENTS for reply in found)
    return found


def definition(node, name, database=0):
    info = pairs(call(node, "FT.INFO", name, database=database))
    # Redis adds this flag to some sortable attributes.
    attributes = [[word for word in one if word != b"UNF"] for one in info[b"attributes"]]
    return info[b"index_definition"], info.get(b"stopwords_list"), attributes


def as_redis(server, infos):
    return front(server, {"FT._LIST": list(infos)} | {f"FT.INFO {name}": info for name, info in infos.items()})


@pytest.mark.parametrize("may_read_definitions", [True, False], ids=["stored", "from FT.INFO"])
def test_the_target_answers_the_same_queries(place, may_read_definitions):
    carousel = moments.lone(place)
    cluster = harness.Cluster(place, proxy=True).create(3)
    cluster.admin("database", "unshard", 2)
    for database in (0, 2):
        fill(carousel, database)
    call(carousel, "FT.ALIASADD", "items", "hashes")
    if not may_read_definitions:
        call(carousel, "ACL", "SETUSER", "default", "-carousel")
    report = moments.report(cluster.nodes[0], "import", "--from", carousel.address)
    assert report["indexes"] == 6
    for database in (0, 2):
        assert answers(cluster.nodes[1], database) == answers(carousel, database)
    if may_read_definitions:
        assert definition(cluster.nodes[2], "items") == definition(carousel, "hashes")
    else:
        assert any("omits aliases" in note for note in report["notes"])

    call(cluster.nodes[0], "FT.DROPINDEX", "json")
    report = moments.report(cluster.nodes[0], "import", "--from", carousel.address, "--verify-only", code=3)
    assert [one["key"] for one in report["verification"]["differences"]] == ["json"]


def test_the_replies_of_redis_give_the_definitions_that_made_them(origin, target):
    with as_redis(origin, {name: one["info"] for name, one in RECORDED.items()}) as address:
        assert moments.report(target, "import", "--from", address, "--scan", "--verify")["indexes"] == 3
    for name, recorded in RECORDED.items():
        call(target, *recorded["create"], database=1)
        assert definition(target, name) == definition(target, name, database=1)


def test_an_index_that_cannot_be_copied_is_named_until_the_operator_creates_it(origin, target):
    def altered(name, old, new):
        return json.loads(json.dumps(RECORDED[name]["info"]).replace(old, new))

    infos = {
        "json": RECORDED["json"]["info"],
        "shapes": altered("hashes", '"GEO"', '"GEOSHAPE"'),
        "halves": altered("vectors", "FLOAT32", "FLOAT16"),
        "strange": ["index_name", "strange"],
    }
    with as_redis(origin, infos) as address:
        report = moments.report(target, "import", "--from", address, "--scan", code=3)
        assert [problem.split('"')[1] for problem in report["problems"]] == ["shapes", "halves", "strange"]
        assert call(target, "FT._LIST") == [b"json"]

        call(target, "FLUSHALL")
        for name in [*infos, "unrelated"]:
            call(target, "FT.CREATE", name, "SCHEMA", "own", "TAG")
        before = call(target, "CAROUSEL", "INDEXES")
        report = moments.report(target, "import", "--from", address, "--scan")
    assert sum("keeps the target's own definition" in note for note in report["notes"]) == len(infos)
    assert call(target, "CAROUSEL", "INDEXES") == before


def test_a_refused_list_and_users_are_warnings_but_a_refused_definition_is_a_gap(place, target):
    carousel = moments.lone(place)
    call(carousel, *RECORDED["json"]["create"])
    call(carousel, "ACL", "SETUSER", "shop")
    call(carousel, "ACL", "SETUSER", "default", "-carousel", "-ft.info")
    [problem] = moments.report(target, "import", "--from", carousel.address, code=3)["problems"]
    assert '"json"' in problem and "NOPERM" in problem
    call(carousel, "ACL", "SETUSER", "default", "-ft._list")
    notes = "\n".join(moments.report(target, "import", "--from", carousel.address)["notes"])
    assert "FT._LIST failed" in notes and "ACL SETUSER: shop" in notes


@pytest.mark.parametrize(("module", "number", "code"), [("ft_index0", 2, 3), ("ft_index0", 0, 0), ("scdtype00", 2, 0)])
def test_indexes_in_a_dump_are_reported(place, target, module, number, code):
    characters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"
    module_id = sum(characters.index(character) << 58 - 6 * at for at, character in enumerate(module))
    module_data = b"\xf7" + rdb.length(module_id) + bytes([2, 1, 2, number, 0])
    path = place / "dump.rdb"
    path.write_bytes(b"REDIS0010" + module_data + b"\x00\x01k\x01v\xff" + bytes(8))
    for options in ([], ["--verify-only"]):
        report = moments.report(target, "import", "--rdb", path, *options, code=code)
        assert any("search indexes (2 or more)" in problem for problem in report["problems"]) == bool(code)
    assert call(target, "GET", "k") == b"v"


def test_an_export_names_its_indexes(place, target):
    call(target, *RECORDED["json"]["create"])
    assert 'index "json" in database 0 is not exported' in harness.admin(target, "export", "--rdb", place / "dump.rdb")


def test_the_operators_index_outlives_a_flush_of_the_source(origin, target):
    call(target, *RECORDED["json"]["create"])
    with following(target, origin) as running:
        running.expect("in sync")
        call(origin, "FLUSHALL")
        call(origin, "SET", "after", 1)
        harness.eventually("the target follows", lambda: call(target, "GET", "after"))
        assert call(target, "FT._LIST") == [b"json"]


def test_a_user_who_may_not_list_the_targets_indexes_gets_no_false_difference(place, target):
    carousel = moments.lone(place)
    call(carousel, *RECORDED["json"]["create"])
    call(carousel, "SET", "key", 1)
    harness.admin(target, "import", "--from", carousel.address)
    call(target, "ACL", "SETUSER", "default", "-carousel")
    report = moments.report(target, "import", "--from", carousel.address, "--verify-only")
    assert any("does not list them" in note for note in report["notes"])
    assert "Nothing was changed" in moments.refusal(target, "import", "--from", carousel.address, "--replace")
