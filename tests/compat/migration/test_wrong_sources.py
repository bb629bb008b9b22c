"""Each command that deletes a target's keys, with each kind of wrong source."""

import re
import shlex
import shutil
import subprocess

import pytest

import harness
import moments
from harness import HOST, eventually
from importing import LIBRARY, call, fill, source, source_cluster
from ports import Client, ask

KEYS = sorted(f"own:{number}" for number in range(60))
UNCHANGED = re.compile("Nothing was (changed|written)")

#: For each command: the wrong source's arguments, and a part of the error. The fixture `names` fills in the braces.
RUNNING = {
    "missing": ("unix://{missing}", "cannot connect"),
    "unreachable": ("{closed}", "refused"),
    "of another kind": ("{http}", "cannot connect"),
    "wrong password": ("{carousel} --from-user nobody --from-password wrong", "WRONGPASS"),
    "the target": ("{target}", "same cluster"),
    "the target's proxy port": ("{target_proxy}", "same cluster"),
    "a member without slots": ("{drained}", "same cluster"),
    "its proxy port": ("{drained_proxy}", "same cluster"),
    "its replica port": ("{drained_replica}", "same cluster"),
}
IMPORTED = RUNNING | {
    "a Sentinel": ("{sentinel}", "Sentinel"),
    "a replica without data": ("{empty_replica}", "cut off"),
    "a node that waits for its cluster": ("{waiting}", "CLUSTERDOWN|cut off|slot map"),
    "a standby of the target": ("{standby}", "standby of the target"),
    "an index in a database that the target lacks": ("{many_databases}", "refuses database 20|needs PSYNC"),
    "no permission to read": ("{redis} --from-user no-dump", "NOPERM"),
    "no permission for one key": ("{redis} --from-user most-keys", "NOPERM"),
    "no permission on one shard": ("{redis_cluster} --from-user two-shards", "NOPERM"),
    "no permission to write": ("{redis} --user no-restore --password any", "NOPERM"),
}
FILES = {
    "missing": ("{missing}", "cannot read"),
    "unreadable": ("{loop}", "cannot read"),
    "the target's directory": ("{target_directory}", "manifest"),
}
TABLE = {
    "import --replace --from": IMPORTED,
    "import --replace --scan --from": IMPORTED,
    "import --replace --follow --from": IMPORTED
    | {
        "a replica without data": ("{empty_replica}", "needs its primary"),
        "a standby of the target": ("{standby}", "needs PSYNC"),
    },
    "standby --replace --force --from": RUNNING
    | {
        "a Redis": ("{redis}", "unknown command"),
        "a node that waits for its cluster": ("{waiting}", "."),
        "no permission at all": ("{carousel} --from-user no-carousel --from-password any", "NOPERM"),
        "no permission to read": ("{carousel} --from-user no-readslot --from-password any", "NOPERM"),
    },
    "import --replace --rdb": FILES
    | {
        "truncated": ("{files}/truncated.rdb", "truncated"),
        "damaged": ("{files}/damaged.rdb", "checksum"),
        "truncated in a pipe": ("- < {files}/truncated.rdb", "truncated"),
        "damaged in a pipe": ("- < {files}/damaged.rdb", "checksum"),
        "an empty pipe": ("- < /dev/null", "empty|truncated"),
        "of another kind": ("{files}/backup/manifest.json", "not an RDB"),
        "no permission to write": ("{files}/export.rdb --user no-restore --password any", "NOPERM"),
    },
    "import --replace --aof": FILES
    | {
        "damaged": ("{files}/damaged.aof", "no command"),
        "incomplete": ("{files}/appendonly.aof.2.incr.aof", "only one part"),
        "of another kind": ("{files}/backup", "manifest"),
    },
    "restore --replace": FILES
    | {
        "damaged": ("{files}/damaged-backup", "damaged"),
        "incomplete": ("{files}/incomplete-backup", "cannot read"),
        "of another kind": ("{files}/export.rdb", "is a file"),
        "a backup for an archive": ("{files}/backup --to '1m ago'", "is a backup"),
        "a damaged archive": ("{files}/damaged-archive", "damaged"),
        "a time before the archive": ("{files}/archive --to '1d ago'", "begins at"),
        "no permission to write": ("{files}/backup --user no-restore --password any", "NOPERM"),
    },
}


def add_user(server, name, *rules):
    call(server, "ACL", "SETUSER", name, "on", "nopass", "~*", "+@all", *rules)


def damage(path):
    path.write_bytes(path.read_bytes().replace(b"value 50", b"VALUE 50"))


def make_files(files, carousel):
    harness.admin(carousel, "backup", files / "backup")
    harness.admin(carousel, "export", "--rdb", files / "export.rdb")
    with moments.Program(files, carousel, "archive", files / "archive") as archive:
        archive.says("archiving").stop()
    for path in shutil.copytree(files / "archive", files / "damaged-archive").iterdir():
        damage(path)
    data = shutil.copytree(files / "backup", files / "damaged-backup") / "data.rdb.zst"
    data.write_bytes(data.read_bytes()[::-1])
    (shutil.copytree(files / "backup", files / "incomplete-backup") / "coordination.rdb.zst").unlink()
    damage(shutil.copy(files / "export.rdb", files / "damaged.rdb"))
    (files / "truncated.rdb").write_bytes((files / "export.rdb").read_bytes()[:-100])
    command = harness.encode(["SET", "key", "value"])
    (files / "damaged.aof").write_bytes(command + b"garbage" + command)
    (files / "appendonly.aof.2.incr.aof").write_bytes(command)
    # Unlike a file's mode, this also keeps root from reading.
    (files / "loop").symlink_to("loop")


