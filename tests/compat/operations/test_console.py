"""The web console in headless Chromium. test_console_health.py has what it says of trouble."""

import itertools
import re
import signal

import pytest

import console
import harness
import monitoring
from console import cell, is_visible, look
from deployment import databases, primary_of
from harness import eventually
from ports import Client
from test_mode_change_pieces import half_sharded, standalone

pytestmark = pytest.mark.long

MARKUP = "<script>window.ran=1</script><img/src=x/onerror=window.ran=1>"


@pytest.fixture
def browser():
    with console.browser() as browser:
        yield browser


def test_the_console_follows_a_rebalance_and_a_failover(browser):
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, admin=True).create(3) as cluster:
        first = cluster.nodes[0]
        monitoring.start_load(cluster, keys=20_000)
        history = f"http://{first.admin_address}/api/history"
        eventually("ten seconds have passed", lambda: monitoring.fetch(history).count("age_ms") > 30)
        browser.open(f"http://{first.admin_address}/")
        browser.await_text("#verdict", "Healthy")
        assert browser.texts("#mode") == ["Sharded cluster"] and not is_visible(browser, "#databases-card")
        points = "document.querySelector('#requests .area').getAttribute('d').split('L').length"
        eventually("the chart has the time before the page opened", lambda: browser.evaluate(points) >= 20, seconds=4)
        browser.await_text("#busiest-slots", "The load is even")
        for column in ("CPU", "Disk used"):
            browser.await_text(f'#nodes [data-label="{column}"]', " %")
        plot = browser.evaluate("document.querySelector('#requests svg').getBoundingClientRect().toJSON()")
        browser.devtools("Input.dispatchMouseEvent", type="mouseMoved", x=plot["right"] - 5, y=plot["top"] + 20)
        browser.await_text("#requests .values", first.address)
        browser.devtools("Input.dispatchMouseEvent", type="mouseMoved", x=0, y=0)
        eventually("the values have gone", lambda: not browser.texts(".values"))
        with harness.Raw(first.port) as raw:
            hot = next(key for key in "abcdefghijkl" if not raw.call("GET", key).startswith(b"-"))
            eventually(
                "a hot key is named",
                lambda: [raw.call("GET", hot) for _ in range(500)] and hot in browser.texts("#busiest-keys code"),
            )
        browser.await_text("#busiest-slots", "/s")
        browser.await_text("#totals", "Keys20K")
        assert len(browser.texts("#ring .primary")) == 3 and len(browser.texts("#ring .replica")) >= 3
        browser.await_text("#latency .p99 b", "s")
        browser.await_text("#hit-ratio", "100 % hits")
        browser.await_text("#memory .legend", "maxmemory is not set")
        rates = '#nodes [data-label="Requests/s"]'
        eventually("each node has requests", lambda: sum(rate[0] in "123456789" for rate in browser.texts(rates)) == 3)

        added = cluster.add()
        harness.admin(first, "rebalance", "--max-bandwidth", "16kb")
        browser.await_text("#moves", f"→{added.address}")
        browser.await_text("#verdict", "Moving slots")
        assert browser.texts("#ring .target")
        look(browser, "rebalance")
        harness.call(first.port, "CAROUSEL", "BANDWIDTH", 0)
        browser.await_text("#events", "is done")
        browser.await_text("#moves", "No slots are moving")
        slots = '#nodes [data-label="Primary slots"]'
        eventually("equal shares", lambda: browser.texts(slots) == ["4,096"] * 4)

        lost = cluster.nodes[1]
        lost.kill()
        browser.await_text("#events", f"slots of {lost.address} are now served by")
        browser.await_text("#verdict", "1 node down")
        browser.await_text("#nodes tr:has(.badge.error)", lost.address)
        assert len(browser.texts("#ring .primary")) == 3
        look(browser, "failover")

        cluster.nodes[2].kill()
        browser.await_text("#verdict", "slots down")
        assert browser.texts("#ring .down") and browser.texts("#notices .error")
        look(browser, "outage")

        first.child.send_signal(signal.SIGSTOP)
        browser.await_text("#verdict", "No connection")
        first.child.send_signal(signal.SIGCONT)
        browser.await_text("#verdict", "slots down")


