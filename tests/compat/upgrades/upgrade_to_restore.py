"""A standalone cluster keeps every acknowledged write through an upgrade, a power cut, a new password and a restore.

The cluster begins on the last release, in CAROUSEL_BEFORE_DIR. Each node has a file system of its own, so that the
power cut drops what the node has not synced. That needs root and loop devices. pytest collects this file only when it
is named: `.ci/long upgrade`.
"""

import itertools
import random
import threading
import time
from contextlib import ExitStack

import pytest
import redis

import buckets
import harness
import healing
from checked_cache import HOT_ENTRIES, READS_PER_WRITE, Entry, is_outage
from conf_files import FileCluster
from harness import eventually
from moments import Program, report
from ports import ask
from releases import BEFORE, CURRENT, SHARDS, assert_all_decoded, await_newest_protocol, old_admin
from volumes import Volume, skip_without_loop_devices

OLD_PASSWORD = "old-password"
NEW_PASSWORD = "new-password"
TARGET_PASSWORD = "password-of-the-target"
REPOSITORY = "s3://bucket/shop"
FEATURES = ["compress-values", "local-reads"]
#: Each node is the primary of one of these databases.
DATABASES = [0, 1, 2]
ENTRIES_PER_CLIENT = harness.size(400, 4_000)
TURNS_PER_CONNECTION = 10
PAUSE_SECONDS = 0.1
VOLUME_MIB = 2_000
SLOTS = 16_384


def connect(node, database, password):
    options = {"socket_timeout": 60, "retry": None, "decode_responses": True}
    return redis.Redis(harness.HOST, node.port, database, password, **options)


class Client(threading.Thread):
    """Appends numbers to a list, updates its own entries, and reads those of its neighbours. It uses no pipelines.

    It logs in again every few turns, at the first of its nodes that serves it.
    """

    def __init__(self, application, nodes, database):
        super().__init__(name=f"client:{nodes[0].port}:{database}", daemon=True)
        self.application = application
        self.nodes = nodes
        self.database = database
        self.entries = [Entry(f"{self.name}:{n}", is_session=n % 2 == 1) for n in range(ENTRIES_PER_CLIENT)]
        self.dice = random.Random(f"{harness.SEED} {self.name}")
        self.numbers = itertools.count(1)
        self.acknowledged_numbers = []
        self.acknowledged_writes = 0
        self.password_in_use = None
        self.failure = None

    def fill(self):
        with connect(self.nodes[0], self.database, self.application.password) as connection:
            for entry in self.entries:
                entry.write(connection)
                self.acknowledged_writes += 1

    def run(self):
        try:
            while not self.application.stopping.wait(PAUSE_SECONDS):
                for node in self.nodes:
                    if self.is_served_by(node):
                        break
        except Exception as error:
            self.failure = f"{self.name}: {error!r}"

    def is_served_by(self, node):
        password = self.application.password
        try:
            with connect(node, self.database, password) as connection:
                for _ in range(TURNS_PER_CONNECTION):
                    self.take_turn(connection)
                    self.password_in_use = password
                    if self.application.stopping.wait(PAUSE_SECONDS):
                        break
        except redis.RedisError as error:
            if not is_outage(error):
                raise
            self.application.outages.append((node, error))
            return False
        return True

    def take_turn(self, connection):
        number = next(self.numbers)
        connection.rpush(self.name, number)
        self.acknowledged_numbers.append(number)
        self.acknowledged_writes += 1
        self.draw_entry(self).write(connection)
        self.acknowledged_writes += 1
        neighbours = [client for client in self.application.clients if client.database == self.database]
        for _ in range(READS_PER_WRITE):
            self.draw_entry(self.dice.choice(neighbours)).check(connection)

    def draw_entry(self, owner):
        is_hot = self.dice.random() < 0.9
        return self.dice.choice(owner.entries[:HOT_ENTRIES] if is_hot else owner.entries)


class Receipt:
    """The writes of a client that have been acknowledged so far."""

    def __init__(self, client):
        self.client = client
        self.writes = client.acknowledged_writes
        self.numbers = set(client.acknowledged_numbers)
        self.versions = [entry.acknowledged for entry in client.entries]

    def check(self, node, password):
        with connect(node, self.client.database, password) as connection:
            stored = [int(number) for number in connection.lrange(self.client.name, 0, -1)]
            assert self.numbers - set(stored) == set(), f"{self.client.name} has lost numbers"
            assert len(stored) == len(set(stored)), f"{self.client.name} has a number twice"
            for entry, version in zip(self.client.entries, self.versions, strict=True):
                entry.check(connection, version)


