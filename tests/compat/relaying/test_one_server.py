"""The ports that stand for the whole cluster behave as one server, whichever node a connection has reached."""

import contextlib

import pytest

import harness
from harness import eventually
from ports import Client, ask


def test_a_pause_holds_the_writes_of_all_nodes(proxy_trio):
    first, _, last = proxy_trio.nodes
    with contextlib.ExitStack() as stack:
        writers = [stack.enter_context(Client(node.proxy_port)) for node in proxy_trio.nodes * 5]
        assert ask(first.proxy_port, "CLIENT", "PAUSE", 60_000, "WRITE") == "OK"
        for key, writer in enumerate(writers):
            writer.send(["SET", key, "paid"])
        assert not any(writer.has_input(0.05) for writer in writers)
        assert ask(last.proxy_port, "DBSIZE") == 0
        assert ask(last.proxy_port, "CLIENT", "UNPAUSE") == "OK"
        assert {writer.reply() for writer in writers} == {"OK"}


def test_a_removed_node_sends_its_clients_away():
    with harness.Cluster(proxy=True) as cluster:
        cluster.create(4)
        leaving = cluster.nodes[3]
        with Client(leaving.proxy_port) as subscriber:
            assert subscriber.call("SUBSCRIBE", "news") == ["subscribe", "news", 1]
            cluster.admin("remove-node", leaving.address, "--wait")
            with pytest.raises(ConnectionError):
                subscriber.reply()
        with Client(leaving.proxy_port) as late:
            assert "has been removed" in late.call("GET", "key").text
            with pytest.raises(ConnectionError):
                late.reply()


def test_the_sentinel_port_reports_its_uptime_and_its_clients(tmp_path):
    with harness.carousel(tmp_path, proxy=True, sentinel=True) as node:
        node.start()
        with Client(node.sentinel_port) as client, Client(node.sentinel_port):

            def field(name):
                return int(client.call("INFO").split(f"{name}:")[1].split()[0])

            eventually("both figures", lambda: field("uptime_in_seconds") > 0 and field("connected_clients") == 2)


@pytest.mark.parametrize("reports_cluster", [True, False])
def test_an_import_of_a_standalone_server_says_what_to_set(tmp_path, reports_cluster):
    settings = [] if reports_cluster else ["--cluster-enabled", "no"]
    with harness.reference(tmp_path) as source, harness.carousel(tmp_path, settings=settings) as target:
        harness.start_all([source, target])
        assert ask(source.port, "SET", "key", 1) == "OK"
        report = harness.admin(target, "import", "--from", source.address, "--scan")
        assert ("cluster-enabled no" in report) == reports_cluster
