"""What all families share. Forms use the notation of `grammar.py`."""

import generator

CONTAINERS = {
    *("acl", "client", "cluster", "command", "config", "ft.config", "ft.cursor", "function", "json.debug", "latency"),
    *("memory", "module", "object", "pubsub", "script", "slowlog", "xgroup", "xinfo"),
}


def parse(text):
    return [generator.Form(line.strip(), CONTAINERS) for line in text.splitlines() if line.strip()]


class Family(generator.Generator):
    """Makes the requests of some commands, and says which parts of their replies may differ."""

    #: The fixture of the server to compare with.
    REFERENCE = "redis_8"
    #: The commands under test. Every documented option of theirs needs a form in some family.
    FORMS = ""
    #: Other commands that change or show the same keys. EXEC stands for a whole transaction.
    COMPANIONS = "EXEC"
    #: Requests that remove the state which FLUSHALL leaves.
    RESET = ()

    def __init__(self, seed):
        super().__init__(parse(self.FORMS) + parse(self.COMPANIONS), seed)

    def preface(self):
        """Gives values to the keys that `key` uses for a wrong type."""
        for at in range(3):
            yield [b"SET", b"s%d" % at, b"hello"]
            yield [b"RPUSH", b"l%d" % at, b"a", b"b"]
            yield [b"HSET", b"h%d" % at, b"f1", b"5"]
            yield [b"SADD", b"t%d" % at, b"a"]

    def request(self, form, option=None):
        while True:
            args, options = super().request(form, option)
            if self.is_comparable([arg.upper() for arg in args]):
                return args, options

    def disturb(self, args, first, junk):
        # As a time, 1 may pass on one server before it does on the other.
        super().disturb(args, first, [text for text in junk if text != b"1"])

    def is_comparable(self, words):
        """Whether two correct servers answer this request, which is given in capitals, and end in the same state."""
        return True

    def normalised(self, request, reply):
        """The reply without what two correct servers may answer differently."""
        return reply

    def lapse(self, key):
        """A request that makes something expire at once, and one that answers 0 when it has."""
        return ["PEXPIRE", key, 1], ["EXISTS", key]


class Near:
    """A number that equals those within a distance of it."""

    def __init__(self, number, distance):
        self.number, self.distance = number, distance

    def __eq__(self, other):
        return isinstance(other, Near) and abs(self.number - other.number) <= self.distance

    def __repr__(self):
        return f"about {self.number}"


def near(reply, distance):
    """A time as an integer reply. Negative numbers are codes, and stay exact."""
    kind, content = reply
    return (kind, Near(int(content), distance)) if kind == ":" and int(content) >= 0 else reply


def each(reply, change):
    """An aggregate with each of its elements changed."""
    kind, content = reply
    return (kind, [change(element) for element in content]) if isinstance(content, list) else reply


def leaves(reply, change):
    """A reply with everything that is no aggregate changed."""
    return each(reply, lambda inner: leaves(inner, change)) if isinstance(reply[1], list) else change(reply)


def unordered(reply, key=repr):
    kind, content = reply
    return (kind, sorted(content, key=key)) if isinstance(content, list) else reply


def after(words, word):
    """The arguments that follow this word, wherever it occurs."""
    return [words[at + 1] for at in range(len(words) - 1) if words[at] == word]
