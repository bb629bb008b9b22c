"""The generated requests, through the proxy ports of three nodes, are answered as by one Redis.

The keys have no hash tags, so most commands on several keys span nodes. `accepted_proxy.py` lists the differences.
"""

import binascii
import itertools
import os
from contextlib import ExitStack, closing
from functools import partial

import pytest

import accepted
import accepted_proxy
import families
import generator
import harness
from families.base import Family, parse
from test_generated import (
    ANSWERS_MIN,
    SECONDS_MAX,
    SEED,
    Play,
    Request,
    Side,
    commands_of,
    core_forms,
    play_episodes,
)
from test_generated_families import REQUESTS_MIN, FamilyPlay, Listener
from test_generated_pubsub import normalised, play_until_covered

#: Requests of a small run of the core commands. Each family gets an eighth.
REQUESTS_SMALL = int(os.environ.get("GENERATED_PROXY_REQUESTS", "4800"))
SLOTS = 16_384
#: A node deals its slots to its shards in groups of this size.
SLOTS_PER_GROUP = 16

#: Commands that the proxy divides into commands on one slot each. Those must be well formed whatever the client sent.
DIVIDED = b"""
    MSET s0 a s1 b s2 c
    LMPOP 3 l0 l1 l2 LEFT COUNT 1
    BLMPOP 0.01 3 l0 l1 l2 LEFT COUNT 1
    ZMPOP 3 z0 z1 z2 MIN COUNT 1
    BZMPOP 0.01 3 z0 z1 z2 MIN COUNT 1
    BRPOP l0 l1 l2 0.01
    BZPOPMAX z0 z1 z2 0.01
    BLMOVE l2 l1 LEFT RIGHT 0.01
    SMOVE t0 t1 1
    XREAD COUNT 1 STREAMS a b 0 0
    XREAD STREAMS a b 0 invalid
    XREAD STREAMS s0 b invalid 0
    XREADGROUP GROUP g c COUNT 1 NOACK STREAMS a b > >
    XREADGROUP GROUP g c STREAMS a b > invalid
"""

#: A full run goes on until every command and option has been answered ANSWERS_MIN times.
sizes = pytest.mark.parametrize("is_full", [False, pytest.param(True, marks=pytest.mark.long)], ids=["small", "full"])


class ThroughProxy(Play):
    """Leaves out the requests, and accepts the replies, that `accepted_proxy.py` names."""

    def batch(self, requests):
        requests[:] = self.allowed(requests)
        return super().batch(requests) if requests else []

    def allowed(self, requests):
        words = [[arg.upper() for arg in request.args] for request in requests]
        is_queued, is_first = self.queued[requests[0].connection] is not None, False
        for at, request in enumerate(requests):
            is_last = words[at + 1 : at + 2] == [[b"EXEC"]]
            if not is_queued or may_be_queued(request, is_first, is_last):
                yield request
            is_first = words[at] == [b"MULTI"] and not is_queued
            is_queued = is_first or (is_queued and words[at] not in ([b"EXEC"], [b"DISCARD"], [b"RESET"]))

    def is_same(self, request, ours, theirs):
        if request.name == "GET":
            ours, theirs = map(accepted_proxy.without_cached_count, (ours, theirs))
        if request.name.startswith(("Z", "BZ")) or request.name in accepted_proxy.SCRIPTS:
            ours, theirs = map(accepted_proxy.without_negative_zero, (ours, theirs))
        if super().is_same(request, ours, theirs):
            return True
        if request.name == "SCAN" and ours == ("*", []) and theirs[0] == "-" and request.args[1].startswith(b"-"):
            # A cursor beyond the last slot ends the scan before any primary has read the options.
            return True
        return accepted_proxy.why(request.name, accepted.shown(ours), accepted.shown(theirs)) is not None


def may_be_queued(request, is_first, is_last):
    if request.name in accepted_proxy.SCRIPTS and request.args[2:3] in ([b"1"], [b"2"]):
        return is_first or len(set(request.args[3 : 3 + int(request.args[2])])) > 1
    if request.name in accepted_proxy.READS_OF_ALL_KEYS:
        return is_first or is_last
    return is_last or request.name not in accepted_proxy.FLUSHES | accepted_proxy.AFTER_THE_KEYS


class FamilyThroughProxy(ThroughProxy, FamilyPlay):
    def comparable(self, requests, events):
        return accepted_proxy.in_order_per_key(super().comparable(requests, events))


class ClusterListener(Listener):
    """Receives the notifications of several shards. A write to a key of each shard marks their end."""

    def __init__(self, port, markers):
        super().__init__(port)
        self.markers = [Request(1, [b"SET", key, b""], "SET") for key in markers]

    def events(self):
        self.side.send(self.markers)
        self.side.replies(self.markers)
        # Each event comes on two channels, and those of other shards may come between the two.
        by_key, by_event = [], []
        awaited = {(kind, marker.args[1]) for kind in (b"__keyspace", b"__keyevent") for marker in self.markers}
        while awaited:
            channel, content = self.message()
            kind, _, rest = channel.partition(b"@")
            database, _, name = rest.partition(b"__:")
            event, key, found = (content, name, by_key) if kind == b"__keyspace" else (name, content, by_event)
            if (kind, key) in awaited:
                awaited.remove((kind, key))
            else:
                found.append((database, event, key))
        assert accepted_proxy.in_order_per_key(by_key) == accepted_proxy.in_order_per_key(by_event)
        return by_event


@pytest.fixture(scope="module")
def markers(proxy_trio):
    """One key for each shard of each node."""
    found = {}
    for number in itertools.count():
        key = b"marker%d" % number
        shard = binascii.crc_hqx(key, 0) % SLOTS // SLOTS_PER_GROUP % harness.SHARDS
        found.setdefault((proxy_trio.node_of(key).port, shard), key)
        if len(found) == len(proxy_trio.nodes) * harness.SHARDS:
            return list(found.values())


