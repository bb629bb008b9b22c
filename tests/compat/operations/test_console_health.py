"""The console says what is wrong and what to do, and its figures say what they are. Each test runs at both widths."""

import json
import re
import time

import pytest

import console
import harness
import monitoring
from console import look
from deployment import primary_of
from harness import eventually
from ports import Client, Error, ask

pytestmark = pytest.mark.long

NOTICES = "#notices li, #more-notices li"
SHARDS = 3


@pytest.fixture(params=console.SCREENS)
def browser(request):
    with console.browser() as browser:
        browser.emulate(*console.SCREENS[request.param], "light")
        yield browser


def standalone(*settings):
    cluster = harness.Cluster(lease_ms=harness.SHORT_LEASE_MS, shards=SHARDS, admin=True, settings=settings)
    return cluster.create(3, "--standalone")


def lone_node(directory):
    return harness.carousel(directory, shards=SHARDS, admin=True).start()


def show(browser, node):
    browser.open(f"http://{node.admin_address}/")


def await_promise(browser, pattern):
    return eventually(pattern, lambda: re.search(pattern, "\n".join(browser.texts("#promises div"))))


def box(browser, selector):
    return browser.evaluate("document.querySelector(arguments[0]).getBoundingClientRect().toJSON()", selector)


def test_full_memory_is_a_problem_whose_remedy_leads_to_the_manual(browser):
    with standalone("--maxmemory", "24mb") as cluster:
        node = cluster.nodes[0]
        with Client(node.port) as client:
            assert any(isinstance(client.call("SET", key, "x" * 20_000), Error) for key in range(2000))
        show(browser, node)
        browser.await_text("#verdict.error", "Memory full")
        browser.await_text("#notices .remedy", "raise maxmemory")
        status = json.loads(harness.try_admin(node, "status", "--json").stdout)
        worst = status["health"]["findings"][0]
        assert worst["remedy"] in browser.texts("#notices .remedy")[0]
        assert worst["remedy"] in harness.try_admin(node, "doctor").stdout
        look(browser, "full-memory")

        browser.open(browser.evaluate("document.querySelector('#notices a').href"))
        browser.await_text("h1", "Memory limits")


def test_a_dead_node_gets_advice_and_the_page_leads_to_another_console(browser):
    with standalone() as cluster:
        own, dead, other = cluster.nodes
        show(browser, own)
        browser.await_text("#consoles", other.address)
        dead.kill()
        browser.await_text("#verdict", "1 node down")
        browser.await_text("#notices .finding", "All keys can still be read and written")
        browser.await_text("#notices .remedy", "Restart it")
        browser.await_text("#uncounted", dead.address)
        browser.await_text("#largest-keys", f"Without {dead.address}")
        assert f"leave out {dead.address}" in harness.try_admin(own, "status").stdout
        look(browser, "node-down")

        own.kill()
        browser.await_text("#verdict", "No connection")
        links = browser.evaluate("[...document.querySelectorAll('#notices a')].map(link => link.href)")
        assert f"http://{other.admin_address}/" in links


def test_the_page_shows_what_the_settings_give(browser, tmp_path):
    with standalone() as cluster:
        primary = primary_of(cluster)
        replica = next(node for node in cluster.nodes if node is not primary)
        show(browser, replica)
        await_promise(browser, "on disk at 2 nodes, and survives a power loss")
        await_promise(browser, "no value is compressed\nLocal readsoff\nLast backupnone")

        cluster.admin("config", "set", "compress-values", "yes", "local-reads", "yes")
        with Client(replica.port) as client:
            for key in range(5):
                client.call("SET", f"text:{key}", f"line {key} of a long text\n" * 5_000)

            def has_read_locally():
                client.call("SET", "written", 1)
                client.pipeline(*[["EXISTS", "text:0"]] * 20)
                shares = re.findall(r"(\d+) % of the strong reads", browser.texts("#promises")[0])
                return shares and int(shares[0]) > 0

            eventually("reads are local", has_read_locally)
        browser.await_text('#nodes [data-label="Disk sync"]', "s")
        await_promise(browser, r"saves [\d.]+ [KM]iB")
        browser.await_text("#largest-keys code", "text:4")
        shares = [float(text.split()[0]) for text in browser.texts("#largest-keys .amount small")[:5]]
        assert all(15 < share <= 20.1 for share in shares), shares

        cluster.admin("backup", tmp_path / "backup")
        await_promise(browser, r"Last backup\d+ s ago")
        look(browser, "savings")


def test_a_holder_has_the_time_since_its_grant_and_all_values_have_labels(browser, tmp_path, stop_servers):
    node = lone_node(tmp_path)
    with Client(node.port) as client:
        client.call("FT.CREATE", "books", "SCHEMA", "title", "TEXT")
        holder, waiter = (client.call("CO.OPEN", "{a}", 600_000) for _ in range(2))
        for session in (holder, waiter):
            client.call("CO.LOCK", "{a}lock", session, 1, "QUEUE")
        show(browser, node)
        eventually("the waiter has waited", lambda: re.search(r"waiting for [4-9] seconds", browser.texts("#locks")[0]))
        granted = time.monotonic()
        client.call("CO.CLOSE", "{a}", holder)
    browser.await_text('#locks [data-label="Holders"]', waiter)
    held = re.search(r"held for (\d+) second", browser.texts("#locks")[0])
    assert int(held[1]) <= time.monotonic() - granted

    labels = """[...document.querySelectorAll("#locks td, #indexes td")].map(cell => {
        const head = cell.closest("table").tHead;
        const before = getComputedStyle(cell, "::before").content.replaceAll('"', "");
        return head.checkVisibility() ? head.rows[0].cells[cell.cellIndex].textContent : before;
    })"""
    wanted = ["Lock", "Holders", "Waiters", "Index", "Database", "Documents", "Failed", "Pending", "Memory"]
    assert browser.evaluate(labels) == wanted
    look(browser, "locks")