@pytest.fixture(scope="module")
def target():
    with harness.Cluster(proxy=True, replica=True, sentinel=True).create(3) as cluster:
        with Client(cluster.nodes[0].proxy_port) as client:
            client.pipeline(*(["SET", key, 1] for key in KEYS), ["FUNCTION", "LOAD", LIBRARY.format("own")])
        add_user(cluster.nodes[0], "no-restore", "-restore")
        drained = cluster.nodes[2]
        cluster.admin("failover", drained.address)
        eventually(
            "it leads no slot", lambda: all(one[2][1] != drained.port for one in ask(drained.port, "CLUSTER", "SLOTS"))
        )
        yield cluster


@pytest.fixture(scope="module")
def names(target):
    first, _, drained = target.nodes
    with harness.Workspace() as place:
        closed = harness.free_port()
        carousel = harness.carousel(place, admin=True).start()
        fill(carousel, 100)
        make_files(place, carousel)
        add_user(carousel, "no-carousel", "-carousel")
        add_user(carousel, "no-readslot", "-carousel|readslot")

        redis = source(place).start()
        fill(redis, 100)
        call(redis, "SET", "secret", 1, database=5)
        add_user(redis, "no-dump", "-psync", "-dump")
        add_user(redis, "most-keys", "-psync", "resetkeys", "~key*")
        shards = source_cluster(place, "valkey")
        for shard in shards:
            add_user(shard, "two-shards")
        add_user(shards[2], "two-shards", "-psync", "-scan")

        many_databases = harness.carousel(place, settings=["--databases", 32]).start()
        call(many_databases, "FT.CREATE", "index", "SCHEMA", "title", "TEXT", database=20)

        standby = harness.carousel(place).start()
        with moments.Program(place, standby, "standby", "--from", first.address) as follower:
            follower.says("follows").stop()
        yield {
            "files": place,
            "missing": place / "missing",
            "loop": place / "loop",
            "closed": f"{HOST}:{closed}",
            "http": carousel.admin_address,
            "carousel": carousel.address,
            "waiting": harness.carousel(place, settings=["--join", f"{HOST}:{closed}"]).start().address,
            "redis": redis.address,
            "redis_cluster": shards[0].address,
            "empty_replica": source(place, "redis 8", "--replicaof", HOST, closed).start().address,
            "many_databases": many_databases.address,
            "standby": standby.address,
            "sentinel": f"{HOST}:{first.sentinel_port}",
            "target": first.address,
            "target_directory": first.directory,
            "target_proxy": f"{HOST}:{first.proxy_port}",
            "drained": drained.address,
            "drained_proxy": f"{HOST}:{drained.proxy_port}",
            "drained_replica": f"{HOST}:{drained.replica_port}",
        }


@pytest.mark.parametrize(("command", "wrong"), [(command, wrong) for command in TABLE for wrong in TABLE[command]])
def test_the_target_keeps_its_keys(target, names, command, wrong):
    arguments, cause = TABLE[command][wrong]
    line, _, piped = f"{command} {arguments.format(**names)}".partition(" < ")
    argv = harness.admin_argv(target.nodes[0], *shlex.split(line))
    with open(piped or "/dev/null", "rb") as stdin:
        done = subprocess.run(argv, input=stdin.read(), capture_output=True, timeout=60, check=False)
    error = done.stderr.decode()
    with Client(target.nodes[0].proxy_port) as client:
        assert sorted(client.call("KEYS", "*")) == KEYS, error
        assert client.pipeline(["FCALL", "own", 0], ["SET", KEYS[0], 1]) == ["own", "OK"]
    assert done.returncode == 1 and re.search(cause, error) and UNCHANGED.search(error), error


def test_a_cluster_is_not_verified_against_itself(target, names):
    assert "same cluster" in moments.refusal(
        target.nodes[0], "import", "--verify-only", "--from", names["drained_proxy"]
    )


def test_a_running_standby_is_refused_for_a_user_who_may_not_ask_it():
    with harness.Workspace() as place:
        node, standby = (harness.carousel(place).start() for _ in range(2))
        fill(node, 7)
        add_user(standby, "importer", "-carousel")
        arguments = ["import", "--replace", "--from", standby.address, "--from-user", "importer"]
        with moments.Program(place, standby, "standby", "--from", node.address) as follower:
            follower.says("follows")
            assert "may be a standby" in moments.refusal(node, *arguments, "--from-password", "any")
        assert call(node, "DBSIZE") == 7


def test_each_command_says_how_many_keys_it_deletes(names):
    with harness.Workspace() as place:
        node = harness.carousel(place).start()
        fill(node, 7)
        assert "deleting the target's 7 keys" in harness.admin(node, "restore", names["files"] / "backup", "--replace")
        assert "deleting the target's 100 keys" in harness.admin(node, "import", "--from", names["redis"], "--replace")
        with moments.Program(place, node, "standby", "--from", names["carousel"], "--replace") as standby:
            standby.says("deleting the standby's 101 keys")
