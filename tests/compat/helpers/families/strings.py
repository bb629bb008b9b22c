"""Conditional writes and deletions of strings, and counters with bounds."""

from families.base import Family, after

EXPIRY = "[EX seconds | PX milliseconds | EXAT later | PXAT later_ms | KEEPTTL]"
#: Values, and the XXH3 hashes that DIGEST gives for them.
DIGESTS = {b"hello": b"9555e8555c62dcfd", b"": b"2d06800538d394c2", b"5": b"dedb980100c87e72"}


class ConditionalStrings(Family):
    FORMS = f"""
        SET s known [NX | XX | IFEQ known | IFNE known | IFDEQ digest | IFDNE digest] [GET] {EXPIRY}
        DELEX s [IFEQ known | IFNE known | IFDEQ digest | IFDNE digest]
        DIGEST s
        MSETEX pairs [NX | XX] {EXPIRY}
    """
    COMPANIONS = f"""
        SET s value
        GET s
        PEXPIRETIME s
        {Family.COMPANIONS}
    """

    def known(self):
        return self.dice.choice(list(DIGESTS))

    def digest(self):
        digest = self.dice.choice([*DIGESTS.values(), b"0" * 16])
        return digest.upper() if self.dice.random() < 0.1 else digest

    def pairs(self):
        count = self.dice.randint(1, 3)
        return [b"%d" % count, *(part for _ in range(count) for part in (self.s(), self.known()))]

    def is_comparable(self, words):
        # Redis 8.8 sends two replies to a SET with GET and a malformed digest.
        digests = after(words, b"IFDEQ") + after(words, b"IFDNE")
        if b"GET" in words and any(len(digest) != 16 for digest in digests):
            return False
        # A missing or extra argument could make the value 5 a time to live.
        return b"5" not in after(words, b"EX") + after(words, b"PX")


class Counters(Family):
    TIMES = "[EX seconds | PX milliseconds | EXAT later | PXAT later_ms | PERSIST] [ENX]"
    FORMS = f"INCREX n [BYINT amount | BYFLOAT half] [SATURATE] [LBOUND lower] [UBOUND upper] {TIMES}"
    COMPANIONS = f"""
        SET n amount
        GET n
        PEXPIRETIME n
        DEL n
        {Family.COMPANIONS}
    """

    def amount(self):
        return b"%d" % self.dice.choice((0, 1, -1, 7, -20, 2**63 - 1, -(2**63)))

    def lower(self):
        return self.dice.choice((b"-8", b"0", b"0", b"6"))

    def upper(self):
        return self.dice.choice((b"-2", b"7", b"12", b"12"))

    def is_comparable(self, words):
        # A missing or extra argument could make an amount a time to live.
        return not any(time.isdigit() and 0 < int(time) < 50 for time in after(words, b"EX") + after(words, b"PX"))


class ValkeyStrings(ConditionalStrings):
    REFERENCE = "valkey"
    FORMS = "DELIFEQ s known"
    COMPANIONS = "SET s known\n" + ConditionalStrings.COMPANIONS
