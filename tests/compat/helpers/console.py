"""What the browser tests of the web console share. With CONSOLE_SCREENSHOTS set to a directory, they leave pictures."""

import os
from contextlib import contextmanager
from pathlib import Path

import harness
import monitoring

SCREENS = {"phone": (360, 740), "desktop": (1280, 900)}
AXE = Path(__file__).parents[1] / "javascript/node_modules/axe-core/axe.min.js"
SERIOUS_VIOLATIONS = """axe.run().then(({violations}) => violations
    .filter(({impact}) => impact === "serious" || impact === "critical")
    .map(({id, nodes}) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`))"""


@contextmanager
def browser():
    monitoring.install("chromium", "chromedriver")
    with harness.Workspace() as path, monitoring.Browser(path) as opened:
        opened.emulate(*SCREENS["desktop"], "light")
        yield opened


def look(browser, moment):
    """The page must fit each screen, must have had no errors, and must pass axe-core."""
    browser.devtools("Runtime.evaluate", expression=AXE.read_text())
    for screen, (width, height) in SCREENS.items():
        for scheme in ("dark", "light"):
            browser.emulate(width, height, scheme)
            if directory := os.environ.get("CONSOLE_SCREENSHOTS"):
                browser.screenshot(Path(directory) / f"{moment}-{screen}-{scheme}.png")
            assert browser.evaluate("document.documentElement.scrollWidth") <= width
            assert browser.evaluate(SERIOUS_VIOLATIONS) == [], f"{screen}, {scheme}"
    assert browser.problems() == []


def is_visible(browser, selector):
    return browser.evaluate("document.querySelector(arguments[0]).checkVisibility()", selector)


def cell(row, column):
    return f'#databases tr:nth-child({row}) [data-label="{column}"]'
