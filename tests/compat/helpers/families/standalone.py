"""Further families for `test_generated_standalone.py`, which draws from the whole command table."""

import generator
import grammar
from families.base import Family, each, unordered
from families.pubsub import PubSub
from families.scripts import WellFormed

#: The reference of the commands that Redis has only in modules, or not at all. Other tests check a lone node's replies.
LONE_NODE = "lone_reference"


class Core(Family):
    """The commands of `grammar.py`, with valid arguments. Redis 7.0 refuses some of them in scripts."""

    FORMS = grammar.FORMS
    COMPANIONS = ""

    preface = generator.Generator.preface
    disturb = WellFormed.disturb

    def database(self):
        return self.dice.choice((b"0", b"1", b"2"))

    def normalised(self, request, reply):
        """Without what Redis 8 adds to the replies of Redis 7.2."""
        if request.name == "ACL|LIST":
            return each(reply, lambda line: (line[0], line[1].replace(b" sanitize-payload", b"")))
        if request.name == "ACL|GETUSER":
            return each(reply, without_payload_flag)
        # Its offset counts the writes that it would have replicated.
        return (reply[0], reply[1][::2]) if request.name == "ROLE" and reply[0] == "*" else reply


def without_payload_flag(reply):
    kind, content = reply
    return (kind, [flag for flag in content if flag[1] != b"sanitize-payload"]) if isinstance(content, list) else reply


class Malformed(Core):
    """The same with a wrong argument, because a node routes a request before its command has parsed it."""

    REFERENCE = LONE_NODE
    FORMS = ""
    COMPANIONS = grammar.FORMS[: grammar.FORMS.index("\nPING ")]

    def request(self, form, option=None):
        args, options = super().request(form, option)
        # A wrong time could pass on one server first, and a blocking command could wait for ever.
        is_timed = form.name in generator.TIMED or form.name.startswith(("BL", "BR", "BZ"))
        Family.disturb(self, args, 2 if "|" in form.name else 1, generator.NO_TIMES if is_timed else generator.JUNK)
        return args, options


class Administration(Family):
    FORMS = """
        ACL SETUSER account ON_ rule
        ACL DELUSER account
        ACL DRYRUN account command_line
        ACL GENPASS
        ACL LOAD
        ACL SAVE
        CLUSTER INFO
        CLUSTER KEYSLOT s
        CLUSTER SLOTS
        MIGRATE loopback closed_port nothing 0 1
        MODULE LIST
        MODULE HELP
    """
    COMPANIONS = "ACL USERS\nGET s"
    RESET = (("ACL", "SETUSER", "first", "reset"), ("ACL", "SETUSER", "second", "reset"))

    disturb = WellFormed.disturb

    def account(self):
        return self.dice.choice((b"first", b"second"))

    def rule(self):
        return self.dice.choice((b"+@all", b"-get", b"~*", b"resetkeys"))

    def loopback(self):
        return b"127.0.0.1"

    def closed_port(self):
        return b"0"

    def nothing(self):
        return b"nothing"

    def normalised(self, request, reply):
        if request.name in ("ACL|LOAD", "ACL|SAVE"):
            # The second sentence of the error gives each server's own advice.
            return reply[0], reply[1].partition(b". ")[0]
        is_own = request.name in ("ACL|GENPASS", "MODULE|LIST", "MODULE|HELP") and reply[0] != "-"
        return (reply[0], b"its own") if is_own else unordered(reply)


class Documents(Family):
    REFERENCE = LONE_NODE
    FORMS = """
        JSON.SET j path json
        JSON.GET j [path]
        JSON.MSET <j path json>
        JSON.MGET <j> path
        JSON.MERGE j path json
        JSON.DEL j path
        JSON.FORGET j path
        JSON.CLEAR j path
        JSON.TOGGLE j path
        JSON.NUMINCRBY j path count
        JSON.NUMMULTBY j path count
        JSON.NUMPOWBY j path 2
        JSON.STRAPPEND j path json_text
        JSON.STRLEN j path
        JSON.ARRAPPEND j path <json>
        JSON.ARRINSERT j path 0 json
        JSON.ARRPOP j path [index]
        JSON.ARRTRIM j path index index
        JSON.ARRINDEX j path json
        JSON.ARRLEN j path
        JSON.OBJKEYS j path
        JSON.OBJLEN j path
        JSON.TYPE j path
        JSON.RESP j
        JSON.DEBUG MEMORY j
        JSON.DEBUG HELP
    """
    COMPANIONS = "MOVE j database"

    database = Core.database

    def preface(self):
        yield from super().preface()
        for key in (b"j0", b"j1", b"j2"):
            yield [b"JSON.SET", key, b"$", b'{"n":2,"b":true,"s":"text","a":[1,2,3],"o":{"n":1}}']

    def path(self):
        return self.dice.choice((b"$.n", b"$.b", b"$.s", b"$.a", b"$.o", b"$..n", b"$.*", b".a"))

    def json(self):
        return self.dice.choice((b"1", b"false", b"[2]", b'{"n":3}', self.json_text()))

    def json_text(self):
        return b'"more"'