def test_a_standalone_cluster_shows_databases_instead_of_slots(browser):
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, admin=True).create(3, "--standalone") as cluster:
        primary = primary_of(cluster)
        observer, other = (node for node in cluster.nodes if node is not primary)
        browser.open(f"http://{observer.admin_address}/")
        browser.await_text("#mode", "Standalone cluster")
        browser.await_text(cell(1, "Primary"), primary.address)
        browser.await_text("#databases-empty", f"{primary_of(cluster, 1).address} is the primary of databases 1, ")
        look(browser, "standalone-fresh")
        monitoring.start_load(cluster, keys=20_000)
        with Client(observer.port, 1) as client:
            client.call("RPUSH", "jobs", *range(1000))
        browser.await_text(cell(1, "Keys"), "20,000")
        browser.await_text(cell(1, "Primary"), primary.address)
        browser.await_text(cell(1, "Memory"), "iB")
        browser.await_text("#databases-empty", "databases 2\N{EN DASH}15")
        eventually("a rate", lambda: browser.texts(cell(1, "Requests/s"))[0][0] in "123456789")
        browser.await_text("#largest-keys small", "database 1")
        browser.await_text('#nodes [data-label="Primary of"]', "database 0")
        browser.await_text("#verdict", "Healthy")
        assert not is_visible(browser, "#ring") and "slot" not in browser.texts("#largest-keys")[0]
        look(browser, "standalone")

        added = cluster.add()
        slot = databases(observer)[0]["slot"]
        cluster.admin("migrate", "--slots", slot, "--to", added.address, "--max-bandwidth", "16kb")
        browser.await_text("#verdict", "Moving databases")
        browser.await_text("#databases-card #moves", "Moving database 0")
        browser.await_text(cell(1, "Primary"), f"{primary.address}→{added.address}")
        look(browser, "standalone-move")
        harness.call(observer.port, "CAROUSEL", "BANDWIDTH", 0)
        cluster.settled()

        added.kill()
        browser.await_text("#verdict", "1 node down")
        browser.await_text(cell(1, "State"), "Lacks a copy")
        browser.await_text(cell(1, "Copies"), "2 of 3")
        look(browser, "standalone-failover")

        primary.kill()
        other.kill()
        browser.await_text("#verdict", "16 databases down")
        browser.await_text("#notices .error .finding", "DOWN database")
        browser.await_text(cell(1, "State"), "Down")
        look(browser, "standalone-outage")


def test_the_latency_chart_shows_one_slow_request_among_many_also_when_opened_later(browser):
    with harness.Workspace() as path:
        node = harness.carousel(path, admin=True).start()
        browser.open(f"http://{node.admin_address}/")
        browser.await_text("#errors .legend b", "0")
        with Client(node.port) as slow, Client(node.port) as quick:
            quick.call("CLIENT", "PAUSE", 1500, "WRITE")
            slow.call("SET", "key", "value")
            quick.pipeline(*[["GET", "key"]] * 2000)
        browser.await_text("#latency-peak", " s")
        history = f"http://{node.admin_address}/api/history"
        eventually("the history has it", lambda: re.search(r'"slowest_ns":\d{10}', monitoring.fetch(history)))
        browser.open(f"http://{node.admin_address}/")
        browser.await_text("#latency-peak", " s")


def test_a_full_cache_is_healthy_and_shows_its_evictions_hits_and_errors(browser):
    settings = ["--maxmemory", "24mb", "--maxmemory-policy", "allkeys-lru"]
    with harness.Cluster(admin=True, settings=settings).create(3, "--standalone") as cluster:
        browser.open(f"http://{cluster.nodes[0].admin_address}/")
        numbers = itertools.count()

        def is_positive(selector):
            with Client(cluster.nodes[0].port) as client:
                for number in itertools.islice(numbers, 100):
                    client.pipeline(["SET", number, "x" * 20_000], ["GET", number], ["GET", "absent"], ["INCR", number])
            return any(text[0] in "123456789" for text in browser.texts(selector))

        for series in ("evictions", "hits", "misses", "errors"):
            eventually(f"the page shows {series}", lambda series=series: is_positive(f".legend .{series} b"))
        for share in ("#memory .legend b", '#nodes [data-label="Of limit"]'):
            assert all(int(text.split()[0]) > 80 for text in browser.texts(share))
        browser.await_text("#verdict", "Healthy")
        assert browser.texts("#notices li") == []
        browser.await_text("#memory .legend", "MiB")
        browser.await_text('#nodes [data-label="Data limit"]', "MiB")
        look(browser, "full-cache")


