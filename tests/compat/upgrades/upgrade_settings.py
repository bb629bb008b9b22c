"""An upgrade changes no value in force and locks nobody out, also where the nodes differ.

Run it with `.ci/long upgrade`.
"""

import json

import pytest

from conf_files import FileCluster
from harness import eventually
from ports import Client, ask
from releases import BEFORE, CURRENT, await_newest_protocol, old_admin, start

PASSWORDS = ["first-secret", "second-secret", "of-the-user"]


def values_and_logins(node):
    logins = [word for word in PASSWORDS if ask(node.port, "AUTH", word) == "OK"]
    with Client(node.port) as client:
        client.call("AUTH", logins[0])
        words = client.call("CONFIG", "GET", "*")
    return dict(zip(words[::2], words[1::2], strict=True)), logins


def is_whole(cluster):
    return cluster.try_admin("status").returncode == 0


def upgrade(cluster):
    for node in cluster.nodes:
        node.stop()
        node.argv[0] = str(CURRENT / "carousel-server")
        node.spawn()
        eventually("the node is back", lambda: is_whole(cluster))
    await_newest_protocol(cluster)


@pytest.mark.parametrize("scope", ["node", "cluster"])
def test_every_node_keeps_its_values_and_passwords(scope, monkeypatch):
    monkeypatch.setenv("CAROUSEL_PASSWORD", PASSWORDS[0])
    with FileCluster() as cluster:
        texts = [f"requirepass {PASSWORDS[0]}\ntimeout {100 + i}\nmaxmemory {1 + i}gb\n" for i in range(3)]
        cluster.nodes = first, second, _ = [cluster.new_node(text) for text in texts]
        for node in cluster.nodes:
            start(node, BEFORE)
        addresses = [node.address for node in cluster.nodes]
        create = ["create", "--standalone", "--server-scope", scope, *addresses]
        eventually("the cluster", lambda: old_admin(first, *create))
        old_admin(first, "config", "set", "maxmemory-policy", "allkeys-lru")
        # The files keep the old password.
        old_admin(first, "config", "set", "requirepass", PASSWORDS[1])
        cluster.password = PASSWORDS[1]
        cluster.admin("cli", "ACL", "SETUSER", "default", f">{PASSWORDS[2]}")
        before = [values_and_logins(node) for node in cluster.nodes]

        upgrade(cluster)
        for node, (old_values, old_logins) in zip(cluster.nodes, before, strict=True):
            eventually("the text", lambda node=node: values_and_logins(node)[0]["requirepass"] in PASSWORDS, 10)
            values, logins = values_and_logins(node)
            assert logins == old_logins
            assert {name for name, value in old_values.items() if values.get(name) != value} == set()

        assert not json.loads(cluster.admin("status", "--json"))["problems"]
        second.kill()
        second.conf.write_text(texts[1].replace("timeout 101", "timeout 500"))
        second.spawn()
        cluster.await_value("timeout", "500")