class Sketches(Family):
    REFERENCE = LONE_NODE
    FORMS = """
        BF.RESERVE fresh fraction 100
        BF.ADD b member
        BF.MADD b <member>
        BF.INSERT b ITEMS_ <member>
        BF.EXISTS b member
        BF.MEXISTS b <member>
        BF.CARD b
        BF.INFO b
        BF.SCANDUMP b 0
        BF.LOADCHUNK fresh 1 value
        CF.RESERVE fresh 100
        CF.ADD c member
        CF.ADDNX c member
        CF.INSERT c ITEMS_ <member>
        CF.INSERTNX c ITEMS_ <member>
        CF.EXISTS c member
        CF.MEXISTS c <member>
        CF.COUNT c member
        CF.DEL c member
        CF.INFO c
        CF.SCANDUMP c 0
        CF.LOADCHUNK fresh 1 value
        CMS.INITBYDIM fresh 50 3
        CMS.INITBYPROB fresh fraction fraction
        CMS.INCRBY m <member positive>
        CMS.QUERY m <member>
        CMS.MERGE m 2 m m
        CMS.INFO m
        TOPK.RESERVE fresh 3
        TOPK.ADD k <member>
        TOPK.INCRBY k <member positive>
        TOPK.QUERY k <member>
        TOPK.COUNT k <member>
        TOPK.LIST k
        TOPK.INFO k
        TDIGEST.CREATE fresh
        TDIGEST.RESET d
        TDIGEST.ADD d <half>
        TDIGEST.MERGE d 2 d d
        TDIGEST.MIN d
        TDIGEST.MAX d
        TDIGEST.QUANTILE d <fraction>
        TDIGEST.CDF d <half>
        TDIGEST.RANK d <half>
        TDIGEST.REVRANK d <half>
        TDIGEST.BYRANK d <count>
        TDIGEST.BYREVRANK d <count>
        TDIGEST.TRIMMED_MEAN d 0 fraction
        TDIGEST.INFO d
    """
    COMPANIONS = "MOVE sketch database"

    database = Core.database
    disturb = WellFormed.disturb

    def preface(self):
        yield from super().preface()
        for line in (b"BF.ADD b%d a", b"CF.ADD c%d a", b"CMS.INITBYDIM m%d 50 3", b"TOPK.RESERVE k%d 3 500 4 0.9"):
            yield from ((line % number).split() for number in range(3))
        yield from ([b"TDIGEST.CREATE", b"d%d" % number] for number in range(3))

    def sketch(self):
        return self.key("bcmkd")

    def fraction(self):
        return self.dice.choice((b"0.01", b"0.25", b"0.5"))


class Search(Family):
    """Every query sorts its rows, or has only one. A lone node cannot search in a transaction."""

    REFERENCE = "cluster_of_one"
    FORMS = """
        FT.CREATE spare SCHEMA_ field TAG_
        FT.DROPINDEX spare
        FT.ALTER spare SCHEMA_ ADD_ field TAG_
        FT.ALIASADD alias items
        FT.ALIASUPDATE alias items
        FT.ALIASDEL alias
        FT._LIST
        FT.INFO items
        FT.SEARCH items query SORTBY_ rank_field [NOCONTENT]
        FT.AGGREGATE items query GROUPBY_ 0 REDUCE_ COUNT_ 0
        FT.HYBRID items hybrid
        FT.TAGVALS items colour_field
        FT.CURSOR READ items no_client
        FT.CURSOR DEL items no_client
        FT.CONFIG GET dialect_setting
        FT.CONFIG SET dialect_setting (1 | 2)
    """
    COMPANIONS = "HSET item\nDEL item_key"
    RESET = (("FT.CONFIG", "SET", "DEFAULT_DIALECT", 1),)

    disturb = WellFormed.disturb

    def preface(self):
        schema = b"title TEXT colour TAG rank NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
        yield (b"FT.CREATE items PREFIX 1 item: SCHEMA " + schema).split()
        yield from ([b"HSET", *self.item()] for _ in range(6))
        # This waits until the index is built.
        yield b"FT.SEARCH items * LIMIT 0 0".split()

    def item_key(self):
        return b"item:%d" % self.dice.randrange(8)

    def item(self):
        key, colour = self.item_key(), self.dice.choice((b"red", b"blue"))
        return [key, b"title", b"lamp", b"colour", colour, b"rank", key[-1:], b"v", b"\0\0" + key[-1:] + b"A"]

    def items(self):
        return b"items"

    def spare(self):
        return b"spare"

    def alias(self):
        return b"alias"

    def rank_field(self):
        return b"rank"

    def colour_field(self):
        return b"colour"

    def dialect_setting(self):
        return b"DEFAULT_DIALECT"

    def query(self):
        return self.dice.choice((b"*", b"lamp", b"@colour:{red}", b"@rank:[2 5]"))

    def hybrid(self):
        return b"SEARCH @rank:[3,3] VSIM @v $v KNN 2 K 1 LIMIT 0 1 PARAMS 2 v \0\0\0A".split()

    def normalised(self, request, reply):
        has_times = request.name in ("FT.INFO", "FT.HYBRID") and reply[0] != "-"
        return (reply[0], b"its own") if has_times else unordered(reply)


class Conversations(PubSub):
    """Requests that cause pushes on the connections that send requests."""

    COMPANIONS = """
        GET s
        GET s
        MGET <s>
        SET s value
        MSET <s value>
        DEL <s>
    """
    #: A connection begins with one of these. With BCAST, Redis reports the writes of its scripts in spite of NOLOOP.
    TRACKING = """
        CLIENT TRACKING ON_ [REDIRECT receiver] NOLOOP_
        CLIENT TRACKING ON_ [REDIRECT receiver] [OPTIN | OPTOUT]
        CLIENT TRACKING ON_ [REDIRECT receiver] BCAST_ PREFIX_ prefix
    """
    KEYS = (b"s0", b"s1", b"n0")
    #: Stands for the id of a connection at the next node, which differs between the servers.
    RECEIVER = b"<receiver>"

    disturb = WellFormed.disturb

    def s(self):
        return self.dice.choice(self.KEYS)

    def prefix(self):
        return self.dice.choice((b"s", b"n"))

    def receiver(self):
        return self.RECEIVER
