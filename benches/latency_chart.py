"""Draws the measurements of benches/latency: benches/.venv/bin/python benches/latency_chart.py POINTS.json CHART.svg"""

import json
import sys
from pathlib import Path

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure

#: Readers who are colour-blind can tell these apart.
COLOURS = {"Carousel": "#0072b2", "Valkey": "#d55e00"}
GREY = "#555555"


def duration(ms: float) -> str:
    return f"{ms / 1000:.3g} s" if ms >= 999.5 else f"{ms:.3g} ms"


def mark(panel: Axes, at_s: float, text: str, colour: str = GREY, row: int = 0) -> None:
    """Labels an event. Each row of labels is lower than the one before."""
    top = 1 - 0.07 * row
    panel.axvline(at_s, ymax=top, color=colour, linewidth=0.8, linestyle="--")
    fits_right = at_s < 0.75 * panel.get_xlim()[1]
    panel.annotate(
        text,
        (at_s, top),
        xycoords=panel.get_xaxis_transform(),
        xytext=(4 if fits_right else -4, -2),
        textcoords="offset points",
        color=colour,
        ha="left" if fits_right else "right",
        va="top",
        bbox={"facecolor": "white", "edgecolor": "none", "pad": 1},
    )


def draw(points: Path, chart: Path) -> None:
    measured = json.loads(points.read_text())
    # Text stays text, which keeps the file small. The salt makes the same points give the same file.
    matplotlib.rcParams["svg.fonttype"] = "none"
    matplotlib.rcParams["svg.hashsalt"] = "latency"
    matplotlib.rcParams["font.sans-serif"] = ["DejaVu Sans", "Verdana"]
    # The background is opaque, so that the chart is legible on dark pages too.
    figure = Figure(figsize=(9, 4.4), layout="constrained", facecolor="white")
    move, failover = figure.subplots(1, 2, sharey=True, width_ratios=[3, 2])
    for panel, curves in ((move, measured["move"]), (failover, measured["failover"])):
        for name, curve in curves.items():
            label = f"{name}: longest wait {duration(curve['longest_ms'])}"
            panel.step(curve["at_s"], curve["p99_ms"], where="post", color=COLOURS[name], linewidth=1.2, label=label)
        panel.set_yscale("log")
        panel.minorticks_off()
        panel.margins(x=0)
        panel.locator_params(axis="x", integer=True)
        panel.xaxis.set_major_formatter("{x:g} s")
        panel.yaxis.set_major_formatter(lambda ms, _: duration(ms))
        panel.grid(axis="y", color="#dddddd")
        panel.spines[["top", "right"]].set_visible(False)
        panel.legend(loc="upper left", bbox_to_anchor=(0, -0.08), frameon=False)
    lowest_ms, highest_ms = move.get_ylim()
    # The labels of the events need room above the curves.
    move.set_ylim(lowest_ms, highest_ms * (highest_ms / lowest_ms) ** 0.22)
    move.set_ylabel(f"p99 latency in each {measured['step_ms']} ms (log scale)")
    move.set_title(f"A fourth primary takes its share of {measured['keys']:,} keys", loc="left", fontsize=11)
    mark(move, 0, "the move starts")
    for row, (name, curve) in enumerate(measured["move"].items(), 1):
        mark(move, curve["event_s"], f"done in {curve['event_s']:.1f} s", COLOURS[name], row)
    failover.set_title("A primary fails", loc="left", fontsize=11)
    mark(failover, 0, "kill -9")
    note = (
        f"{measured['rate']:,} requests a second. Latency counts from the intended time of sending,"
        " and includes retries.\n"
        f"For the failover, Valkey's cluster-node-timeout is {measured['timeout_ms']} ms instead of its default 15 s,"
        " to match Carousel's default."
    )
    figure.supxlabel(note, fontsize=9, color=GREY)
    figure.savefig(chart, metadata={"Date": None, "Creator": None})


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    draw(Path(sys.argv[1]), Path(sys.argv[2]))
