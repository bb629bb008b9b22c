"""The words that scripts put in their errors spoil no counter of INFO or of the metrics."""

import re

import harness
import monitoring
from ports import Client, Error, info

FAIL = "return redis.error_reply(ARGV[1] .. ' is locked')"


def test_errors_of_scripts_hide_no_error_of_the_server_and_make_one_series(tmp_path, stop_servers):
    node = harness.carousel(tmp_path, shards=1, admin=True).start()
    with Client(node.port) as client:
        words = ["a:b=c,#\x1b", "WRONGPASS", *(f"order-{number}" for number in range(200))]
        assert all(isinstance(reply, Error) for reply in client.pipeline(*(["EVAL", FAIL, 0, word] for word in words)))
        client.pipeline(["SET", "text", "x"], ["LPUSH", "text", "x"], ["AUTH", "nobody", "wrong"])

    counts = info(node, "errorstats")
    assert counts["errorstat_WRONGTYPE"] == counts["errorstat_a_b_c___"] == counts["errorstat_order-0"] == "count=1"
    assert info(node, "stats")["acl_access_denied_auth"] == "1"
    metrics = monitoring.fetch(f"http://{node.admin_address}/metrics")
    series = dict(re.findall(r'^redis_errors_total\{err="(.*)"\} (\d+)$', metrics, re.MULTILINE))
    # The harness may have met the node while it was loading.
    series.pop("LOADING", None)
    assert series == {"OTHER": "201", "WRONGPASS": "2", "WRONGTYPE": "1"}
