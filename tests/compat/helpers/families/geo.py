"""The geo commands, near the equator, the date line and the limits of latitude."""

from families.base import Family, Near, after, leaves, unordered

UNIT = "(M | KM | FT | MI)"
WITH = "[WITHCOORD] [WITHDIST] [WITHHASH]"
ORDER = "[COUNT positive [ANY]] [ASC | DESC]"
STORED_ORDER = "[COUNT positive | COUNT 100 ANY] [ASC | DESC]"
AREA = f"(FROMMEMBER place | FROMLONLAT position) (BYRADIUS length {UNIT} | BYBOX length length {UNIT})"
#: Longitude, latitude, and how many degrees the places are spread around them.
CENTRES = [(13.4, 52.5, 0.01), (13.4, 52.5, 3), (0, 0, 1), (180, -17, 2), (-40, 84, 1)]
PLACES = 12


class Geo(Family):
    # Redis 8 prints coordinates with fewer digits than Redis 7.2.
    REFERENCE = "redis_server"
    FORMS = f"""
        GEOADD g [NX | XX] [CH] <position place>
        GEODIST g place place [M | KM | FT | MI]
        GEOHASH g [<place>]
        GEOPOS g [<place>]
        GEOSEARCH g {AREA} {ORDER} {WITH}
        GEOSEARCHSTORE o g {AREA} {STORED_ORDER} [STOREDIST]
        GEORADIUS g position length {UNIT} {WITH} {ORDER}
        GEORADIUS g position length {UNIT} {STORED_ORDER} (STORE o | STOREDIST o)
        GEORADIUS_RO g position length {UNIT} {WITH} {ORDER}
        GEORADIUSBYMEMBER g place length {UNIT} {WITH} {ORDER}
        GEORADIUSBYMEMBER g place length {UNIT} {STORED_ORDER} (STORE o | STOREDIST o)
        GEORADIUSBYMEMBER_RO g place length {UNIT} {WITH} {ORDER}
    """
    COMPANIONS = f"""
        ZRANGE g 0 100 WITHSCORES
        ZRANGE o 0 100 WITHSCORES
        {Family.COMPANIONS}
    """

    def preface(self):
        yield from super().preface()
        self.centre = self.dice.choice(CENTRES)
        for key in (b"g0", b"g1"):
            yield [b"GEOADD", key, *(part for n in range(PLACES) for part in (*self.position(), b"place%d" % n))]

    def any(self):
        return self.key("o")

    def place(self):
        return b"place%d" % self.dice.randrange(PLACES + 1)

    def position(self):
        longitude, latitude, spread = self.centre
        longitude = (longitude + self.dice.uniform(-spread, spread) + 180) % 360 - 180
        return [b"%.7f" % longitude, b"%.7f" % (latitude + self.dice.uniform(-spread, spread))]

    def length(self):
        return self.dice.choice((b"0", b"0.5", b"40", b"150.25", b"900", b"1e5", b"400000"))

    def is_comparable(self, words):
        stores = words[0] == b"GEOSEARCHSTORE" or after(words, b"STORE") or after(words, b"STOREDIST")
        return not (stores and b"ANY" in words) or after(words, b"COUNT") == [b"100"]

    def normalised(self, request, reply):
        words = {arg.upper() for arg in request.args}
        if not isinstance(reply[1], list):
            return reply
        # Other keys have stored distances, which decode to nearly one position. Ties have no defined order.
        has_ties = words & {b"ASC", b"DESC", b"COUNT"} and request.args[1] not in (b"g0", b"g1")
        if b"ANY" in words or has_ties:
            return reply[0], [("any", b"")] * len(reply[1])
        if request.name.startswith(("GEOSEARCH", "GEORADIUS")) and not words & {b"ASC", b"DESC", b"COUNT"}:
            reply = unordered(reply)
        return leaves(reply, full_precision)


def full_precision(reply):
    """Coordinates and stored distances, whose last digits depend on the version and on the maths library."""
    kind, content = reply
    if kind in "$," and content and len(content.partition(b".")[2]) > 6:
        return kind, Near(float(content), 1e-9 * max(1, abs(float(content)) / 1_000))
    return reply
