"""MIGRATE between Carousel and Redis, in both directions, and its errors as Redis has them."""

import socket
import threading

import harness
import pytest
from test_dump import KINDS, Generator, content

#: Requests without the place that they go to, on keys `a` and `b` that are there and on one that is not.
REQUESTS = """
    a 0 5000
    a 0 5000
    a 0 5000 COPY
    b 0 5000 COPY
    b 0 5000
    b 0 5000 COPY REPLACE
    b 3 5000 copy replace
    b 77 5000
    b x 5000
    b 0 x
    b 0 5000 NEVER
    b 0 5000 AUTH
    b 0 5000 AUTH wrong
    b 0 5000 AUTH2 nobody
    b 0 5000 AUTH2 nobody wrong
    b 0 5000 KEYS b
    '' 0 5000
    '' 0 5000 KEYS
    '' 0 5000 KEYS nosuch
    '' 0 5000 REPLACE KEYS nosuch b
"""


def migrate(raw, port, words):
    return raw.call("MIGRATE", harness.HOST, port, *("" if word == "''" else word for word in words.split()))


@pytest.mark.parametrize("kind", KINDS)
def test_a_key_goes_to_redis_and_comes_back(node, redis_server, pair, kind):
    ours, theirs = pair
    generator = Generator(7)
    keys = [f"{kind}:{n}" for n in range(20)]
    for key in keys:
        assert not ours.call(*generator.command(kind, key)).startswith(b"-")
    ours.call("PEXPIRE", keys[0], 500_000)
    before = [content(ours, key) for key in keys]
    for source, target, port in ((ours, theirs, redis_server.port), (theirs, ours, node.port)):
        assert migrate(source, port, f"'' 0 20000 KEYS {' '.join(keys)}") == b"+OK\r\n"
        assert source.call("DBSIZE") == b":0\r\n"
        assert [content(target, key) for key in keys] == before
        assert 400_000 < int(target.call("PTTL", keys[0])[1:]) <= 500_000
        assert target.call("PTTL", keys[1]) == b":-1\r\n"


def test_replies_are_those_of_redis(workspace, pair):
    with harness.reference(workspace).start() as target:
        replies = []
        for source in pair:
            with harness.Raw(target.port) as raw:
                raw.call("FLUSHALL")
            source.call("MSET", "a", "1", "b", "2")
            requests = filter(None, map(str.strip, REQUESTS.splitlines()))
            replies.append([(words, migrate(source, target.port, words)) for words in requests])
            replies[-1].append(source.call("KEYS", "*"))
        ours, theirs = replies
        assert ours == theirs
        assert sum(b"Target instance" in reply for _, reply in ours[:-1]) >= 4


def test_a_server_that_is_not_there_or_hangs_is_told_of_as_in_redis(pair):
    replies = []
    for source in pair:
        source.call("SET", "a", "1")
        replies.append([migrate(source, harness.free_port(), "a 0 5000")])
        with socket.create_server((harness.HOST, 0)) as silent:
            replies[-1].append(migrate(source, silent.getsockname()[1], "a 0 100"))
        with socket.create_server((harness.HOST, 0)) as rude:
            closer = threading.Thread(target=hang_up_on_everybody, args=(rude,), daemon=True)
            closer.start()
            replies[-1].append(migrate(source, rude.getsockname()[1], "a 0 5000"))
        assert source.call("GET", "a") == b"$1\r\n1\r\n"
    # Redis does not look whether it is connected before it writes.
    assert [refused.pop(0) for refused in replies] == [
        b"-IOERR error or timeout connecting to the client\r\n",
        b"-IOERR error or timeout writing to target instance\r\n",
    ]
    assert all(reply.startswith(b"-IOERR error or timeout") for reply in replies[0])
    assert replies[0] == replies[1]


def hang_up_on_everybody(server):
    """Reads what comes first, and answers with the end. (Redis tries twice.)"""
    for _ in range(2):
        try:
            connection, _ = server.accept()
        except OSError:
            return
        with connection:
            connection.recv(65_536)
