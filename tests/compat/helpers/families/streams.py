"""Streams and consumer groups.

Ids lie far in the future, so `*` continues from the last id and gives the same result on both servers.
"""

import re
import time

from families.base import Family, after, each, leaves, near
from generator import FAR_MS

REFERENCES = "[KEEPREF | DELREF | ACKED]"
TRIM = "MAXLEN [=] length | MINID [=] early_id | MAXLEN ~ 1000 [LIMIT count] | MINID ~ 0 [LIMIT count]"
#: Fields of XINFO that hold a time, and fields that describe the storage.
TIME_FIELDS = {b"idle", b"inactive", b"seen-time", b"active-time"}
IGNORED_FIELDS = re.compile(rb"radix-tree-.*")
#: Carousel leaves these out for a stream that does not use their features.
UNUSED = {b"idmp-duration": 100, b"idmp-maxsize": 100, b"nacked-count": 0}
UNUSED |= dict.fromkeys([b"pids-tracked", b"iids-tracked", b"iids-added", b"iids-duplicates"], 0)
SLACK_MS = 30_000
STARTED_MS = time.time() * 1_000


class Streams(Family):
    FORMS = f"""
        XADD r [NOMKSTREAM] (* | next_id | next_ms) <field value>
        XADD r [NOMKSTREAM] {REFERENCES} [{TRIM}] (* | next_id) <field value>
        XADD r [NOMKSTREAM] (IDMP consumer message | IDMPAUTO consumer) [MAXLEN length] * <field value>
        XCFGSET r [IDMP-DURATION remembered_s] [IDMP-MAXSIZE remembered]
        XLEN r
        XRANGE r start end [COUNT count]
        XREVRANGE r end start [COUNT count]
        XDEL r <id>
        XDELEX r {REFERENCES} IDS_ ids
        XTRIM r ({TRIM}) {REFERENCES}
        XSETID r next_id [ENTRIESADDED added] [MAXDELETEDID id]
        XREAD [COUNT count] [BLOCK 1] STREAMS_ read_from
        XGROUP CREATE r new_group (id | 0 | $) [MKSTREAM] [ENTRIESREAD count]
        XGROUP SETID r group (id | 0 | $) [ENTRIESREAD count]
        XGROUP DESTROY r new_group
        XGROUP CREATECONSUMER r group consumer
        XGROUP DELCONSUMER r group consumer
        XGROUP HELP
        XREADGROUP GROUP_ group consumer [COUNT count] [BLOCK 1] [NOACK] STREAMS_ deliver_from
        XACK r group <id>
        XACKDEL r group {REFERENCES} IDS_ ids
        XNACK r group (SILENT | FAIL | FATAL) IDS_ ids [RETRYCOUNT count] [FORCE]
        XPENDING r group
        XPENDING r group [IDLE min_idle] start end positive [consumer]
        XCLAIM r group consumer min_idle <id> [IDLE idle | TIME past] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]
        XAUTOCLAIM r group consumer min_idle start [COUNT positive] [JUSTID]
        XINFO STREAM r [FULL [COUNT count]]
        XINFO GROUPS r
        XINFO CONSUMERS r group
        XINFO HELP
    """
    COMPANIONS = f"""
        COPY r r REPLACE
        TYPE r
        OBJECT ENCODING r
        {Family.COMPANIONS}
    """

    def preface(self):
        yield from super().preface()
        self.last_ms = self.dice.choice((8, 20))
        for key in (b"r0", b"r1"):
            for ms in range(self.last_ms):
                yield [b"XADD", key, b"%d-0" % (FAR_MS + ms), self.field(), self.value()]
            for group in (b"g0", b"g1"):
                yield [b"XGROUP", b"CREATE", key, group, b"0"]
                yield [b"XREADGROUP", b"GROUP", group, self.consumer(), b"COUNT", b"6", b"STREAMS", key, b">"]

    def any(self):
        return self.key("r") if self.dice.random() < 0.3 else b"nothing"

    def group(self):
        return self.dice.choice((b"g0", b"g0", b"g0", b"g1", b"g1", b"g2"))

    def new_group(self):
        return self.dice.choice((b"g1", b"g2", b"g2", b"g3", b"g3", b"g4"))

    def consumer(self):
        return self.dice.choice((b"alice", b"bob", b"carol"))

    def message(self):
        return self.dice.choice((b"m1", b"m2", b"m3", b"m4"))

    def remembered_s(self):
        return self.dice.choice((b"100", b"5000", b"86401"))

    def remembered(self):
        return self.dice.choice((b"2", b"3", b"100", b"10001"))

    def next_id(self):
        self.last_ms += 1
        return b"%d-0" % (FAR_MS + self.last_ms)

    def next_ms(self):
        self.last_ms += self.dice.randrange(2)
        return b"%d" % (FAR_MS + self.last_ms) + self.dice.choice((b"-*", b"-*", b""))

    def id(self):
        ms = FAR_MS + self.dice.randint(0, self.last_ms)
        return b"%d" % ms + self.dice.choice((b"-0", b"-0", b"-0", b"-1", b""))

    def early_id(self):
        return b"%d" % (FAR_MS + self.dice.randint(0, self.last_ms // 2))

    def ids(self):
        count = self.dice.randint(1, 3)
        return [b"%d" % count, *(self.id() for _ in range(count))]

    def start(self):
        return self.dice.choice((b"-", b"-", b"0", self.early_id(), self.id(), b"(" + self.id()))

    def end(self):
        return self.dice.choice((b"+", b"+", self.id(), b"(" + self.id()))

    def length(self):
        return self.dice.choice((b"0", b"3", b"8", b"8", b"15", b"15", b"15", b"100"))

    def added(self):
        return self.dice.choice((b"2", b"40", b"500"))

    # Entries have been idle for a moment or for hours, so no threshold is crossed between the two servers.

    def min_idle(self):
        return self.dice.choice((b"0", b"0", b"1000000"))

    def idle(self):
        return self.dice.choice((b"0", b"9000000"))

    def past(self):
        return b"1500000000000"

    def streams(self, *positions):
        keys = [self.key("r") for _ in range(self.dice.choice((1, 1, 2)))]
        return keys + [self.dice.choice(positions) for _ in keys]

    def read_from(self):
        return self.streams(b"0", b"0-0", self.id(), self.id(), b"$", b"+")

    def deliver_from(self):
        return self.streams(b">", b">", b">", b"0", self.id())

    def is_comparable(self, words):
        waits_long = any(ms.isdigit() and ms != b"1" for ms in after(words, b"BLOCK"))
        # How much `~` removes depends on the storage. `test_payloads.py` checks its bounds.
        trims_roughly = any(
            word == b"~" and words[at - 1 : at + 2] not in ([b"MAXLEN", b"~", b"1000"], [b"MINID", b"~", b"0"])
            for at, word in enumerate(words)
        )
        return not waits_long and not trims_roughly

    def normalised(self, request, reply):
        reply = leaves(reply, without_clock)
        if request.name.startswith("XINFO") and request.name != "XINFO|HELP":
            return information(reply)
        if request.name == "XPENDING" and len(request.args) > 3:
            return each(reply, pending_entry)
        return reply


def without_clock(reply):
    """A new stream takes the id for `*` from the clock."""
    found = reply[0] == "$" and re.fullmatch(rb"(\d{13})-\d+", reply[1] or b"")
    return ("$", b"now") if found and abs(int(found[1]) - STARTED_MS) < 86_400_000 else reply


def pending_entry(reply):
    """Its last two elements are a time and a count of deliveries."""
    kind, (*names, time, deliveries) = reply
    return kind, [*names, near(time, SLACK_MS), deliveries]


def information(reply):
    """A reply of XINFO: fields and values, or a list of such."""
    kind, content = reply
    if not isinstance(content, list) or not content or isinstance(content[0][1], list):
        return each(reply, information)
    fields = []
    for name, value in zip(content[::2], content[1::2], strict=True):
        if name[1] in TIME_FIELDS:
            value = near(value, SLACK_MS)
        elif name[1] == b"pending":
            value = each(value, pending_entry)
        elif name[1] in (b"groups", b"consumers"):
            value = each(value, information)
        if not IGNORED_FIELDS.fullmatch(name[1]) and not (name[1] in UNUSED and int(value[1]) == UNUSED[name[1]]):
            fields += [name, value]
    return kind, fields
