"""Rounds, tables and options that the benchmarks share."""

import argparse
import os
import statistics
import sys
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
CAROUSEL_DIR = Path(os.environ.get("CAROUSEL_BIN_DIR") or TARGET / "release").resolve()
VALKEY_DIR = ROOT / "tests/compat/.references/valkey-server/bin"
REDIS_DIR = ROOT / "tests/compat/.references/redis-server/bin"

Figures = dict[str, float]


def labelled(situation: str, figures: Figures) -> Figures:
    return {f"{situation}, {name}": value for name, value in figures.items()}


def repeat(one_round: Callable[[], Figures], count: int) -> None:
    """Runs the rounds and prints their table."""
    rounds = []
    for number in range(1, count + 1):
        print(f"round {number} of {count}", file=sys.stderr)
        rounds.append(one_round())
    width = max(map(len, rounds[0]))
    print(f"{'':<{width}} {'median':>9} {'least':>9} {'greatest':>9}")
    for name in rounds[0]:
        values = [figures[name] for figures in rounds]
        print(f"{name:<{width}} {statistics.median(values):>9.2f} {min(values):>9.2f} {max(values):>9.2f}")


def require(directory: Path, programs: list[str], advice: str) -> None:
    if missing := [program for program in programs if not os.access(directory / program, os.X_OK)]:
        sys.exit(f"{directory} lacks {', '.join(missing)}: {advice}")


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def numbers(text: str) -> list[int]:
    return [positive(word) for word in text.split(",")]


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def names(known: list[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        if unknown := set(text.split(",")) - set(known):
            raise argparse.ArgumentTypeError(f"{', '.join(sorted(unknown))} is not among {','.join(known)}")
        return text.split(",")

    return parse