def test_long_keys_that_differ_at_the_end_have_two_rows_that_show_the_end(browser, tmp_path, stop_servers):
    node = lone_node(tmp_path)
    show(browser, node)
    keys = ["{tag}" + "k" * 290 + end for end in (":left", "right")]
    with Client(node.port) as client:

        def has_both():
            client.pipeline(*[["GET", key] for key in keys * 200])
            return sorted(text[-5:] for text in browser.texts("#busiest-keys code")) == [":left", "right"]

        eventually("both keys are listed", has_both)
    card = box(browser, "#busiest-keys")
    end = box(browser, "#busiest-keys code :last-child")
    amount = box(browser, "#busiest-keys .amount")
    assert card["left"] < end["left"] < end["right"] <= amount["left"] < amount["right"] <= card["right"]
    look(browser, "long-keys")


def test_a_name_turns_no_figure_around_and_the_empty_key_has_a_name(browser):
    with standalone() as cluster, Client(cluster.nodes[0].port) as client:
        client.pipeline(*[["SET", f"b\u202eabc:{number}", "x" * 2000] for number in range(60)])
        show(browser, cluster.nodes[0])
        browser.await_text("#prefixes code + .muted", "KiB")
        runs_forward = """{
            const text = document.querySelector('#prefixes code + .muted').firstChild;
            const left = (index) => {
                const range = new Range();
                range.setStart(text, index);
                range.setEnd(text, index + 1);
                return range.getBoundingClientRect().left;
            };
            return left(1) < left(2);
        }"""
        assert browser.evaluate(f"(() => {runs_forward})()")

        def names_empty_key():
            client.pipeline(*[["GET", ""]] * 400)
            return '""' in ["".join(text.split()) for text in browser.texts("#busiest-keys code")]

        eventually("the empty key is listed", names_empty_key)


def test_a_restart_gets_a_note_and_no_other_alarm(browser):
    with standalone() as cluster:
        own, restarted, _ = cluster.nodes
        monitoring.start_load(cluster, keys=100_000)
        show(browser, own)
        restarted.kill()
        browser.await_text(NOTICES, f"{restarted.address} has failed or restarted")
        eventually("its link has stalled", lambda: "out of sync" in harness.try_admin(own, "status").stdout)
        restarted.spawn()
        said = set()

        def is_healthy():
            said.update(browser.texts(NOTICES))
            said.add(ask(own.port, "CAROUSEL", "STATUS"))
            return browser.texts("#verdict") == ["Healthy"]

        eventually("a request is refused or served", lambda: harness.call(restarted.port, "GET", "key"))
        eventually("the cluster is healthy", is_healthy, seconds=120)
        assert not [text for text in said if "MTU" in text]


def test_replies_of_a_node_that_loads_or_redirects_are_not_drawn_as_errors(browser):
    with harness.Cluster(shards=SHARDS, admin=True).create(3) as cluster:
        node = cluster.nodes[0]
        show(browser, node)
        with Client(node.port) as client:

            def has_drawn_misses():
                replies = client.pipeline(*(["GET", key] for key in range(300)))
                assert any(isinstance(reply, Error) for reply in replies)
                return browser.texts(".legend .misses b")[0][0] in "123456789"

            browser.await_text(".legend .errors b", "0")
            eventually("the chart has the requests", has_drawn_misses)
        assert browser.texts(".legend .errors b") == ["0"]


def test_a_restart_of_the_own_node_is_a_gap_in_the_history(browser):
    def stretches(selector):
        return browser.evaluate("document.querySelector(arguments[0]).getAttribute('d')", selector).count("M")

    with standalone() as cluster:
        own = next(node for node in cluster.nodes if node is not primary_of(cluster))
        other = next(node for node in cluster.nodes if node is not own)
        show(browser, own)
        browser.await_text("#verdict", "Healthy")
        before = stretches("#requests .area")
        own.stop()
        browser.await_text("#verdict", "No connection")
        with Client(other.port) as client:
            client.call("CLIENT", "PAUSE", 1500, "WRITE")
            client.call("SET", "slow", "during the gap")
        own.start()
        browser.await_text("#verdict", "Healthy")
        assert stretches("#requests .area") > before
        assert not browser.texts("#latency-peak")[0].endswith(" s")


def test_a_keyboard_and_a_finger_show_the_values_of_a_chart(browser, tmp_path, stop_servers):
    def press(key, code):
        for kind in ("rawKeyDown", "keyUp"):
            browser.devtools("Input.dispatchKeyEvent", type=kind, key=key, windowsVirtualKeyCode=code)

    node = lone_node(tmp_path)
    show(browser, node)
    points = "document.querySelector('#requests .area').getAttribute('d').split('L').length"
    eventually("the chart has five samples", lambda: browser.evaluate(points) >= 10)
    eventually("the chart has the focus", lambda: press("Tab", 9) or browser.texts("#requests:focus .values"))
    [latest] = browser.texts("#requests .values .muted")
    press("Home", 36)
    assert browser.texts("#requests .values .muted") != [latest]
    press("Escape", 27)
    assert browser.texts(".values") == []

    browser.devtools("Emulation.setTouchEmulationEnabled", enabled=True)
    browser.evaluate("document.querySelector('#latency').scrollIntoView()")
    plot = box(browser, "#latency svg")
    finger = {"x": plot["right"] - 5, "y": plot["top"] + 20}
    browser.devtools("Input.dispatchTouchEvent", type="touchStart", touchPoints=[finger])
    browser.devtools("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])
    browser.await_text("#latency .values", "Quorum wait")
