"""Generated subscriptions and messages on several connections: each connection receives what it does from Redis."""

import contextlib

import pytest

import accepted
import compare
import harness
from families.base import unordered
from families.pubsub import PubSub
from test_generated import ANSWERS_MIN, CONNECTIONS, SEED, Plan, Request, Side

MARKER = b"end of the replies"
PUBLISHERS = ("PUBLISH", "SPUBLISH", "EVAL")
EPISODE_REQUESTS = 60
REQUESTS_MAX = 30_000


def received(side, connection, expected=0):
    """What has come on a connection. Messages may arrive after a later reply, so it first waits for those expected."""
    stream = side.streams[connection]
    frames = []
    with contextlib.suppress(TimeoutError):
        while len(frames) < expected:
            frames.append(stream.reply())
    side.sockets[connection].sendall(harness.encode(["PING", MARKER]))
    while (frame := stream.reply()) not in (("$", MARKER), ("*", [("$", b"pong"), ("$", MARKER)])):
        frames.append(frame)
    return frames


def normalised(request, frames):
    if request.name in ("HELLO", "PUBSUB|HELP"):
        return [frame if frame[0] == "-" else frame[0] for frame in frames]
    if request.name.endswith("CHANNELS"):
        return [unordered(frame) for frame in frames]
    if request.name.endswith("UNSUBSCRIBE") and len(request.args) == 1:
        # The channels are left in any order, while the count falls.
        names = sorted(repr(content[1]) for _, content in frames)
        return names, [(kind, content[0], content[2]) for kind, content in frames]
    # Several patterns match in any order.
    return frames if request.name.endswith("SUBSCRIBE") else sorted(frames, key=repr)


def play(request, ours, theirs, comparable):
    """Fails if any connection receives something else from the two servers. Returns what the sender received."""
    for side in (ours, theirs):
        side.send([request])
    others = [each for each in range(CONNECTIONS) if each != request.connection]
    results = []
    for connection in [request.connection, *(others if request.name in PUBLISHERS else [])]:
        expected = received(theirs, connection)
        actual = received(ours, connection, len(expected))
        shown = [accepted.shown(("", frames)) for frames in (actual, expected)]
        is_same = comparable(request, actual) == comparable(request, expected)
        is_accepted = len(actual) == len(expected) == 1 and accepted.why(request.name, (), actual[0], expected[0])
        assert is_same or is_accepted, f"connection {connection}\n    carousel: {shown[0]}\n    redis:    {shown[1]}"
        results.append(actual)
    return results


@pytest.fixture
def sides(node, redis_8):
    with contextlib.closing(Side(node.port)) as ours, contextlib.closing(Side(redis_8.port)) as theirs:
        yield ours, theirs


def test_subscribers_receive_what_they_do_from_redis(sides):
    play_until_covered(*sides)


def play_until_covered(ours, theirs, answers_min=ANSWERS_MIN, comparable=normalised, after_script=None):
    """Plays episodes until every command has been answered so often, and enough messages have arrived.

    `after_script` is called with the number of a connection that has run a script.
    """
    make = PubSub(SEED)
    plan = Plan(make.forms, make.dice, answers_min)
    messages = 0
    publishers = [form for form in make.forms if form.name in PUBLISHERS]
    while plan.missing() or messages < answers_min:
        assert plan.requests < REQUESTS_MAX, f"only {messages} messages, or answered too rarely: {plan.missing()}"
        episode = [Request(connection, [b"RESET"], "RESET") for connection in range(CONNECTIONS)]
        episode.append(Request(2, [b"HELLO", b"3"], "HELLO"))
        for _ in range(EPISODE_REQUESTS):
            form, option = (make.dice.choice(publishers), None) if make.dice.random() < 0.3 else plan.next()
            episode.append(Request(make.dice.randrange(CONNECTIONS), make.request(form, option)[0], form.name))
        for at, request in enumerate(episode):
            try:
                own, *others = play(request, ours, theirs, comparable)
            except AssertionError as error:
                history = "\n".join(f"    {each!r}" for each in episode[: at + 1])
                raise AssertionError(f"seed {SEED}:\n{history}\n{error}") from None
            if after_script and request.name == "EVAL":
                after_script(request.connection)
            plan.requests += 1
            plan.answers[request.name, None] += compare.is_answer(own[0])
            messages += sum(map(len, others))