def test_a_change_of_mode_shows_its_progress_and_what_it_waits_for(browser, tmp_path, stop_servers):
    node = standalone(tmp_path, admin=True).nodes[0]
    browser.open(f"http://{node.admin_address}/")
    with half_sharded(tmp_path, node) as command:
        browser.await_text(cell(1, "State"), "Changing mode")
        browser.await_text("#notices", "open sessions")
        browser.await_text(cell(1, "State"), "% sharded, waiting")
        look(browser, "change-of-mode")
        command.release()
        browser.await_text(cell(1, "State"), "Served")


@pytest.mark.parametrize("mode", ["standalone", "sharded"])
def test_databases_of_both_modes_are_shown_above_the_ring(browser, mode):
    with harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, admin=True, proxy=True) as cluster:
        cluster.create(3, *(["--standalone"] if mode == "standalone" else []))
        cluster.admin("database", *(["shard", 0] if mode == "standalone" else ["unshard", 1]))
        first = cluster.nodes[0]
        monitoring.start_load(cluster, keys=20_000)
        with Client(first.proxy_port, 1) as client:
            client.call("RPUSH", "jobs", *range(5000))
        browser.open(f"http://{first.admin_address}/")
        browser.await_text("#mode", f"{mode.title()} cluster")
        browser.await_text(cell(1, "Primary"), "all nodes")
        browser.await_text(cell(2, "Primary"), primary_of(cluster, 1).address)
        browser.await_text("#largest-slots code", "database 1")
        assert browser.texts("#databases .tag") == ["sharded", "unsharded"] and is_visible(browser, "#ring")
        look(browser, f"mixed-{mode}")

        cluster.add()
        cluster.admin("rebalance", "--max-bandwidth", "16kb")
        browser.await_text(cell(1, "State"), "Moving")
        browser.await_text("#ring-card #moves", "slots")
        look(browser, f"mixed-{mode}-move")
        cluster.admin("rebalance", "--cancel")

        cluster.nodes[1].kill()
        browser.await_text(cell(1, "State"), "Lacks a copy")
        look(browser, f"mixed-{mode}-failover")


def test_names_stay_text_and_passwords_stay_hidden(browser):
    with harness.Workspace() as path:
        node = harness.carousel(path, admin=True).start()
        with harness.Raw(node.port) as raw:
            raw.call("SET", b"odd\xff\x1b\n", "x" * 2000)
            raw.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
            raw.call("CONFIG", "SET", "requirepass", "sesame")
            raw.call("AUTH", "sesame")
            assert raw.call("CLIENT", "SETNAME", MARKUP) == b"+OK\r\n"
            raw.call("SET", MARKUP, b"\xff" + b"x" * 1000)
            for label in (MARKUP, "worker\x1b-2"):
                session = raw.call("CO.OPEN", "{a}", 600_000).split()[1]
                raw.call("CO.LOCK", "{a}" + MARKUP, session, 1, "QUEUE", "LABEL", label)
        browser.open(f"http://default:sesame@{node.admin_address}/")
        browser.await_text("#slow code", f'SET {MARKUP} "\\xffxxxxxxx..."')
        browser.await_text("#largest-keys code", MARKUP)
        browser.await_text("#largest-keys code", r"odd\xff\x1b\x0a")
        browser.await_text("#locks code", "{a}" + MARKUP)
        browser.await_text("#locks td", MARKUP + " exclusive")
        browser.await_text("#locks td", r"worker\x1b-2")
        browser.await_text("#slow small", f"from {MARKUP}")
        browser.await_text("#slow code", "requirepass (redacted)")
        assert browser.texts("main script, main img") == [] and browser.evaluate("window.ran") is None
        assert "sesame" not in browser.evaluate("document.documentElement.outerHTML")
        look(browser, "lone")


def test_a_partly_sharded_database_shows_its_rule_and_its_prefixes(browser):
    with harness.Cluster(admin=True).create(3, "--standalone") as cluster:
        node = cluster.nodes[0]
        with Client(node.port) as client:
            for prefix, count in (("cache:", 3_000), ("session:", 500), ("<b>bold:", 100)):
                client.pipeline(*(["SET", f"{prefix}{n}", "x" * 200] for n in range(count)))
        browser.open(f"http://{node.admin_address}/")
        browser.await_text("#prefixes code", "<b>bold:")
        cluster.admin("database", "shard", 0, "--only", "cache:", "--only", "session:")
        browser.await_text("#prefixes b", "Database 0 spreads only cache: session:")
        browser.await_text(cell(1, "Database"), "partly sharded")
        browser.await_text(cell(1, "Keys"), "3,600")
        browser.await_text("#events li", "a change of mode is done")
        assert is_visible(browser, "#ring")
        look(browser, "partly-sharded")
