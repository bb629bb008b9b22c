"""Background work ends under the full rate of writes, and a move reports its pace."""

import contextlib
import re
import time

import harness
from deployment import databases, primary_of
from harness import eventually
from monitoring import fetch
from ports import ask, info

KEYS = harness.size(40_000, 2_000_000)


@contextlib.contextmanager
def full_rate(node, port):
    """Overwrites KEYS keys as fast as the port takes the writes."""
    argv = ["redis-benchmark", "-p", port, "-t", "set", "-r", KEYS, "-d", 100, "-c", 8, "-P", 16, "-n", 10**8, "-q"]
    with harness.Process("writers", 0, node.directory.parent / "writers", argv) as writers:
        writers.spawn()
        eventually("half of the keys", lambda: ask(port, "DBSIZE") > KEYS / 2, seconds=harness.size(60, 300))
        yield
        writers.check_running()


def is_saving(node):
    state = info(node, "persistence")
    return "1" in (state["aof_rewrite_in_progress"], state["rdb_bgsave_in_progress"])


def metric(node, name):
    return float(re.search(rf"^{re.escape(name)} (\S+)$", fetch(f"http://{node.admin_address}/metrics"), re.M)[1])


def test_a_checkpoint_a_catch_up_and_a_move_end_under_the_full_rate_of_writes():
    with harness.Cluster(proxy=True) as cluster:
        cluster.create(3)
        first, _, third = cluster.nodes
        with full_rate(first, first.proxy_port):
            ask(first.port, "BGREWRITEAOF")
            eventually("the checkpoint", lambda: not is_saving(first))
            assert "took a checkpoint" in first.log_tail()

            third.stop()
            third.start()
            cluster.settled(balanced=True, seconds=harness.size(60, 300))

            cluster.add()
            cluster.admin("rebalance", "--wait")
        cluster.settled(balanced=True)
        cluster.admin("check", "--deep")


def test_the_move_of_an_unsharded_database_gets_the_whole_bandwidth_of_its_node():
    with harness.Cluster(shards=4) as cluster:
        cluster.create(3, "--standalone")
        cluster.admin("load", "--fill", "--keys", 40_000)
        slot, added = databases(cluster.nodes[0])[0]["slot"], cluster.add()
        cluster.admin("migrate", "--slots", slot, "--to", added.address, "--max-bandwidth", 100_000)
        eventually("the rate", lambda: 60_000 < cluster.status()["move_pace"]["bytes_per_second"] < 130_000)


def test_the_status_and_the_metrics_say_what_limits_a_move():
    with harness.Cluster(admin=True) as cluster:
        cluster.create(3)
        first = cluster.nodes[0]
        cluster.admin("load", "--fill", "--keys", 40_000)
        cluster.add()
        cluster.admin("rebalance", "--max-bandwidth", 10_000)

        def is_at_the_limit():
            pace = cluster.status()["move_pace"]
            return pace["limited_by"] == "max-bandwidth" and 10_000 < pace["bytes_per_second"] < 33_000

        eventually("the rate of three senders", is_at_the_limit)
        eventually("the text", lambda: "/s, limited by max-bandwidth; 0 requests parked" in cluster.admin("status"))
        eventually("the metric", lambda: metric(first, 'carousel_move_limited{by="max-bandwidth"}') == 1)
        assert metric(first, "carousel_move_bytes_per_second") > 0

        cluster.admin("rebalance", "--max-bandwidth", "unlimited")
        cluster.settled(balanced=True)
        assert "move_pace" not in cluster.status()
        assert metric(first, "carousel_background_seconds_total") > 0


def test_a_move_gives_way_to_the_clients_of_other_nodes():
    with harness.Cluster() as cluster:
        cluster.create(3, "--standalone")
        primary, entry = primary_of(cluster), cluster.add()
        harness.run_tool(f"redis-benchmark -p {entry.port} -t set -r {10**9} -n 200000 -P 100 -c 2 -q".split())
        # On a busy machine, one request at a time would be fewer than the 60 a second that count as clients.
        argv = ["redis-benchmark", "-p", entry.port, "-t", "get", "-c", 8, "-P", 64, "-n", 10**8, "-q"]
        with harness.Process("readers", 0, entry.directory.parent / "readers", argv) as readers:
            readers.spawn()
            # The writes above count as clients for up to a second.
            time.sleep(1.2)
            ask(entry.port, "CAROUSEL", "REMOVENODE", primary.address)
            eventually("the pace", lambda: cluster.status(entry).get("move_pace", {}).get("limited_by") == "clients")


def test_the_time_of_a_parked_request_is_counted():
    with harness.Cluster(admin=True, settings=["--handover-timeout", 200]) as cluster:
        cluster.create(3)
        primary = cluster.node_of("key")
        for node in cluster.nodes:
            if node is not primary:
                node.kill()

        def is_counted():
            ask(primary.port, "SET", "key", 1)
            return metric(primary, "carousel_parked_seconds_total") >= 0.2

        eventually("a write that has waited for a replica", is_counted)
        assert metric(primary, "carousel_parked_requests_total") > 0


def test_a_stop_without_a_log_keeps_the_writes_since_a_running_checkpoint_began(tmp_path):
    with harness.carousel(tmp_path, appendonly=False, settings=["--save", "3600 1"]) as node:
        node.start()
        harness.admin(node, "load", "--fill", "--keys", 50_000)
        assert ask(node.port, "BGSAVE") == "Background saving started"
        assert ask(node.port, "MSET", *range(200)) == "OK"
        node.stop()
        node.start()
        assert ask(node.port, "DBSIZE") == 50_100
