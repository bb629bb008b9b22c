"""Generated documents and queries, and the answers that brute force gives."""

import json
import math
import random
import struct

import pytest

#: Each word, and its stem.
STEMS = {word: word for word in ["red", "green", "fox", "lamp", "land", "run"]} | {"lamps": "lamp", "running": "run"}
TAGS = ["a", "b", "c d", "e"]
SCHEMAS = {
    "HASH": "text TEXT tags TAG INDEXMISSING n NUMERIC v",
    "JSON": "$.text AS text TEXT $.tags[*] AS tags TAG INDEXMISSING $.in.n AS n NUMERIC $.v AS v",
}
VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2"


def pack(vector):
    return struct.pack(f"{len(vector)}f", *vector)


def distance(document, vector):
    return sum((a - b) ** 2 for a, b in zip(document["v"], vector, strict=True))


class Model(random.Random):
    """The indexes HASH and JSON have the same documents, under the prefixes `HASH:` and `JSON:`."""

    def __init__(self, seed):
        super().__init__(seed)
        self.documents = {}

    def create(self, client):
        for kind, schema in SCHEMAS.items():
            client.execute_command("FT.CREATE", *f"{kind} ON {kind} PREFIX 1 {kind}: SCHEMA {schema} {VECTOR}".split())

    def vector(self):
        return [self.randint(-9, 9) for _ in range(3)]

    def change(self, client, count):
        """Writes, updates, renames and deletes documents."""
        pipeline = client.pipeline(transaction=False)
        for _ in range(count):
            name, other, action = f"{self.randrange(400):03}", f"{self.randrange(400):03}", self.randrange(8)
            if name not in self.documents or action < 3:
                self.write(pipeline, name)
            elif action < 5:
                self.documents[name]["n"] += 3
                pipeline.hincrby(f"HASH:{name}", "n", 3).execute_command("JSON.NUMINCRBY", f"JSON:{name}", "$.in.n", 3)
            elif action < 6:
                self.documents[other] = self.documents.pop(name)
                for kind in SCHEMAS:
                    pipeline.rename(f"{kind}:{name}", f"{kind}:{other}")
            else:
                del self.documents[name]
                pipeline.delete(f"HASH:{name}").set(f"JSON:{name}", "another type")
        pipeline.execute()

    def write(self, pipeline, name):
        words, tags = self.choices(list(STEMS), k=self.randint(1, 6)), self.sample(TAGS, self.randrange(3))
        n, vector, text = self.randint(-20, 20), self.vector(), ", the ".join(words).title()
        self.documents[name] = {"words": words, "tags": tags, "n": n, "v": vector}
        fields = {"text": text, "n": n, "v": pack(vector)} | ({"tags": ", ".join(tags)} if tags else {})
        pipeline.delete(f"HASH:{name}").delete(f"JSON:{name}").hset(f"HASH:{name}", mapping=fields)
        document = {"text": text, "tags": tags, "in": {"n": n}, "v": vector}
        pipeline.execute_command("JSON.SET", f"JSON:{name}", "$", json.dumps(document))

    def expire(self, client, milliseconds):
        """The documents count as gone."""
        for name in self.sample(sorted(self.documents), 20):
            del self.documents[name]
            for kind in SCHEMAS:
                client.pexpire(f"{kind}:{name}", milliseconds)

    def query(self, vector, depth=2):
        """A query, and a test of a document."""
        word, other = self.choices(list(STEMS), k=2)
        tags, low, high = self.sample(TAGS, 2), self.randint(-20, 10), self.randint(-10, 20)
        choices = [
            (word, lambda one: any(STEMS[own] == STEMS[word] for own in one["words"])),
            (f"@text:{word[:2]}*", lambda one: any(own.startswith(word[:2]) for own in one["words"])),
            (f'"{word} {other}"', lambda one: f" {word} {other} " in f" {' '.join(one['words'])} "),
            (f"@tags:{{{' | '.join(tags)}}}", lambda one: bool(set(tags) & set(one["tags"]))),
            ("ismissing(@tags)", lambda one: not one["tags"]),
            (f"@n:[({low} {high}]", lambda one: low < one["n"] <= high),
            ("@v:[VECTOR_RANGE 90 $v]", lambda one: distance(one, vector) <= 90),
        ]
        if depth and self.random() < 0.7:
            (left, first), (right, second) = self.query(vector, depth - 1), self.query(vector, depth - 1)
            choices = [
                (f"({left} {right})", lambda one: first(one) and second(one)),
                (f"({left} | {right})", lambda one: first(one) or second(one)),
                (f"(-{left})", lambda one: not first(one)),
            ]
        return self.choice(choices)

    def scores(self, words):
        """BM25, by name."""
        lengths = {name: len(one["words"]) for name, one in self.documents.items()}
        mean, scores = sum(lengths.values()) / len(lengths), {}
        for word in words:
            counts = {
                name: sum(STEMS[own] == STEMS[word] for own in one["words"]) for name, one in self.documents.items()
            }
            counts = {name: count for name, count in counts.items() if count}
            rarity = math.log(1 + (len(lengths) - len(counts) + 0.5) / (len(counts) + 0.5))
            for name, count in counts.items():
                share = count * 2.2 / (count + 1.2 * (0.25 + 0.75 * lengths[name] / mean))
                scores[name] = scores.get(name, 0) + rarity * share
        return scores

    def check(self, clients, rounds):
        for _ in range(rounds):
            self.check_once(self.choice(clients), self.choice(list(SCHEMAS)), self.vector())

    def check_once(self, client, kind, vector):
        def ask(command, query, options):
            return client.execute_command(command, kind, query, *options.split(), "PARAMS", 2, "v", pack(vector))

        def keys(names):
            return [f"{kind}:{name}".encode() for name in names]

        (query, test), documents = self.query(vector), self.documents
        names = sorted(name for name, one in documents.items() if test(one))
        expected = keys(sorted(names, key=lambda name: -documents[name]["n"])[3:33])
        assert ask("FT.SEARCH", query, "NOCONTENT SORTBY n DESC LIMIT 3 30") == [len(names), *expected], query

        found = ask("FT.SEARCH", f"{query}=>[KNN 7 @v $v AS d]", "RETURN 1 d")
        assert [float(row[1]) for row in found[2::2]] == sorted(distance(documents[name], vector) for name in names)[:7]
        assert set(found[1::2]) <= set(keys(names)), query

        groups = {}
        for name in names:
            groups.setdefault(documents[name]["n"] // 10, []).append(documents[name]["n"])
        stages = "APPLY floor(@n/10) AS ten GROUPBY 1 @ten REDUCE COUNT 0 REDUCE SUM 1 @n SORTBY 1 @ten MAX 99"
        found = [[float(value) for value in row[1::2]] for row in ask("FT.AGGREGATE", query, stages)[1:]]
        assert found == [[ten, len(numbers), sum(numbers)] for ten, numbers in sorted(groups.items())], query

        words = self.sample(list(STEMS), 2)
        found, scores = ask("FT.SEARCH", "|".join(words), "NOCONTENT WITHSCORES LIMIT 0 999"), self.scores(words)
        expected = dict(zip(keys(scores), scores.values(), strict=True))
        assert dict(zip(found[1::2], map(float, found[2::2]), strict=True)) == pytest.approx(expected)
        assert found[2::2] == sorted(found[2::2], key=float, reverse=True)
