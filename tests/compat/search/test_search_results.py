"""Aggregations that load little, cursors and hybrid searches, against brute force."""

import random
import struct

import pytest

import harness
import healing
from full_memory import limited, send
from ports import Error, ask

COUNT = 1500


@pytest.fixture(scope="module", params=[[], ["--unsharded"]], ids=["sharded", "unsharded"])
def indexed(request):
    """A function that runs a command, and the documents. They take more than one query may."""
    generator = random.Random(harness.SEED)
    documents = {
        f"k{n}": {
            "n": generator.randrange(200),
            "t": " ".join(generator.choices(["red", "green", "blue", "lamp", "desk"], k=generator.randrange(1, 9))),
            # Floats from 0.5 to 1, whose bytes are ASCII.
            "v": bytes(byte for _ in "xy" for byte in (*generator.choices(range(128), k=3), 63)),
            "body": f"k{n}".ljust(24_000),
        }
        for n in range(COUNT)
    }
    with limited(3, 100, "noeviction") as nodes:
        node = healing.form(nodes, *request.param)[0]

        def run(line, *more):
            return ask(node.proxy_port, *line.split(), *more)

        run("FT.CREATE i SCHEMA n NUMERIC t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2")
        assert not send(node, (["HSET", key, *sum(fields.items(), ())] for key, fields in documents.items()), 24_000)
        yield run, documents


def column(rows, name):
    return [dict(zip(row[::2], row[1::2], strict=True))[name].strip() for row in rows]


def test_a_cut_aggregation_loads_only_its_rows(indexed):
    run, documents = indexed
    assert isinstance(run("FT.AGGREGATE i * LOAD *"), Error)
    by_n = sorted(documents, key=lambda key: (-documents[key]["n"], key))
    small = [key for key in by_n if documents[key]["n"] < 150]
    for steps, total, keys in [
        ("LOAD * LIMIT 3 10", COUNT, sorted(documents)[3:13]),
        ("LOAD * LIMIT 0 0", COUNT, []),
        ("SORTBY 2 @n DESC MAX 20 LOAD 1 @body", COUNT, by_n[:20]),
        ("LOAD * FILTER @n<150 APPLY 0-@n AS m SORTBY 1 @m APPLY 1 AS one LIMIT 30 7", len(small), small[30:37]),
    ]:
        found, *rows = run(f"FT.AGGREGATE i * {steps}")
        assert (found, column(rows, "body")) == (total, keys), steps


def test_a_cursor_loads_each_read_and_skips_deleted_keys(indexed):
    run, documents = indexed
    run("HSET gone n 150")
    (_, *rows), cursor = run("FT.AGGREGATE i * LOAD * SORTBY 1 @n APPLY @n*2 AS twice WITHCURSOR COUNT 10")
    assert len(rows) == 10 and run("DEL gone") == 1
    assert isinstance(run("FT.CURSOR READ i", cursor, "COUNT", COUNT), Error)
    while cursor:
        (_, *more), cursor = run("FT.CURSOR READ i", cursor, "COUNT", 200)
        rows += more
    keys = sorted(documents, key=lambda key: (documents[key]["n"], key))
    assert column(rows, "body") == keys
    assert column(rows, "twice") == [str(2 * documents[key]["n"]) for key in keys]


@pytest.mark.parametrize("is_linear", [False, True])
@pytest.mark.parametrize("method", ["KNN 2 K 150", "RANGE 2 RADIUS 0.05"])
def test_a_hybrid_search_fuses_both_rankings(indexed, is_linear, method):
    run, documents = indexed
    _, *page = run("FT.SEARCH i red|lamp NOCONTENT WITHSCORES LIMIT 0 200")
    by_text = [(key, float(score)) for key, score in zip(page[::2], page[1::2], strict=True)]
    near = sorted(
        (sum((x - 0.5) ** 2 for x in struct.unpack("2f", fields["v"])), key)
        for key, fields in documents.items()
        if fields["n"] < 100
    )
    near = near[:150] if "KNN" in method else [one for one in near if one[0] <= 0.05]
    fused = {}
    for weight, ranking in (0.4, by_text), (0.6, [(key, 1 / (1 + distance)) for distance, key in near]):
        for rank, (key, score) in enumerate(ranking, 1):
            fused[key] = fused.get(key, 0) + (weight * score if is_linear else 1 / (30 + rank))
    best = sorted(fused, key=lambda key: (-fused[key], key))[:10]
    combine = "LINEAR 8 ALPHA 0.4 BETA 0.6" if is_linear else "RRF 6 CONSTANT 30"
    line = f"FT.HYBRID i SEARCH red|lamp VSIM @v $v {method} FILTER @n<100"
    line += f" COMBINE {combine} WINDOW 200 YIELD_SCORE_AS both"
    for steps, key, score in ("", "__key", "__score"), ("LOAD 1 @body", "body", "both"):
        _, total, _, rows, *_ = run(f"{line} {steps} PARAMS 2 v", struct.pack("2f", 0.5, 0.5))
        assert (total, column(rows, key)) == (len(fused), best)
        assert list(map(float, column(rows, score))) == pytest.approx([fused[one] for one in best])
    assert "NOSORT" in run(f"{line} NOSORT").text
