"""JSONPath agrees with an independent implementation of RFC 9535."""

import json
import os
import random

import jsonpath_rfc9535
import redis

import harness

NAMES = ["a", "b", "c", "é"]
PATTERNS = ["a", "a.?", "[b-é]"]
SCALARS = [None, True, False, 2, 3, -5, 2.0, 2.5, "", "a", "ab", "b", "é"]


class Generator(random.Random):
    def value(self, depth):
        kind = self.randrange(3) if depth else 0
        if kind == 0 and depth < 3:
            return self.choice(SCALARS)
        if kind == 1:
            return [self.value(depth - 1) for _ in range(self.randrange(6))]
        return {name: self.value(depth - 1) for name in self.sample(NAMES, self.randrange(5))}

    def selector(self, depth):
        def bound():
            return self.choice(["", self.randint(-7, 7)])

        return self.choice(
            [
                lambda: "*",
                lambda: repr(self.choice(NAMES)),
                lambda: json.dumps(self.choice(NAMES)),
                lambda: str(self.randint(-3, 3)),
                lambda: f"{bound()}:{bound()}" + self.choice(["", f":{self.randint(-3, 3)}"]),
                *[lambda: "?" + self.test(depth - 1)] * 3 * (depth > 0),
            ]
        )()

    def segments(self, depth):
        def segment():
            if self.random() < 0.4:
                return self.choice([".", ".", ".."]) + self.choice([*NAMES, "*"])
            selectors = (self.selector(depth) for _ in range(self.choice([1, 1, 2])))
            return self.choice(["", "", ".."]) + "[" + ", ".join(selectors) + "]"

        return "".join(segment() for _ in range(self.choice([1, 1, 2, 3])))

    def singular(self, depth, steps_min=0):
        steps = self.choices([".a", ".b", "[0]", "[-1]", "['c']"], k=self.randrange(steps_min, 3))
        # In a nested filter, the other library takes `$` for the value of the outer filter.
        return self.choice("@@@$" if depth else "@") + "".join(steps)

    def operand(self, depth):
        return self.choice(
            [
                *[lambda: self.singular(depth)] * 2,
                lambda: json.dumps(self.choice(SCALARS)),
                lambda: f"length({self.singular(depth)})",
                # The other library cannot parse a filter that follows a comma within an argument.
                lambda: f"{self.choice(['count', 'value'])}(@{self.segments(0)})",
            ]
        )()

    def test(self, depth):
        def comparison():
            return f"{self.operand(depth)} {self.choice(['==', '!=', '<', '<=', '>', '>='])} {self.operand(depth)}"

        return self.choice(
            [
                comparison,
                comparison,
                lambda: self.choice(["@", "!@"]) + self.segments(depth),
                lambda: f"{self.choice(['match', 'search'])}({self.singular(depth)}, '{self.choice(PATTERNS)}')",
                # Against the RFC, the other library fails the test `@` for a value such as `false`.
                lambda: f"{comparison()} {self.choice(['&&', '||'])} {comparison()} && {self.singular(depth, 1)}",
                lambda: f"!({comparison()} || {comparison()})",
            ]
        )()


def test_generated_paths_find_the_same_values_in_the_same_order(node):
    generator, with_matches = Generator(1), 0
    rounds = int(os.environ.get("JSON_PATH_ROUNDS", "300"))
    with redis.Redis(harness.HOST, node.port) as client:
        for _ in range(rounds):
            document, paths = generator.value(4), ["$" + generator.segments(2) for _ in range(20)]
            pipeline = client.pipeline(transaction=False).execute_command("JSON.SET", "k", "$", json.dumps(document))
            for path in paths:
                pipeline.execute_command("JSON.GET", "k", path)
            for path, found in zip(paths, pipeline.execute()[1:], strict=True):
                expected = jsonpath_rfc9535.find(path, document).values()
                assert json.dumps(json.loads(found)) == json.dumps(expected), (path, json.dumps(document))
                with_matches += bool(expected)
    assert with_matches > rounds * 5
