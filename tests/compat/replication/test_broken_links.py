"""Links between members break while clients still reach every node."""

import time
from contextlib import ExitStack, contextmanager

import pytest

import harness
import healing
import monitoring
from harness import eventually
from healing import assert_healed, assert_served, await_primaries, await_problem, dataset, write
from peer_relay import REPLICATION, add_relays, cut, firewalled, held, links
from ports import Client, info, tags_at

FLAPS = 5
#: How long a flapping link works each time. The wait for a node's slots is longer from its second failure on.
FLAP_UP_SECONDS = 3


@pytest.fixture
def members(tmp_path, remove_nodes):
    """Forms a cluster whose links can be cut, and returns its nodes, the config leader first."""
    with ExitStack() as stack:

        def form(count):
            return healing.leader_first(healing.form(add_relays(stack, healing.prepare(tmp_path, count=count))))

        yield form


def use_proxy_ports(nodes):
    """Writes through each node, and reads all of it through each node."""
    data = {}
    for node in nodes:
        data |= write(node, dataset(node.address))
    for node in nodes:
        assert_served(node, data)
    return data


@pytest.mark.parametrize("index", [0, 2], ids=["between followers", "at the config leader"])
def test_all_proxy_ports_serve_all_keys_with_one_broken_link(members, index):
    nodes = members(3)
    third = nodes[index]
    ends = [node for node in nodes if node is not third]
    data = write(third, dataset("before"))
    with cut(*ends):
        await_primaries(third, [third])
        eventually("the third node leads the config group", lambda: healing.status(third)["config_leader"] == third.id)
        data |= use_proxy_ports(nodes)
        for node in ends:
            await_problem(third, node, "link-broken")
        eventually("no end calls the other down", lambda: all("node-down" not in healing.findings(end) for end in ends))
    assert_healed(nodes, data)


def test_a_minority_fails_the_health_check_of_a_load_balancer(members):
    *majority, fourth, fifth = nodes = members(5)

    def roles():
        return [info(node, "replication")["role"] for node in nodes]

    with cut(fourth, *majority), cut(fifth, *majority):
        eventually("only the majority passes", lambda: roles() == ["master"] * 3 + ["unavailable"] * 2)
    eventually("all pass again", lambda: roles() == ["master"] * 5)


@contextmanager
def unreplicated(node, nodes):
    """The node has a write for each shard. Its records get nowhere, although pings do."""
    others = [other for other in nodes if other is not node]
    writes = [["SET", tag, "unacknowledged"] for tag in tags_at(node)]
    with held(link.requests for link in links(REPLICATION, node, *others)), Client(node.port) as client:
        client.send(*writes)
        yield others


@pytest.mark.parametrize("index", [0, 1], ids=["config leader", "follower"])
def test_a_primary_that_cannot_commit_gives_up_its_slots(members, index):
    nodes = members(3)
    victim = nodes[index]
    data = write(victim, dataset("before"))
    with unreplicated(victim, nodes) as others:
        await_primaries(others[0], others)
        data |= use_proxy_ports(others)
        await_problem(others[0], victim, "no-commits")
        assert info(victim, "replication")["role"] == "unavailable"
        assert [harness.readyz(node) for node in others] == [200, 200]
    assert_healed(nodes, data)


def test_one_stalled_link_is_named_and_moves_no_slot(members):
    leader, primary, replica = members(3)
    with unreplicated(primary, [replica]):
        eventually("status names it", lambda: healing.problems(leader) == {(replica.id, "link-broken")})
        write(primary, dataset("meanwhile"))
        await_primaries(leader, [leader, primary, replica])


def test_status_names_the_cause_if_no_node_can_commit(members):
    first, second, third = nodes = members(3)
    with unreplicated(first, nodes), unreplicated(second, nodes), unreplicated(third, nodes):
        eventually("all say so", lambda: healing.problems(first) == {(node.id, "no-commits") for node in nodes})
        eventually("the slots count as down", lambda: healing.status(first)["slots_served"] == 0)
        eventually("no node is blamed", lambda: all(harness.readyz(node) == 200 for node in nodes))
    assert_healed(nodes, write(first, dataset("afterwards")))


def test_a_node_with_several_broken_links_is_blamed_alone(members):
    leader, victim, *unreachable = nodes = members(5)
    others = [leader, *unreachable]
    with cut(victim, *unreachable):
        await_primaries(leader, others)
        data = use_proxy_ports(others)
        await_problem(leader, victim, "link-broken")
        eventually("the others are ready", lambda: all(harness.readyz(node) == 200 for node in others))
    assert_healed(nodes, data)


@pytest.mark.parametrize("index", [0, 1], ids=["config leader", "follower"])
def test_the_others_serve_all_keys_beside_a_node_that_they_cannot_connect_to(members, index):
    nodes = members(3)
    victim = nodes[index]
    others = [node for node in nodes if node is not victim]
    data = write(victim, dataset("before"))
    with firewalled(victim, *others):
        await_primaries(others[0], others)
        data |= use_proxy_ports(others)
        assert healing.status(others[0])["config_leader"] != victim.id
    assert_healed(nodes, data)


def test_an_isolated_node_releases_its_blocked_clients(members):
    *others, victim = nodes = members(3)
    with healing.blocked_client(victim) as client, cut(victim, *others):
        healing.assert_released(client)
        await_primaries(others[0], others)
        data = use_proxy_ports(others)
    assert_healed(nodes, data)


@pytest.mark.long
def test_a_flapping_link_causes_only_a_few_failovers(members):
    leader, *ends = nodes = members(3)
    data, returns = {}, 0
    for flap in range(FLAPS):
        with cut(*ends):
            await_problem(leader, ends[0], "link-broken")
            await_primaries(leader, [leader])
            data |= write(ends[flap % 2], dataset(f"flap{flap}"))
        eventually("the link works", lambda: not healing.problems(leader))
        time.sleep(FLAP_UP_SECONDS)
        returns += any(member["primaries"] for member in healing.status(leader)["nodes"] if member["id"] != leader.id)
    assert returns <= 2
    assert_healed(nodes, data)


@pytest.mark.long
def test_the_console_shows_a_broken_link(members, tmp_path):
    monitoring.install("chromium", "chromedriver")
    with monitoring.Browser(tmp_path) as browser:
        leader, *ends = members(3)
        notices = "#notices li, #more-notices li"
        browser.open(f"http://{leader.admin_address}/")
        with cut(*ends):
            browser.await_text("#verdict", "2 problems")
            browser.await_text("#nodes .badge", "Link broken")
            for problem in healing.status(leader)["problems"]:
                browser.await_text(notices, problem["text"])
        browser.await_text("#verdict", "Healthy")
        ends[0].kill()
        browser.await_text(notices, "slots that lack a copy: 16,384")
        assert browser.problems() == []
