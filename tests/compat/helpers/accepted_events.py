"""Where Carousel's keyspace notifications may differ from those of Redis, and why."""

from itertools import pairwise


def comparable(requests, events):
    """The events that a batch of requests caused, without the accepted differences."""
    for request in requests:
        words = [arg.upper() for arg in request.args]
        if b"BITFIELD" in words and b"FAIL" in words:
            # Carousel also notifies if every operation fails but the string has grown.
            events = without(events, b"setbit")
        if request.name == "HSETEX" and {(b"EXAT", b"1"), (b"PXAT", b"1")} & set(pairwise(words)):
            # Given a time in the past, Redis writes new fields and then deletes them. Carousel does nothing.
            events = without(events, b"hset", b"hdel", b"del")
        if request.name == "MSETEX":
            # Carousel sends `set` before `expire`, as for SET. Redis 8.8 sends them the other way round.
            events = sorted(events)
        last_names = [name for _, name, _ in events[-2:]]
        if request.name == "LAPSE" and last_names in ([b"hexpired", b"del"], [b"hexpire", b"del"]):
            # In Carousel a hash whose last field expires is an expired key. Redis may omit `hexpired`.
            database, _, key = events[-1]
            events = [*without(events[:-1], b"hexpired"), (database, b"expired", key)]
        elif request.name == "LAPSE" and last_names == [b"del"]:
            # Redis 7.0 reads its clock twice in PEXPIRE. If the millisecond ends in between, it deletes the key.
            database, _, key = events[0]
            events = [(database, b"expire", key), (database, b"expired", key)]
    return events


def without(events, *names):
    return [event for event in events if event[1] not in names]
