"""The Python and Node.js packages meet late requests, hung addresses and a hung name service, and say what they see."""

import json
import socket
import time

import pytest

import harness
from client_relay import ClientRelay
from holders import SCRIPTS, SERVICE, holding, started
from ports import ask, command_stats

PATIENT = {"ttlMs": 600_000, "marginMs": 0}
BRIEF = {"ttlMs": 6_000, "marginMs": 100}


def test_a_late_write_does_not_undo_the_update_of_a_registration(lone, tmp_path):
    delayed = []

    def record(request):
        if b"draining" in request:
            delayed.append(request)
        return request

    with (
        ClientRelay(lone.port) as relay,
        started(tmp_path, SCRIPTS, topology="address", ports=[relay.port], **PATIENT) as holders,
    ):
        relay.rewrite = record
        holders.send("join")
        holders.expect("joined")
        for value in ("draining", "serving"):
            holders.send(f"publish {value}")
            holders.expect("ready")
        assert len(delayed) >= len(SCRIPTS)
        # A node that has hung runs its copy of a request after the client has repeated it elsewhere.
        for request in delayed:
            with harness.Raw(lone.port) as raw:
                raw.socket.sendall(request)
                raw.reply()
        assert {ask(lone.port, "GET", f"{SERVICE}/m/{each.name}") for each in holders} == {"serving"}


def test_a_user_without_batches_can_register(tmp_path):
    with harness.carousel(tmp_path).start() as node:
        assert ask(node.port, "ACL", "SETUSER", "default", "-co.exec") == "OK"
        with started(tmp_path, SCRIPTS, topology="address", ports=[node.port], **PATIENT) as holders:
            keys = [f"{SERVICE}/m/{each.name}" for each in holders]
            holders.send("join")
            holders.expect("joined")
            holders.send("publish serving")
            holders.expect("ready")
            assert ask(node.port, "DEL", *keys) == len(keys)
            harness.eventually("all register again", lambda: set(ask(node.port, "MGET", *keys)) == {"serving"})
            assert command_stats(node)["co.exec"]["rejected_calls"] == len(holders)


def assert_locks_outlast_a_ttl(holders):
    time.sleep(BRIEF["ttlMs"] / 1000)
    holders.send("write")
    holders.expect("written 2")


def test_a_hung_address_of_a_name_is_left_for_the_next(lone, tmp_path):
    name = {"host": "carousel.test", "addresses": ["127.0.0.2", harness.HOST]}
    with (
        ClientRelay(lone.port, listen=("127.0.0.2", lone.port)) as first,
        holding(tmp_path, SCRIPTS, topology="address", ports=[lone.port], **name, **BRIEF) as holders,
    ):
        swallowed = []
        first.rewrite = lambda request: swallowed.append(request) or b""
        assert_locks_outlast_a_ttl(holders)
        assert swallowed


def test_the_last_known_addresses_keep_a_lock_while_the_name_service_hangs(lone, tmp_path):
    name = {"host": "carousel.test", "addresses": [harness.HOST]}
    with holding(tmp_path, SCRIPTS, topology="address", ports=[lone.port], **name, **BRIEF) as holders:
        (tmp_path / "name-service-hangs").touch()
        assert ask(lone.port, "CLIENT", "KILL", "TYPE", "normal") >= len(SCRIPTS)
        assert_locks_outlast_a_ttl(holders)


@pytest.mark.parametrize("activity", ["nothing", "a watch"])
def test_the_state_of_the_connection_follows_an_outage(tmp_path, activity):
    with (
        harness.carousel(tmp_path).start() as node,
        started(tmp_path, SCRIPTS, topology="address", ports=[node.port], **PATIENT) as holders,
    ):
        holders.send("states")
        holders.expect("connecting")
        holders.expect("connected")
        if activity == "a watch":
            holders.send("crowd 1 0 0")
            holders.expect("ready")
        node.kill()
        holders.expect("suspended")
        node.start()
        holders.expect("connected")


def test_a_watch_that_is_cut_off_shows_although_other_requests_are_served(lone, tmp_path):
    with (
        ClientRelay(lone.port) as relay,
        holding(tmp_path, SCRIPTS, topology="address", ports=[relay.port], **BRIEF) as holders,
    ):
        holders.send("states")
        holders.expect("connected")
        relay.loses_reply = lambda request: b"CO.POLL" in request
        holders.send("crowd 1 0 0")
        holders.expect("ready")
        holders.expect("suspended")
        holders.send("write")
        holders.expect("written 2")
        relay.loses_reply = lambda request: False
        holders.expect("connected")


def test_the_list_of_locks_names_the_process_of_each_holder(tmp_path):
    with (
        harness.carousel(tmp_path).start() as node,
        holding(tmp_path, SCRIPTS, topology="address", ports=[node.port], **PATIENT) as holders,
    ):
        listed = {lock["key"]: lock["holders"][0] for lock in json.loads(ask(node.port, "CAROUSEL", "LOCKS"))["locks"]}
        for holder in holders:
            entry = listed[holder.name]
            assert (entry["host"], entry["pid"], entry["label"]) == (socket.gethostname(), holder.child.pid, None)
