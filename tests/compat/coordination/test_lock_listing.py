"""`CAROUSEL LOCKS`, `cluster-admin locks`, and the metrics of locks."""

import json
import re
import time
import urllib.request

import pytest

import harness
from ports import Client, Error, ask

COUNT = 300
ODD = b"<b>\x1b[2J\xff"


def hold(client, name, *options, ttl_ms=600_000):
    session = client.call("CO.OPEN", name, ttl_ms)
    client.call("CO.LOCK", name, session, 1, "QUEUE", *options)
    return session


def pages(client, count):
    cursor = "0"
    while cursor:
        page = json.loads(client.call("CAROUSEL", "LOCKS", cursor, "COUNT", count))
        yield page
        cursor = page["cursor"]


def metric(cluster, name):
    texts = (urllib.request.urlopen(f"http://{node.admin_address}/metrics").read().decode() for node in cluster.nodes)
    return sum(int(re.search(rf"(?m)^carousel_{name} (\d+)", text)[1]) for text in texts)


@pytest.mark.parametrize("mode", [[], ["--standalone"]], ids=["sharded", "standalone"])
def test_pages_list_each_lock_once_and_metrics_count_it_once(mode):
    with harness.Cluster(proxy=True, admin=True, shards=3).create(3, *mode) as cluster:
        first, second, third = cluster.nodes
        names = [f"job:{number}" for number in range(COUNT)]
        with Client(first.proxy_port) as client:
            sessions = [hold(client, name, "LABEL", "worker") for name in names]
            waiter = hold(client, names[0], "SHARED", "LABEL", ODD)
        with Client(second.port) as client:
            listed = list(pages(client, 7))
        assert sorted(lock["key"] for page in listed for lock in page["locks"]) == sorted(names)
        assert max(len(page["locks"]) for page in listed) < COUNT / 3

        lock = json.loads(cluster.admin("locks", "--json", node=third))["locks"][0]
        assert (lock["key"], lock["holder_count"], lock["waiter_count"]) == ("job:0", 1, 1)
        assert [(each["session"], each["mode"], each["label"]) for each in lock["holders"] + lock["waiters"]] == [
            (sessions[0], "exclusive", "worker"),
            (waiter, "shared", r"<b>\x1b[2J\xff"),
        ]
        text = cluster.admin("locks")
        assert "\x1b" not in text and text.endswith(f"{COUNT} locks, 1 waiter\n")
        counts = {"sessions": COUNT + 1, "held_locks": COUNT, "lock_waiters": 1}
        harness.eventually("the metrics count", lambda: {name: metric(cluster, name) for name in counts} == counts)

        third.kill()
        partial = harness.try_admin(first, "locks")
        assert partial.returncode == 3 and f"{third.address} did not answer" in partial.stdout


def test_a_listing_after_a_restart_is_whole_or_says_that_it_is_not():
    with harness.Cluster(proxy=True, lease_ms=harness.SHORT_LEASE_MS).create(3) as cluster:
        with Client(cluster.nodes[0].proxy_port) as client:
            for number in range(COUNT):
                hold(client, f"job:{number}")
        for node in cluster.nodes:
            node.stop()
        for node in cluster.nodes:
            node.start()

        def whole_listing():
            return (done := harness.try_admin(cluster.nodes[0], "locks")).returncode == 0 and done.stdout

        assert f"{COUNT} locks" in harness.eventually("the listing is whole", whole_listing)


