"""Generated requests for each family in `families/` get the replies, and cause the notifications, of a reference.

`GENERATED_SEED` chooses the requests. A difference is shown as the shortest sequence found that leads to it.
"""

import os
import time
from itertools import zip_longest

import pytest

import accepted
import accepted_events
import compare
import families
import harness
from families.base import Near, parse
from families.streams import Streams
from test_generated import ANSWERS_MIN, SECONDS_MAX, SEED, Play, Request, Side, options_of, play_episodes

REQUESTS_MIN = int(os.environ.get("GENERATED_REQUESTS", "2000"))


class Listener:
    """Receives the keyspace notifications of a server with one shard, which sends them in order."""

    def __init__(self, port):
        self.side = Side(port)
        assert self.side.call(1, "CONFIG", "SET", "notify-keyspace-events", "KEA") == ("+", b"OK")
        self.side.call(0, "PSUBSCRIBE", "__key*__:*")

    def events(self):
        """Those since the last call, as database, event and key. A write to a key of its own marks their end."""
        self.side.call(1, "SET", "marker", "")
        found = []
        while not found or found[-1] != (b"0", b"set", b"marker"):
            (by_key, event), (by_event, key) = self.message(), self.message()
            database = by_event.removeprefix(b"__keyevent@").partition(b"__:")[0]
            assert by_key == b"__keyspace@%s__:%s" % (database, key)
            assert by_event == b"__keyevent@%s__:%s" % (database, event)
            found.append((database, event, key))
        return found[:-1]

    def message(self):
        _, _, (_, channel), (_, content) = self.side.streams[0].reply()[1]
        return channel, content

    def close(self):
        self.side.call(1, "CONFIG", "SET", "notify-keyspace-events", "")
        self.side.close()


class FamilyPlay(Play):
    def __init__(self, ours, theirs, family, listeners):
        super().__init__(ours, theirs)
        self.family, self.listeners = family, listeners

    def begin(self):
        super().begin()
        for side in (self.ours, self.theirs):
            for request in self.family.RESET:
                assert side.call(0, *request) == ("+", b"OK")
        for listener in self.listeners:
            listener.events()

    def lapse(self, connection, key):
        expire, exists = self.family.lapse(key)
        for side in (self.ours, self.theirs):
            side.call(connection, *expire)
            deadline = time.monotonic() + 30
            while side.call(connection, *exists) == (":", b"1"):
                assert time.monotonic() < deadline, f"{key} does not expire"

    def batch(self, requests):
        results = super().batch(requests)
        if self.listeners:
            ours, theirs = (self.comparable(requests, each.events()) for each in self.listeners)
            if ours != theirs and all(result[3] for result in results):
                first = next(at for at, (a, b) in enumerate(zip_longest(ours, theirs)) if a != b)
                ours, theirs = (("notifications ", repr(events[first:]).encode()) for events in (ours, theirs))
                results[-1:] = [(requests[-1], ours, theirs, False)]
        return results

    def comparable(self, requests, events):
        return accepted_events.comparable(requests, events)

    def is_same(self, request, ours, theirs):
        if super().is_same(request, ours, theirs):
            return True
        both = (self.family.normalised(request, reply) for reply in (ours, theirs))
        return compare.is_same("exact", *both)


@pytest.mark.parametrize("kind", families.REQUEST_REPLY, ids=lambda kind: kind.__name__)
def test_generated_requests_are_answered_as_by_the_reference(kind, lone_shards, request):
    node, shards = lone_shards
    ports = [node.port, request.getfixturevalue(kind.REFERENCE).port]
    sides = [Side(port) for port in ports]
    # Carousel's notifications are those of Redis. Valkey names some differently.
    listeners = [Listener(port) for port in ports if shards == 1 and kind.REFERENCE != "valkey"]
    family = kind(SEED)
    # Only the commands under test, and only on one shard, must reach their count of answers.
    wanted = {form.name for form in parse(kind.FORMS)} if shards == 1 else set()

    def missing(plan):
        return sorted((want for want in plan.missing() if want[0] in wanted), key=str)

    def until(plan, seconds):
        return (plan.requests >= REQUESTS_MIN and not missing(plan)) or seconds > SECONDS_MAX

    try:
        plan, differences = play_episodes(FamilyPlay(*sides, family, listeners), family, until, print)
    finally:
        for each in sides + listeners:
            each.close()
    assert not differences, f"{len(differences)} differences:\n" + "\n".join(differences)
    assert not missing(plan), f"answered fewer than {ANSWERS_MIN} times"
    assert sum(plan.answers.values()) > REQUESTS_MIN / 4, "too many requests were refused"


@pytest.fixture(scope="module", params=[1, 3], ids=["one shard", "three shards"])
def lone_shards(request, workspace):
    with harness.carousel(workspace, shards=request.param).start() as node:
        yield node, request.param


def test_every_option_that_a_reference_documents_has_a_form_or_a_reason(redis_8, valkey):
    forms = [form for kind in families.ALL for form in parse(kind.FORMS)]
    names, documented = {form.name for form in forms}, set()
    for server in (redis_8, valkey):
        side = Side(server.port)
        documented |= {(name, option) for name, option in options_of(side) if name in names}
        side.close()
    assert len(documented) > 200
    with_form = {(form.name, option) for form in forms for option in form.options}
    tables = (accepted.OPTIONS_LEFT_OUT, accepted.NEWER_OPTIONS_ABSENT)
    reasons = {(name, option) for table in tables for name, options in table for option in options.split()}
    assert sorted(documented - with_form - reasons) == []
    assert sorted(reasons & with_form) == []


def test_normalising_hides_only_what_may_differ():
    def pending(entry_id, idle_ms, deliveries):
        reply = "*", [("*", [("$", entry_id), ("$", b"alice"), (":", idle_ms), (":", deliveries)])]
        return Streams(SEED).normalised(Request(0, b"XPENDING k g - + 9".split(), "XPENDING"), reply)

    assert pending(b"5-0", b"3", b"1") == pending(b"5-0", b"40", b"1")
    for other in (pending(b"5-1", b"3", b"1"), pending(b"5-0", b"9000000", b"1"), pending(b"5-0", b"3", b"2")):
        assert pending(b"5-0", b"3", b"1") != other
    assert Near(1.0, 0.1) == Near(1.05, 0.1) != Near(1.2, 0.1)