def proxy_ports(cluster):
    return [node.proxy_port for node in cluster.nodes]


def play_and_check(play, make, requests_min, wanted):
    """Plays at least so many requests, and goes on until the commands in `wanted` have been answered often enough."""

    def missing(plan):
        return sorted((want for want in plan.missing() if want[0] in wanted), key=str)

    def until(plan, seconds):
        if wanted:
            # The plan asks for what was answered least, so a request that is never sent would crowd out the rest.
            plan.remaining = missing(plan)
        return (plan.requests >= requests_min and not missing(plan)) or seconds > SECONDS_MAX

    plan, differences = play_episodes(play, make, until, print)
    assert not differences, f"{len(differences)} differences:\n" + "\n".join(differences)
    assert not missing(plan), f"answered fewer than {ANSWERS_MIN} times"
    assert sum(plan.answers.values()) > requests_min / 4, "too many requests were refused"


def test_the_generated_keys_of_each_type_span_nodes(proxy_trio):
    make = Family(SEED)
    for kind in "snlhtz":
        keys = {make.key(kind) for _ in range(100)}
        assert len({proxy_trio.node_of(key) for key in keys if key.startswith(kind.encode())}) > 1, kind


@sizes
def test_core_commands_are_answered_as_by_redis(proxy_trio, redis_server, is_full):
    with closing(Side(*proxy_ports(proxy_trio))) as ours, closing(Side(redis_server.port)) as theirs:
        forms = core_forms(commands_of(ours))
        assert accepted_proxy.LEFT_OUT.keys() <= {form.name for form in forms}
        forms = [form for form in forms if form.name not in accepted_proxy.LEFT_OUT]
        make = generator.Generator(forms, SEED, databases=True)
        wanted = {form.name for form in forms if is_full}
        play_and_check(ThroughProxy(ours, theirs), make, REQUESTS_SMALL, wanted)


def test_commands_over_several_slots_with_bad_arguments_are_answered_as_by_redis(proxy_trio, redis_8):
    with closing(Side(*proxy_ports(proxy_trio))) as ours, closing(Side(redis_8.port)) as theirs:
        play = ThroughProxy(ours, theirs)
        play.begin()
        lines = list(generator.Generator([], SEED).preface())
        for words in map(bytes.split, DIVIDED.strip().splitlines()):
            lines += [words[:end] for end in range(1, len(words) + 1)]
            lines += [words[:at] + words[at + 1 :] for at in range(1, len(words) - 1)]
        results = play.batch([Request(0, args, args[0].decode()) for args in lines])
    assert [result for result in results if not result[3]] == []


@sizes
@pytest.mark.parametrize("kind", families.REQUEST_REPLY, ids=lambda kind: kind.__name__)
def test_a_family_is_answered_and_notified_as_by_the_reference(kind, proxy_trio, markers, is_full, request):
    ports = proxy_ports(proxy_trio)[: 1 if kind.__name__ in accepted_proxy.ON_ONE_NODE else None]
    reference = request.getfixturevalue(kind.REFERENCE).port
    with ExitStack() as stack:
        sides = [stack.enter_context(closing(Side(*each))) for each in (ports, [reference])]
        # Carousel's notifications are those of Redis. Valkey names some differently.
        listeners = [
            stack.enter_context(closing(ClusterListener(port, markers)))
            for port in (ports[-1], reference)
            if kind.REFERENCE != "valkey"
        ]
        family = kind(SEED)
        wanted = {form.name for form in parse(kind.FORMS) if is_full}
        requests_min = REQUESTS_MIN if is_full else REQUESTS_SMALL // 8
        play_and_check(FamilyThroughProxy(*sides, family, listeners), family, requests_min, wanted)


def wait_for_forwarded_messages(side, sender):
    """Waits until all nodes have what scripts on one node have published: a further message arrives after those."""
    connections = range(len(side.sockets))
    for connection in connections:
        assert side.call(connection, "SSUBSCRIBE", "marker")[0] == ">"
    script = Request(sender, [b"EVAL", b"redis.call('SPUBLISH', 'marker', '')", b"0"], "EVAL")
    side.send([script])
    for connection in connections:
        frames = [side.streams[connection].reply() for _ in range(2 if connection == sender else 1)]
        assert (">", [("$", b"smessage"), ("$", b"marker"), ("$", b"")]) in frames
        assert side.call(connection, "SUNSUBSCRIBE")[0] == ">"


def has_no_subscriptions(side):
    questions = itertools.product(range(len(side.sockets)), ["CHANNELS", "SHARDCHANNELS", "NUMPAT"])
    return all(side.call(connection, "PUBSUB", kind) in [("*", []), (":", b"0")] for connection, kind in questions)


@sizes
def test_subscribers_on_three_nodes_receive_what_they_do_from_redis(proxy_trio, redis_8, is_full):
    ports = proxy_ports(proxy_trio)
    with closing(Side(*ports)) as ours, closing(Side(redis_8.port)) as theirs, closing(Side(*ports)) as marking:
        for side in (ours, theirs):
            assert side.call(0, "FLUSHALL") == ("+", b"OK")
        for connection in range(len(ports)):
            assert marking.call(connection, "HELLO", "3")[0] == "%"
        harness.eventually("no closed connection counts", lambda: has_no_subscriptions(ours))
        answers_min = ANSWERS_MIN if is_full else 10
        play_until_covered(ours, theirs, answers_min, normalised, partial(wait_for_forwarded_messages, marking))