@pytest.mark.parametrize("mode", [[], ["--standalone"]], ids=["sharded", "standalone"])
def test_a_listing_says_who_has_asked_and_since_when(mode):
    with harness.Cluster(proxy=True).create(3, *mode) as cluster:
        began = time.monotonic()
        with Client(cluster.nodes[1].proxy_port) as client:
            address = "{}:{}".format(*client.socket.getsockname())
            session = client.call("CO.OPEN", "report", 600_000, "NOFLUSH", "HOST", "addr", "PID", 42)
            client.call("CO.LOCK", "report", session, 1, "LABEL", "nightly")
            hold(client, "report")
            assert client.call("CO.OPEN", "report", 1000, "HOST", "h" * 256).text.startswith("LIMIT")
            assert client.call("CO.OPEN", "report", 1000, "PID", -1).text.startswith("ERR")
        for node in cluster.nodes:
            (lock,) = json.loads(cluster.admin("locks", "--json", node=node))["locks"]
            entries = lock["holders"] + lock["waiters"]
            assert [(each["address"], each["host"], each["pid"], each["label"]) for each in entries] == [
                (address, "addr", 42, "nightly"),
                (address, None, None, None),
            ]
            assert 0 < entries[1]["age_ms"] <= entries[0]["age_ms"] == lock["held_ms"]
            assert lock["held_ms"] <= (time.monotonic() - began) * 1000
        assert re.search(rf"{address} +addr +42 +nightly", cluster.admin("locks"))


def test_revoke_takes_a_name_as_it_is_listed(lone):
    with Client(lone.port, 5) as client:
        hold(client, b"a\\b\xff")
    assert "revoked session" in harness.admin(lone, "locks", "revoke", r"a\\b\xff", "-n", 5)


def test_a_user_sees_only_the_locks_whose_keys_it_may_read(lone):
    with Client(lone.port) as main, Client(lone.port, 1) as other:
        for client, name in ((main, "shop:a"), (main, "bank:a"), (other, "shop:b")):
            hold(client, name)
        main.call("ACL", "SETUSER", "shop", "on", "nopass", "%R~shop:*", "db=0", "+carousel|locks")
        main.call("AUTH", "shop", "any")
        assert [lock["key"] for page in pages(main, 1) for lock in page["locks"]] == ["shop:a"]
        assert main.call("CO.CLOSE", "shop:a", "1-1", "AFTERTTL").text.startswith("NOPERM")


def test_bad_arguments_are_refused(lone):
    for arguments in (["x"], [1 << 62], ["COUNT", 0], ["COUNT", 1001], [0, 1]):
        assert isinstance(ask(lone.port, "CAROUSEL", "LOCKS", *arguments), Error), arguments


def test_a_revoked_session_stays_refused_after_a_failover_and_a_change_of_mode():
    with harness.Cluster(proxy=True, lease_ms=harness.SHORT_LEASE_MS).create(3, "--standalone") as cluster:
        with Client(cluster.nodes[0].proxy_port) as client:
            stuck, other = (hold(client, "report", "SHARED") for _ in range(2))
        for arguments, why in (
            (["absent"], "not a held lock"),
            (["report"], "choose one"),
            (["report", "--session", "1-1"], "nothing was revoked"),
        ):
            refused = harness.try_admin(cluster.nodes[0], "locks", "revoke", *arguments)
            assert refused.returncode == 1 and why in refused.stderr
        assert "within its ttl of 600 s" in cluster.admin("locks", "revoke", "report", "--session", stuck)
        cluster.admin("mode", "sharded")
        primary = cluster.node_of("report")
        survivor = next(node for node in cluster.nodes if node is not primary)
        primary.kill()
        harness.eventually("it fails over", lambda: ask(survivor.proxy_port, "CO.PING", "report", other) == 600_000)
        assert ask(survivor.proxy_port, "CO.PING", "report", stuck).text.startswith("NOSESSION")
        (lock,) = json.loads(harness.try_admin(survivor, "locks", "--json").stdout)["locks"]
        assert [holder["is_revoked"] for holder in lock["holders"]] == [True, False]


def test_revoke_waits_until_the_lock_has_passed_on(lone):
    with Client(lone.port, 2) as client:
        hold(client, "deploy", ttl_ms=5000)
        waiter = hold(client, "deploy")
        assert "no longer holds" in harness.admin(lone, "locks", "revoke", "deploy", "-n", 2, "--wait")
        assert client.call("CO.LOCK", "deploy", waiter, 1) > 0
