"""Connections that are spread over a standalone cluster get the replies and the pushes of one Redis.

The requests come from the whole command table: plain, in MULTI and in scripts. `accepted_standalone.py` has the
exceptions, which are those of docs/reference/modes.md. `GENERATED_SEED` chooses the requests.
"""

import re
from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from itertools import count
from pathlib import Path

import pytest

import accepted
import accepted_events
import accepted_proxy
import accepted_standalone
import families
import harness
import ways
from families.base import parse
from families.scripts import Lua
from families.standalone import LONE_NODE, Administration, Conversations, Core, Documents, Malformed, Search, Sketches
from test_generated import CONNECTIONS, SEED, Play, Side, commands_of, in_batches, shortest
from test_generated_families import FamilyPlay
from test_generated_pubsub import MARKER
from ways import IN_MULTI, IN_SCRIPT, PLAIN, WAYS, Command

DOCS = Path(__file__).parents[3] / "docs"
FAMILIES = [Core, Malformed, Administration, Documents, Sketches, Search]
FAMILIES += [kind for kind in families.REQUEST_REPLY if kind not in (Lua, families.CoreWrites)]
#: The episodes take turns among these databases, which have three primaries. Some scripts also write to database 3.
DATABASES = 3
EPISODE_DRAWS = 120
PIPELINE_DRAWS_MAX = 12
#: A family gets at least one round of all its forms in all ways, and at least so many draws.
DRAWS_MIN = 150
#: How often a form may be drawn until it is neither excepted nor refused.
ATTEMPTS_MAX = 200
OK = ("+", b"OK")

seeds = pytest.mark.parametrize(
    "seed", [SEED, *(pytest.param(SEED + more, marks=pytest.mark.long) for more in range(1, 9))]
)


@pytest.fixture(scope="module")
def ports():
    with harness.Cluster().create(3, "--standalone", "--server-scope", "cluster") as cluster:
        yield [node.port for node in cluster.nodes]


@pytest.fixture(scope="module")
def lone_reference(workspace):
    return harness.carousel(workspace, shards=1, appendonly=False, settings=["--cluster-enabled", "no"]).start()


@pytest.fixture(scope="module")
def cluster_of_one():
    with harness.Cluster(shards=1).create(1, "--standalone") as cluster:
        yield cluster.nodes[0]


class Server(Side):
    """Connections for requests, and further ones with which a test waits for pushes."""

    def __init__(self, *ports):
        super().__init__(*ports)
        self.writer, self.listener, self.receivers = Side(*ports), Side(*ports), Side(*ports)
        self.call(0, "ACL", "DELUSER", "first", "second")
        for connection in range(CONNECTIONS):
            assert self.writer.call(connection, "SELECT", connection) == OK
            for side in (self.listener, self.receivers):
                assert side.call(connection, "HELLO", 3)[0] == "%"

    def send(self, commands):
        self.sockets[commands[0].connection].sendall(b"".join(harness.encode(each.sent) for each in commands))

    def close(self):
        for side in (super(), self.writer, self.listener, self.receivers):
            side.close()


class Notifications:
    """The keyspace notifications of a server at one of its nodes."""

    def __init__(self, server, node):
        self.writer, self.stream = server.writer, server.listener.streams[node]
        assert self.writer.call(0, "CONFIG", "SET", "notify-keyspace-events", "EA") == OK
        server.listener.call(node, "PSUBSCRIBE", "__keyevent@[012]__:*")

    def events(self):
        """Those since the last call, as database, event and key. A write to each database marks their end."""
        for database in range(DATABASES):
            self.writer.sockets[database].sendall(harness.encode(["SET", MARKER, ""]))
        assert [stream.reply() for stream in self.writer.streams] == [OK] * DATABASES
        found, markers = [], 0
        while markers < DATABASES:
            _, _, (_, channel), (_, key) = self.stream.reply()[1]
            database, _, event = channel.removeprefix(b"__keyevent@").partition(b"__:")
            if (event, key) == (b"set", MARKER):
                markers += 1
            else:
                found.append((database, event, key))
        return found

    def close(self):
        assert self.writer.call(0, "CONFIG", "SET", "notify-keyspace-events", "") == OK


