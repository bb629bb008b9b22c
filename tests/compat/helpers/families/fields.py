"""Expiry of hash fields."""

import generator
from families.base import Family, each, near

CONDITION = "[NX | XX | GT | LT]"
EXPIRY = "EX seconds | PX milliseconds | EXAT at | PXAT at_ms"
#: How far the times of the two servers may be apart, and from where on a time was given as an absolute one.
TIMES = {
    "HTTL": (30, None),
    "HPTTL": (30_000, None),
    "HEXPIRETIME": (30, generator.FAR_MS // 1_000),
    "HPEXPIRETIME": (30_000, generator.FAR_MS),
}


class FieldExpiry(Family):
    FORMS = f"""
        HEXPIRE h seconds {CONDITION} FIELDS_ fields
        HEXPIRE h 0 {CONDITION} FIELDS_ fields
        HPEXPIRE h milliseconds {CONDITION} FIELDS_ fields
        HEXPIREAT h at {CONDITION} FIELDS_ fields
        HPEXPIREAT h at_ms {CONDITION} FIELDS_ fields
        HTTL h FIELDS_ fields
        HPTTL h FIELDS_ fields
        HEXPIRETIME h FIELDS_ fields
        HPEXPIRETIME h FIELDS_ fields
        HPERSIST h FIELDS_ fields
        HGETDEL h FIELDS_ fields
        HGETEX h [{EXPIRY} | PERSIST] FIELDS_ fields
        HSETEX h [FNX | FXX] [{EXPIRY} | KEEPTTL] FIELDS_ pairs
        HSCAN h zero [MATCH pattern] [COUNT positive] NOVALUES_
    """
    COMPANIONS = f"""
        HSET h <field value>
        HSETNX h field value
        HINCRBY h number_field integer
        HINCRBYFLOAT h number_field half
        HDEL h field
        HGETALL h
        HLEN h
        COPY h h REPLACE
        PEXPIRETIME h
        {Family.COMPANIONS}
    """

    def preface(self):
        yield from super().preface()
        for key in (b"h0", b"h1"):
            yield [b"HSET", key, b"f2", b"two", b"f3", b"three", b"n1", b"5", b"n2", b"1.5"]
            yield [b"HPEXPIREAT", key, self.later_ms(), b"FIELDS", b"3", b"f1", b"f2", b"n1"]
        # Too many fields for the small encoding.
        yield [b"HSET", b"h1", *(part for n in range(self.dice.choice((1, 600))) for part in (b"x%d" % n, b"x"))]

    def any(self):
        return self.key("h")

    def lapse(self, key):
        return ["HPEXPIRE", key, 1, "FIELDS", 1, "f1"], ["HEXISTS", key, "f1"]

    def fields(self):
        count = self.dice.randint(1, 3)
        return [b"%d" % count, *(self.field() for _ in range(count))]

    def pairs(self):
        count = self.dice.randint(1, 3)
        return [b"%d" % count, *(part for _ in range(count) for part in (self.field(), self.value()))]

    def normalised(self, request, reply):
        if request.name == "HSCAN" and b"".join(request.args[2:3]).startswith((b"-", b" ")):
            # Like Redis 7.0 and unlike Redis 8, Carousel accepts a negative cursor and refuses a leading space.
            return ("+", b"not compared")
        if request.name not in TIMES:
            return reply
        distance, absolute = TIMES[request.name]
        return each(reply, lambda time: time if absolute and int(time[1]) >= absolute else near(time, distance))


class ValkeyFieldExpiry(FieldExpiry):
    REFERENCE = "valkey"
    FORMS = "HSETEX h (NX | XX) [FNX | FXX] [PXAT later_ms] FIELDS_ pairs"
    COMPANIONS = "HGETALL h\nHPEXPIRETIME h FIELDS fields\nDEL h"

    def any(self):
        # Valkey keeps a hash whose last field has expired until its expiry cycle finds it.
        return b"nothing"

    def disturb(self, args, first, junk):
        """Does nothing. Carousel's errors are those of Redis, which `FieldExpiry` compares."""
