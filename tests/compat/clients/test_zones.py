"""Nodes report their zone as Valkey does, and Valkey GLIDE then reads in its own."""

import asyncio

import pytest
from glide import (
    AdvancedGlideClusterClientConfiguration,
    GlideClusterClient,
    GlideClusterClientConfiguration,
    NodeAddress,
    ReadFrom,
)

import harness
from importing import pairs
from ports import Client, ask, command_stats, primary_port

ZONES = ["zone-a", "zone-b", "zone-c"]
KEYS = [f"key:{number}" for number in range(60)]
TIMEOUT_MS = 20_000


@pytest.fixture(scope="module")
def nodes():
    with harness.Cluster(proxy=True, replica=True) as cluster:
        nodes = cluster.form([cluster.new_node(settings=["--zone", zone]) for zone in ZONES]).nodes
        harness.eventually(
            "all nodes list all replicas",
            lambda: all(ask(node.port, "CLUSTER", "NODES").count("slave") == len(nodes) for node in nodes),
        )
        with Client(nodes[0].proxy_port) as client:
            assert set(client.pipeline(*(["SET", key, key] for key in KEYS))) == {"OK"}
        yield nodes


def reported(port):
    """The zone in `INFO`, and in `HELLO` of both protocols."""
    info = dict(line.split(":", 1) for line in ask(port, "INFO", "server").splitlines() if ":" in line)
    hellos = [pairs(ask(port, "HELLO", version)) for version in (2, 3)]
    return [fields.get("availability_zone") for fields in (info, *hellos)]


def test_every_port_reports_the_zone(nodes):
    for node, zone in zip(nodes, ZONES, strict=True):
        for port in (node.port, node.proxy_port, node.replica_port):
            assert reported(port) == [zone] * 3


def test_availability_zone_overrides_the_zone_until_it_is_emptied(nodes):
    port = nodes[0].port
    for value, expected in [("other", "other"), ("", ZONES[0])]:
        assert ask(port, "CONFIG", "SET", "availability-zone", value) == "OK"
        assert reported(port) == [expected] * 3
    assert "line breaks" in ask(port, "CONFIG", "SET", "availability-zone", "a\r\nrole:slave").text


def test_the_setting_works_as_in_valkey(lone, valkey):
    for value in ("eu west", ""):
        for server in (lone, valkey):
            assert ask(server.port, "CONFIG", "SET", "availability-zone", value) == "OK"
            assert reported(server.port) == [value, value or None, value or None]


async def read_with_glide(node, keys, **options):
    configuration = GlideClusterClientConfiguration(
        [NodeAddress(harness.HOST, node.port)],
        request_timeout=TIMEOUT_MS,
        advanced_config=AdvancedGlideClusterClientConfiguration(connection_timeout=TIMEOUT_MS),
        **options,
    )
    client = await GlideClusterClient.create(configuration)
    try:
        for key in keys:
            # A replica may be behind.
            assert await client.get(key) in (key.encode(), None)
    finally:
        await client.close()


@pytest.mark.parametrize("read_from", [ReadFrom.AZ_AFFINITY, ReadFrom.AZ_AFFINITY_REPLICAS_AND_PRIMARY])
def test_glide_reads_in_its_own_zone(nodes, read_from):
    for near, zone in zip(nodes, ZONES, strict=True):
        keys = [key for key in KEYS if read_from != ReadFrom.AZ_AFFINITY or primary_port(near, key) != near.port]
        for node in nodes:
            assert ask(node.port, "CONFIG", "RESETSTAT") == "OK"
        asyncio.run(read_with_glide(nodes[0], keys, read_from=read_from, client_az=zone))
        reads = [command_stats(node).get("get", {}).get("calls", 0) for node in nodes]
        assert reads == [len(keys) if node is near else 0 for node in nodes]