def without_product_name(reply):
    return ("-", re.sub(rb"(Redis|Valkey) ", b"", reply[1])) if reply[0] == "-" else reply


class DrawPlay(FamilyPlay):
    """Plays pipelines of drawn commands, and compares their replies and their notifications."""

    #: The episode's database, and the requests that fill it.
    database, preface = 0, ()
    #: Those of the last pipeline.
    results = ()

    def begin(self):
        super().begin()
        preface = [Command(0, args) for args in [["SELECT", self.database], *self.preface]]
        difference = self.pipeline(preface)
        assert not difference, difference

    def pipeline(self, commands):
        """Returns the first difference, if there is one."""
        # `FamilyPlay.batch` would wait for the notifications after each part of the pipeline.
        self.results = [result for batch in in_batches(commands) for result in Play.batch(self, batch)]
        events = [self.comparable(commands, listener.events()) for listener in self.listeners]
        for command, ours, theirs, is_same in self.results:
            if not is_same:
                ours, theirs = (accepted.shown(reply)[:600] for reply in (ours, theirs))
                return f"  at {command!r}\n    carousel: {ours}\n    redis:    {theirs}"
        if events[:1] != events[1:]:
            return "    carousel notifies: {}\n    redis notifies:    {}".format(*events)
        return None

    def play(self, draws):
        """Each draw begins in the episode's database."""
        select = Command(draws[0].command.connection, ["SELECT", self.database], "SELECT again")
        return self.pipeline([each for draw in draws for each in (select, *draw.requests())])

    def differs(self, draws):
        self.begin()
        return next(filter(None, (self.play([draw]) for draw in draws)), None)

    def report(self, draws, difference):
        """The fewest draws found that lead to a difference, or else all of them."""
        fewer = shortest(self, draws)
        again = fewer and self.differs(fewer)
        return f"{history(fewer)}\n{again}" if again else f"{history(draws)}\n{difference}"

    def comparable(self, commands, events):
        events = accepted_events.comparable(commands, events)
        # A lone node keeps their order only within a slot.
        if self.family.REFERENCE == LONE_NODE or any(map(accepted_standalone.may_use_several_databases, commands)):
            return accepted_proxy.in_order_per_key(events)
        return sorted(events, key=lambda event: event[0])

    def is_same(self, command, ours, theirs):
        if command.name == "GET":
            ours, theirs = map(accepted_proxy.without_cached_count, (ours, theirs))
        if command.name.startswith(("Z", "BZ", "EVAL", "FCALL")):
            ours, theirs = map(accepted_proxy.without_negative_zero, (ours, theirs))
        if command.caller and ours[0] == theirs[0] == "-" and b"\0" in b"".join(command.args):
            # As outside scripts, the two servers quote a NUL differently.
            return ours[1].split()[0] == theirs[1].split()[0]
        if command.name == "HSCAN" and command.args[2:3] == [b""] and theirs == ("-", b"ERR invalid cursor"):
            # For Carousel, as for Redis 7, an empty cursor is 0.
            return True
        if theirs[0] == "-" and self.family.REFERENCE == "valkey":
            # In its errors of scripts, Valkey gives its own name or none.
            ours, theirs = map(without_product_name, (ours, theirs))
        return super().is_same(command, ours, theirs) or accepted_standalone.is_explained(command, ours, theirs)

    def reply_to(self, draw):
        """The reference's reply to a drawn command of the last pipeline."""
        at = next(at for at, result in enumerate(self.results) if result[0] is draw.command)
        if self.results[at][2] != ("+", b"QUEUED"):
            return self.results[at][2]
        position = draw.commands.index(draw.command)
        reply = self.results[at - position + len(draw.commands)][2]
        return reply[1][position] if isinstance(reply[1], list) else ("-", b"not executed")


