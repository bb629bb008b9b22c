"""Prometheus and promtool on the metrics, and on the alert rules and the dashboard in packaging/monitoring."""

import json
import re

import pytest

import harness
import monitoring
from harness import eventually
from monitoring import PACKAGING

pytestmark = pytest.mark.long

RULES = PACKAGING / "prometheus-alerts.yml"
PASSWORD = "open sesame"
CERTIFICATE_EXPIRY = "carousel_tls_certificate_expiry_timestamp_seconds"
ODD_ERROR = '<script>"\\}é'


def request_buckets(quick, within_100_ms, within_1_s, every, second="1"):
    """The series of the requests that took at most 1 ms, 25 ms, 100 ms, 1 s, and any time."""
    counts = {"0.001": quick, "0.025": quick, "0.1": within_100_ms, second: within_1_s, "+Inf": every}
    return {f'carousel_request_duration_seconds_bucket,le="{bound}"': values for bound, values in counts.items()}


BUSY = "0+100000x40"
#: In minute 28, each of 20 clients has one request that waits for a failover.
BUSY_WITH_FAILOVER = "0+100000x27 2800020+100000x12"

#: For each alert, series that make it fire: one sample a minute, in promtool's notation.
TROUBLE = {
    "CarouselNodeDown": {"up": "0x40"},
    "CarouselSlotsDown": {"carousel_slots_down": "5x40"},
    "CarouselNoLease": {"carousel_lease_remaining_seconds": "0x40"},
    "CarouselPossibleDataLoss": {"carousel_data_loss_events_total": "0x25 1x15"},
    "CarouselLogFailing": {"redis_aof_last_write_status": "0x40"},
    "CarouselCheckpointFailing": {"redis_rdb_last_bgsave_status": "1x40", "redis_aof_last_bgrewrite_status": "0x40"},
    "CarouselSlotsUnderReplicated": {"carousel_slots_under_replicated": "5x40"},
    "CarouselNodeProblem": {'carousel_problem,kind="disk-full"': "1x40", 'carousel_problem,kind="repairing"': "0x40"},
    "CarouselSlotsLackingCopy": {"carousel_slots_lacking_copy": "5x40"},
    "CarouselFailover": {"carousel_failovers_total": "0x25 1x15"},
    "CarouselReplicaLagging": {"carousel_replica_lag_seconds": "3x40"},
    "CarouselClientsStalled": request_buckets(BUSY, BUSY, BUSY, BUSY_WITH_FAILOVER),
    "CarouselSlowRequests": request_buckets("0+500x40", "0+1000x40", "0+1000x40", "0+1000x40"),
    "CarouselSlowCommits": {
        'carousel_commit_wait_seconds_bucket,le="0.25"': "0+90x40",
        'carousel_commit_wait_seconds_bucket,le="+Inf"': "0+100x40",
    },
    "CarouselDiskSlow": {
        'carousel_disk_sync_seconds_bucket,le="0.025"': "0+10x40",
        'carousel_disk_sync_seconds_bucket,le="0.25"': "0+100x40",
        'carousel_disk_sync_seconds_bucket,le="+Inf"': "0+100x40",
    },
    "CarouselMoveStuck": {"carousel_move_slots_remaining": "7x40"},
    "CarouselMemoryNearlyFull": {
        "redis_memory_used_dataset_bytes": "95x40",
        "carousel_memory_data_max_bytes": "100x40",
        'redis_instance_info,maxmemory_policy="noeviction"': "1x40",
    },
    "CarouselRejectingClients": {"redis_rejected_connections_total": "0+1x40"},
    "CarouselCertificateExpiring": {CERTIFICATE_EXPIRY: "86400x40"},
    "CarouselArchiveStale": {"carousel_archive_moment_timestamp_seconds": "0+60x10 0x30"},
    "CarouselBackupStale": {"carousel_backup_moment_timestamp_seconds": "60x10 0x30"},
    "CarouselStandbyStale": {"carousel_standby_moment_timestamp_seconds": "0+60x10 0x30"},
}


@pytest.fixture(scope="module", autouse=True)
def programs():
    monitoring.install("prometheus")


def check_alerts(directory, cases):
    """Each case is the only alert that must have fired, or `None`, and the series."""

    def case(alert, trouble):
        series = [
            {
                "series": '{job="carousel",instance="a",__name__=' + re.sub(r"^\w+", r'"\g<0>"', name) + "}",
                "values": values,
            }
            for name, values in trouble.items()
        ]
        firing = {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": "27h" if alert == "CarouselBackupStale" else "30m",
            "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}] if alert else [],
        }
        return {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}

    tests = directory / "tests.yml"
    tests.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [case(*item) for item in cases]}))
    harness.run_tool(["promtool", "test", "rules", tests])


