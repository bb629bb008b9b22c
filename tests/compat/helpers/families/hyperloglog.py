"""HyperLogLog. GET compares the stored bytes, in the sparse and the dense encoding."""

from families.base import Family

#: The number of elements at which a sparse string outgrows 3,000 bytes is about 1,700.
ELEMENT_COUNTS = (0, 1, 1, 1, 2, 2, 5, 5, 20, 20, 150, 600)


class HyperLogLog(Family):
    FORMS = """
        PFADD p elements
        PFCOUNT p
        PFCOUNT <p>
        PFMERGE p [<p>]
    """
    COMPANIONS = f"""
        GET p
        STRLEN p
        DEL scarce
        PEXPIREAT p later_ms
        PEXPIRETIME p
        SET only_counted damaged
        PFCOUNT d
        {Family.COMPANIONS}
    """

    def preface(self):
        yield from super().preface()
        yield [b"PFADD", b"p0", *(b"%d" % n for n in range(self.dice.choice((1, 1_500, 2_500))))]

    def any(self):
        return self.key("p")

    def only_counted(self):
        """A key that PFADD and PFMERGE never get, because Carousel's refuse damaged values more strictly."""
        return self.tag + b"d" + self.key("d")[-1:]

    def scarce(self):
        """Rarely one of the keys, so that they have time to become dense."""
        return self.key("p") if self.dice.random() < 0.2 else b"nothing"

    def elements(self):
        first = self.dice.choice((0, self.dice.randrange(1 << 30)))
        return [self.member() if n % 7 == 6 else b"%d" % (first + n) for n in range(self.dice.choice(ELEMENT_COUNTS))]

    def damaged(self):
        """Strings that are, or nearly are, HyperLogLogs. None has a cached count, so their registers are read."""
        dice = self.dice
        header = [b"HYLL", b"\x01", b"\0\0\0", b"\0" * 7 + b"\x80"]
        # Runs of zeros around one register, 16,384 in all.
        registers = b"\x40\x63" + bytes([0x80 | dice.randrange(32) << 2]) + b"\x7f\x9a"
        match dice.randrange(8):
            case 0:
                header[0] = b"HYLX"
            case 1:
                header[1] = dice.choice((b"\x00", b"\x02"))
            case 2:
                registers = registers[: dice.choice((0, 2, 3))]
            case 3:
                registers += dice.choice((b"\x00", b"\x83", b"\x7f\xff"))
            case 4:
                return b"".join(header)[: dice.randrange(16)]
        return b"".join(header) + registers