def flagged(server, flag):
    """The names of the commands and subcommands that have a flag."""
    entries = [entry[1] for entry in server.call(0, "COMMAND")[1]]
    entries += [subcommand[1] for entry in entries for subcommand in entry[9][1]]
    return {entry[0][1].decode().upper() for entry in entries if ("+", flag) in entry[2][1]}


@pytest.fixture(scope="module")
def refused(ports):
    """The names and ways in which the command table allows only an error."""
    with closing(Side(*ports)) as side:
        in_scripts, in_multi = flagged(side, b"noscript"), flagged(side, b"no_multi") | {"MULTI", "WATCH"}
    pairs = {(name, IN_SCRIPT) for name in in_scripts} | {(name, IN_MULTI) for name in in_multi}
    # The flags of queries describe a sharded database.
    return {(name, way) for name, way in pairs if name not in accepted_standalone.QUERIES}


def rounds(family):
    """Each form in each way, in a random order, and again if that makes too few."""
    wanted = [(form, way) for form in family.forms for way in WAYS]
    wanted *= -(-DRAWS_MIN // len(wanted))
    family.dice.shuffle(wanted)
    return wanted


def history(draws):
    return "\n".join(f"    {each!r}" for draw in draws for each in draw.requests())


@seeds
@pytest.mark.parametrize("kind", FAMILIES, ids=lambda kind: kind.__name__)
def test_replies_and_notifications_are_those_of_one_server(kind, seed, ports, refused, request):
    reference = request.getfixturevalue(kind.REFERENCE)
    family = kind(seed)
    dice, wanted, attempts, answered = family.dice, rounds(family), Counter(), set()
    must_answer = {form.name for form in parse(kind.FORMS)} - accepted_standalone.ONLY_FAILS.keys()

    def draw_again(form, way):
        attempts[form, way] += 1
        assert attempts[form, way] < ATTEMPTS_MAX, f"{form.name} {way} is never answered"
        # The other command may bring about the state that this one needs.
        wanted[:0] = [(form, way), (dice.choice(family.forms), PLAIN)]

    with ExitStack() as stack:
        servers = [stack.enter_context(closing(Server(*each))) for each in (ports, [reference.port])]
        # Carousel's notifications are those of Redis. Valkey names some differently.
        listened = servers if kind.REFERENCE != "valkey" else []
        play = DrawPlay(
            *servers, family, [stack.enter_context(closing(Notifications(each, seed % 3))) for each in listened]
        )
        for episode in count(seed):
            if not wanted:
                break
            play.database, play.remembers_frequency = episode % DATABASES, episode % 2 == 0
            play.preface = list(family.preface())
            play.begin()
            done = []
            while wanted and len(done) < EPISODE_DRAWS:
                connection, draws = dice.randrange(CONNECTIONS), {}
                for _ in range(min(len(wanted), dice.randint(1, PIPELINE_DRAWS_MAX))):
                    form, way = wanted.pop()
                    draw = ways.draw(family, form, way, connection, play.database)
                    if not accepted_standalone.is_excepted(draw):
                        draws[draw] = form
                    elif not accepted_standalone.is_always_excepted(form.name, way):
                        draw_again(form, way)
                if not draws:
                    continue
                done += draws
                if difference := play.play(list(draws)):
                    pytest.fail(f"seed {seed}, in database {play.database}:\n{play.report(done, difference)}")
                for draw, form in draws.items():
                    if play.reply_to(draw)[0] not in "-!" or (form.name, draw.way) in refused:
                        answered.add((form.name, draw.way))
                    elif form.name in must_answer and (form.name, draw.way) not in answered:
                        draw_again(form, draw.way)
                if any(each.name in ("FLUSHALL", "FLUSHDB") for draw in draws for each in draw.commands):
                    break


def atoms(frame):
    """A frame as items. Each invalidated key is one, because a server may put several into one push."""
    kind, content = frame
    is_invalidation = kind == ">" and content[0] == ("$", b"invalidate")
    return [("invalidate", key) for key in content[1][1] or [content[1]]] if is_invalidation else [frame]


def words(reply):
    return [word for part in reply[1] for word in words(part)] if isinstance(reply[1], list) else [repr(reply)]


def comparable(draw, items):
    """Without the order of the pushes of one request, and of the channels in a reply that names all."""
    names = [each.name for each in draw.commands if len(each.args) == 1 or "|" in each.name]
    if "PUBSUB|HELP" in names:
        return len(items)
    if any(name.endswith(("UNSUBSCRIBE", "CHANNELS")) for name in names):
        return sorted(word for item in items for word in words(item))
    return sorted(items, key=repr)


class Conversation:
    """One server's connections in an episode. Three send requests, and the next three get their redirected pushes."""

    def __init__(self, ports, database):
        self.server, self.database = Server(*ports), database
        server = self.server
        self.sockets = server.sockets + server.receivers.sockets
        self.streams = server.streams + server.receivers.streams
        self.ids = [server.receivers.call(node, "CLIENT", "ID")[1] for node in range(CONNECTIONS)]
        for node in range(CONNECTIONS):
            assert server.listener.call(node, "CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", MARKER) == OK
            server.call(node, "HELLO", 3 if node else 2)
            assert server.call(node, "SELECT", database) == OK
        # A flush would invalidate all keys, at a time for which nothing waits.
        server.call(0, "DEL", "trace", *Conversations.KEYS)
        self.await_invalidations()

    def close(self):
        """The subscriptions of a closed connection would still count for a moment."""
        for connection in range(CONNECTIONS):
            self.send([Command(connection, [f"{kind}UNSUBSCRIBE"]) for kind in ("", "P", "S")])
            self.receive(connection, [])
        self.server.close()

    def send(self, commands):
        connection = commands[0].connection
        receiver = self.ids[(connection + 1) % CONNECTIONS]
        sent = ([receiver if arg == Conversations.RECEIVER else arg for arg in each.sent] for each in commands)
        self.sockets[connection].sendall(b"".join(map(harness.encode, sent)))

    def receive(self, connection, items, expected=()):
        """Adds what has come on a connection. A push may follow a later reply, so it first waits for those expected."""
        stream = self.streams[connection]
        try:
            while len(items) < len(expected):
                items += atoms(stream.reply())
        except TimeoutError:
            raise AssertionError(f"connection {connection} has only {items} of {expected}") from None
        self.sockets[connection].sendall(harness.encode(["PING", MARKER]))
        while (frame := stream.reply()) not in (("$", MARKER), ("*", [("$", b"pong"), ("$", MARKER)])):
            items += atoms(frame)

    def await_invalidations(self):
        """Waits until every node has heard of all writes, because a further invalidation follows theirs."""
        # Unlike a plain write, a script waits for the end of a transaction on several databases.
        assert self.server.writer.call(self.database, "EVAL", "return redis.call('SET', ARGV[1], '')", 0, MARKER) == OK
        for stream in self.server.listener.streams:
            assert atoms(stream.reply()) == [("invalidate", ("$", MARKER))]


def converse(draw, ours, theirs):
    """Fails if any connection receives something else from the two servers. Returns the kinds of the pushes."""
    sender = draw.command.connection
    for conversation in (ours, theirs):
        conversation.send(draw.requests())
    expected, actual = defaultdict(list), defaultdict(list)
    theirs.receive(sender, expected[sender])
    ours.receive(sender, actual[sender], expected[sender])
    for conversation in (ours, theirs):
        conversation.await_invalidations()
    kinds = set()
    for connection in range(len(ours.sockets)):
        theirs.receive(connection, expected[connection])
        ours.receive(connection, actual[connection], expected[connection])
        shown = f"connection {connection}\n    carousel: {actual[connection]}\n    redis:    {expected[connection]}"
        assert comparable(draw, actual[connection]) == comparable(draw, expected[connection]), shown
        if connection != sender:
            kinds |= {kind if kind == "invalidate" else content[0][1].decode() for kind, content in actual[connection]}
    return kinds


def conversation_of(family, database):
    """The draws of one episode."""
    dice, modes = family.dice, parse(family.TRACKING)
    # The first connection uses RESP2, in which a subscriber cannot read. It tracks nothing.
    options = [[]]
    for connection in range(1, CONNECTIONS):
        form = modes[(database + connection) % len(modes)]
        command = Command(connection, family.request(form)[0], form.name)
        options.append(command.words)
        yield ways.Draw(command, PLAIN, [command], is_transaction=dice.random() < 0.5)
    for form, way in rounds(family):
        connection = dice.randrange(CONNECTIONS)
        draw = ways.draw(family, form, way, connection, database)
        draw.has_pushes = True
        if accepted_standalone.is_excepted(draw):
            continue
        if form.name in ("GET", "MGET") and dice.random() < 0.5:
            draw.before = [
                Command(connection, ["CLIENT", "CACHING", "YES" if b"OPTIN" in options[connection] else "NO"])
            ]
        yield draw
        if b"NOLOOP" in options[connection] and accepted_standalone.uses("SET", "MSET", "DEL")(draw):
            # After such a write, only Carousel still tracks the key. A read makes both servers track it.
            command = Command(connection, ["MGET", *family.KEYS])
            yield ways.Draw(command, PLAIN, [command], is_transaction=False)


@pytest.mark.remote_reads
@seeds
def test_messages_and_invalidations_are_those_of_one_server(seed, ports, redis_8):
    family, kinds = Conversations(seed), set()
    for episode in count():
        if episode >= DATABASES and kinds == {"invalidate", "message", "pmessage", "smessage"}:
            break
        assert episode < ATTEMPTS_MAX, f"the only pushes are {kinds}"
        database, done = episode % DATABASES, []
        with closing(Conversation(ports, database)) as ours, closing(Conversation([redis_8.port], database)) as theirs:
            for draw in conversation_of(family, database):
                done.append(draw)
                try:
                    kinds |= converse(draw, ours, theirs)
                except AssertionError as error:
                    raise AssertionError(f"seed {seed}, in database {database}:\n{history(done)}\n{error}") from None


def test_every_command_is_drawn_or_has_a_reason(ports):
    with closing(Side(*ports)) as side:
        names = commands_of(side)
    drawn = {form.name for kind in (*FAMILIES, Conversations) for form in kind(SEED).forms}
    reasons = accepted_standalone.NOT_DRAWN.keys()
    assert sorted(name for name in names - drawn if not {name, name.split("|")[0]} & reasons) == []
    assert sorted(drawn - names) == []
    undrawn = {part for name in names - drawn for part in (name, name.split("|")[0])}
    assert sorted(reasons - undrawn) == [], "these reasons are not needed"


def test_the_exceptions_are_those_of_the_manual():
    section = (DOCS / "reference/modes.md").read_text().split("## A standalone cluster\n")[1].split("\n#")[0]
    rows = re.findall(r"^\| (.+?) \|", section, re.MULTILINE)[1:]
    assert rows == [limit.text for limit in accepted_standalone.LIMITS]
    assert all(bool(limit.example) != bool(limit.no_example) for limit in accepted_standalone.LIMITS)
    general = (DOCS / "reference/commands.md").read_text().split("## Differences from Redis\n")[1]
    for limit in accepted_standalone.IN_EVERY_MODE:
        assert limit.text in (DOCS / limit.page).read_text()
        assert limit.page == "reference/commands.md" or f"(../{limit.page}" in general


@pytest.mark.parametrize(
    "limit", [each for each in accepted_standalone.LIMITS if each.example], ids=lambda each: each.text
)
def test_a_listed_difference_still_exists(limit, ports, redis_8):
    def replies(*ports):
        found, connection = [], 0
        with closing(Server(*ports)) as server:
            assert server.call(0, "FLUSHALL") == OK
            for request in limit.example:
                if isinstance(request, int):
                    connection = request
                else:
                    found.append(server.call(connection, *(request.split() if isinstance(request, str) else request)))
        return accepted.shown(("*", found))

    ours = replies(*ports)
    assert re.search(limit.gets, ours), ours
    assert not re.search(limit.gets, replies(redis_8.port))