class Application:
    """One client for each node and database. They fill their entries, and then run during a `with` block."""

    def __init__(self, nodes, password):
        self.password = password
        self.stopping = threading.Event()
        #: Each error that has made a client leave a node, with that node.
        self.outages = []
        orders = [nodes[first:] + nodes[:first] for first in range(len(nodes))]
        self.clients = [Client(self, order, database) for order in orders for database in DATABASES]

    def __enter__(self):
        for client in self.clients:
            client.fill()
        for client in self.clients:
            client.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for client in self.clients:
            client.join()

    def await_all(self, what, condition):
        eventually(what, lambda: self.failures() or all(map(condition, self.clients)))
        assert self.failures() == []

    def failures(self):
        return [client.failure for client in self.clients if client.failure]

    def await_progress(self):
        goals = {client: len(client.acknowledged_numbers) + TURNS_PER_CONNECTION for client in self.clients}
        self.await_all("all clients write", lambda client: len(client.acknowledged_numbers) > goals[client])

    def switch_to(self, password):
        self.password = password
        self.await_all("all clients use the new password", lambda client: client.password_in_use == password)

    def receipts(self):
        return [Receipt(client) for client in self.clients]


class Archive:
    """Runs `cluster-admin archive`. As a service does, it reads the cluster's password only when it starts."""

    def __init__(self, stack, cluster):
        self.stack = stack
        self.cluster = cluster
        self.start()
        self.await_first_copy()

    def start(self):
        command = ["archive", f"{REPOSITORY}/archive", "--interval", "1s", *self.cluster.admin_flags]
        self.program = self.stack.enter_context(Program(self.cluster.directory, self.cluster.nodes[0], *command))

    def await_first_copy(self):
        """The copy takes a request for each slot, which is slow on a busy machine. So this follows its progress."""
        self.program.says("copying all keys")
        for goal in range(0, SLOTS, SLOTS // 4):
            eventually(f"the archive has read {goal} slots", lambda goal=goal: self.slot_reads() >= goal)
        self.program.says("archiving to")

    def slot_reads(self):
        total = 0
        for node in self.cluster.nodes:
            with connect(node, 0, self.cluster.password) as connection:
                total += connection.info("commandstats").get("cmdstat_carousel|readslot", {"calls": 0})["calls"]
        return total

    def restart(self):
        self.program.stop()
        self.start()
        self.program.says("archiving to")

    def await_present(self):
        """Waits until the bucket has a moment that is later than this call."""
        now_ms = time.time() * 1000
        eventually("the archive reaches the present", lambda: self.has_ended() or self.last_moment_ms() > now_ms)
        assert not self.has_ended(), self.program.output()

    def has_ended(self):
        return self.program.child.poll() is not None

    def last_moment_ms(self):
        return report(self.cluster.nodes[0], "backups", REPOSITORY)["archive"]["to_ms"]


@pytest.fixture
def stack(tmp_path):
    """Holds the volumes and the archive's processes. The nodes end first."""
    skip_without_loop_devices()
    with ExitStack() as stack:
        yield stack
        harness.kill_all(tmp_path)


@pytest.fixture
def bucket(tmp_path, monkeypatch):
    with buckets.Server(tmp_path) as server:
        server.start()
        for name, value in buckets.variables(server.port).items():
            monkeypatch.setenv(name, value)
        yield


def cluster_of_last_release(directory, stack):
    cluster = FileCluster(directory=directory, shards=SHARDS)
    cluster.password = OLD_PASSWORD
    cluster.nodes = [cluster.new_node(f"requirepass {OLD_PASSWORD}\n") for _ in range(3)]
    for node in cluster.nodes:
        node.volume = Volume(stack, node, "ext4", VOLUME_MIB)
        node.answers = lambda node=node: answers_ping(node)
        replace_program(node, CURRENT, BEFORE)
        node.start()
    addresses = [node.address for node in cluster.nodes]
    old_admin(cluster.nodes[0], *cluster.admin_flags, "create", "--standalone", "--server-scope", "node", *addresses)
    cluster.settled()
    return cluster


def replace_program(node, old_build, new_build):
    position = node.argv.index(str(old_build / "carousel-server"))
    node.argv[position] = str(new_build / "carousel-server")


def accepted_passwords(node):
    return [password for password in (OLD_PASSWORD, NEW_PASSWORD) if ask(node.port, "AUTH", password) == "OK"]


def answers_ping(node):
    node.check_running()
    with harness.Raw(node.port) as raw:
        for password in (OLD_PASSWORD, NEW_PASSWORD):
            raw.call("AUTH", password)
        return raw.call("PING") == b"+PONG\r\n"


def figure(cluster, node, name):
    with connect(node, 0, cluster.password) as connection:
        return connection.info("everything")[name]


def count_writes(receipts):
    return sum(receipt.writes for receipt in receipts)


def assert_nothing_is_lost(cluster, receipts, where):
    nodes = [node for node in cluster.nodes if node.child]
    for receipt, node in zip(receipts, itertools.cycle(nodes)):
        receipt.check(node, cluster.password)
    print(f"{time.strftime('%X')} all {count_writes(receipts):,} acknowledged writes are there {where}")


def assert_is_sound(cluster):
    cluster.admin("check", "--deep")
    assert_all_decoded(cluster)
    for node in cluster.nodes:
        assert "panicked" not in healing.log(node)


def upgrade_node_by_node(cluster, application):
    for node in cluster.nodes:
        old_version = figure(cluster, node, "carousel_version")
        node.stop()
        replace_program(node, BEFORE, CURRENT)
        node.start()
        cluster.settled(balanced=True, seconds=120)
        assert figure(cluster, node, "carousel_version") != old_version
        application.await_progress()
    await_newest_protocol(cluster)
    eventually("writes survive a power loss", lambda: cluster.status()["durability"]["survives_power_loss"])


def await_compression(cluster, application):
    """Only the strings count towards the goal, because a hash stays plain after a change. So do the hot strings."""
    strings = sum(not entry.is_session for client in application.clients for entry in client.entries)
    goal = strings - HOT_ENTRIES * len(application.clients)
    for node in cluster.nodes:
        eventually(f"{node.name} compresses", lambda node=node: figure(cluster, node, "compressed_values") >= goal)


def await_local_reads(cluster):
    for node in cluster.nodes:
        goal = figure(cluster, node, "total_local_reads") + 200
        eventually(
            f"{node.name} answers reads as a replica",
            lambda node=node, goal=goal: figure(cluster, node, "total_local_reads") >= goal,
        )


def turn_on_compression_and_local_reads(cluster, application):
    for node in cluster.nodes:
        assert figure(cluster, node, "compressed_values") == 0
        assert figure(cluster, node, "total_local_reads") == 0
    for feature in FEATURES:
        cluster.admin("config", "set", feature, "yes")
    await_compression(cluster, application)
    await_local_reads(cluster)


def cut_power(cluster):
    healing.kill(cluster.nodes)
    for node in cluster.nodes:
        node.volume.lose_power()


def start_all_but_the_last(cluster, application):
    """Only the clients and the archive talk to the nodes until they serve again."""
    harness.start_all(cluster.nodes[:-1])
    application.await_progress()


def rotate_password(cluster, application, archive):
    """Follows "Rotate it without an outage" in docs/operate/security.md.

    `--rewrite` needs all nodes, so this edits the files of the running ones.
    """
    running = [node for node in cluster.nodes if node.child]
    application.outages.clear()

    cluster.admin("cli", "ACL", "SETUSER", "default", f">{NEW_PASSWORD}")
    for node in running:
        assert accepted_passwords(node) == [OLD_PASSWORD, NEW_PASSWORD]

    cluster.password = NEW_PASSWORD
    application.switch_to(NEW_PASSWORD)
    archive.restart()

    cluster.admin("config", "set", "requirepass", NEW_PASSWORD)
    for node in running:
        assert accepted_passwords(node) == [NEW_PASSWORD]
        node.conf.write_text(f"requirepass {NEW_PASSWORD}\n")

    application.await_progress()
    assert [error for node, error in application.outages if node in running] == []


def bring_back_the_last(cluster, application):
    """The node has missed the rotation, so both its settings file and its data directory have the old password."""
    cluster.nodes[-1].start()
    cluster.settled(balanced=True, seconds=120)
    for node in cluster.nodes:
        assert accepted_passwords(node) == [NEW_PASSWORD]
    application.await_progress()


def restart_all(cluster, application):
    """The last node's file still has the old password, which must not count as an edit."""
    for node in cluster.nodes:
        node.stop()
    harness.start_all(cluster.nodes)
    cluster.settled(balanced=True, seconds=120)
    for node in cluster.nodes:
        assert accepted_passwords(node) == [NEW_PASSWORD]
    assert figure(cluster, cluster.nodes[-1], "carousel_requirepass_overridden") == 1
    application.await_progress()
    await_compression(cluster, application)
    await_local_reads(cluster)


def restore_into_new_cluster(directory):
    target = FileCluster(directory=directory, shards=SHARDS)
    target.password = TARGET_PASSWORD
    target.create_with(f"requirepass {TARGET_PASSWORD}\n", "--standalone", "--server-scope", "node")
    target.admin("restore", f"{REPOSITORY}/latest", "--settings")
    for feature in FEATURES:
        assert target.values(feature) == ["yes"] * len(target.nodes)
    return target


@pytest.mark.usefixtures("bucket")
def test_no_acknowledged_write_is_lost_from_an_upgrade_to_a_restore(tmp_path, stack):
    cluster = cluster_of_last_release(tmp_path, stack)
    with Application(cluster.nodes, OLD_PASSWORD) as application:
        upgrade_node_by_node(cluster, application)
        assert_nothing_is_lost(cluster, application.receipts(), "after the upgrade")
        turn_on_compression_and_local_reads(cluster, application)
        archive = Archive(stack, cluster)
        archive.await_present()

        cut_power(cluster)
        before_the_cut = application.receipts()
        start_all_but_the_last(cluster, application)
        assert_nothing_is_lost(cluster, before_the_cut, "after the power cut")
        archive.await_present()

        rotate_password(cluster, application, archive)
        archive.await_present()
        bring_back_the_last(cluster, application)
        restart_all(cluster, application)

        archived = application.receipts()
        archive.await_present()
    assert application.failures() == []
    assert_nothing_is_lost(cluster, application.receipts(), "at the end")
    assert_is_sound(cluster)
    cluster.stop()

    target = restore_into_new_cluster(tmp_path)
    assert_nothing_is_lost(target, archived, "after the restore")
    await_compression(target, application)
    assert_is_sound(target)