def test_each_alert_fires_on_its_trouble_and_no_other_does(tmp_path):
    assert re.findall(r"alert: (\w+)", RULES.read_text()) == list(TROUBLE)
    harness.run_tool(["promtool", "check", "rules", RULES])
    check_alerts(tmp_path, TROUBLE.items())


def test_the_latency_alerts_fire_only_for_what_clients_feel(tmp_path):
    idle = "7x40"
    one_slow_command = "0+100000x27 2800001+100000x12"
    earlier_failover = "0+100000x9 1000020+100000x30"
    few_are_very_slow = "0+102000x40"
    full_cache = {
        "redis_memory_used_dataset_bytes": "100x40",
        "carousel_memory_data_max_bytes": "100x40",
        'redis_instance_info,maxmemory_policy="allkeys-lru"': "1x40",
    }
    cases = [
        (None, request_buckets(idle, idle, idle, idle)),
        (None, request_buckets(BUSY, BUSY, BUSY, BUSY) | full_cache),
        (None, request_buckets(BUSY, BUSY, BUSY, one_slow_command)),
        (None, request_buckets(BUSY, BUSY, BUSY, earlier_failover)),
        # The only client is a script that runs a slow command once a minute.
        (None, request_buckets("0x40", "0x40", "0+1x40", "0+1x40")),
        ("CarouselClientsStalled", request_buckets(BUSY, BUSY, BUSY, BUSY_WITH_FAILOVER, second="1.0")),
        ("CarouselSlowRequests", request_buckets(BUSY, BUSY, few_are_very_slow, few_are_very_slow)),
    ]
    check_alerts(tmp_path, cases)


def dashboard_queries():
    dashboard = json.loads((PACKAGING / "grafana-dashboard.json").read_text())
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            series, label = re.fullmatch(r"label_values\((.*), (\w+)\)", variable["query"]).groups()
            queries.append(f"count by ({label}) ({series})")
    values = {"$job": "carousel", "$instance": ".*", "$__rate_interval": "1m"}
    return [re.sub(r"\$\w+", lambda name: values[name[0]], query) for query in queries]


def test_prometheus_scrapes_a_cluster_and_notices_a_lost_node():
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, admin=True).create(3) as cluster:
        first, _, last = cluster.nodes
        monitoring.start_load(cluster, keys=1000)
        with harness.Raw(first.port) as raw:
            raw.call("EVAL", "return redis.error_reply(ARGV[1])", 0, f"{ODD_ERROR} x")
            for node in cluster.nodes:
                metrics = monitoring.fetch(f"http://{node.admin_address}/metrics")
                harness.run_tool(["promtool", "check", "metrics"], stdin=metrics)
            assert raw.call("CONFIG", "SET", "requirepass", PASSWORD) == b"+OK\r\n"

        prometheus = monitoring.Prometheus(cluster.directory, cluster.nodes, PASSWORD).start()
        eventually("all nodes are scraped", lambda: prometheus.query("sum(up) == 3"))
        eventually("all keys are counted once", lambda: prometheus.query("sum(redis_db_keys) == 1000"))
        eventually("all slots have one primary", lambda: prometheus.query("sum(carousel_slots_primary) == 16384"))
        assert "OTHER" in [labels["err"] for labels, _ in prometheus.query("redis_errors_total")]
        queries = dashboard_queries()
        assert len(queries) > 25
        for query in queries:
            eventually(f"data for {query}", lambda query=query: prometheus.query(query), 30)
        for name in set(re.findall(r"\b(?:redis|carousel)_\w+", RULES.read_text())) - {CERTIFICATE_EXPIRY}:
            assert prometheus.query(name), f"the rules use {name}, which no node reports"
        assert prometheus.query('ALERTS{alertstate="firing", severity!="info"}') == []

        last.kill()
        down = eventually(
            "the alert fires", lambda: prometheus.query('ALERTS{alertname="CarouselNodeDown", alertstate="firing"}'), 90
        )
        assert [labels["instance"] for labels, _ in down] == [last.admin_address]
        assert prometheus.query('ALERTS{alertname="CarouselFailover", alertstate="firing"}')
        assert len(prometheus.query(f'carousel_member_up{{member="{last.address}"}} == 0')) == 2
