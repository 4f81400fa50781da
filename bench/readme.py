"""Copies the headline figures from the performance page into the README."""

from __future__ import annotations

import re
from typing import Final

from bench import report
from bench.cases import BUILDS, LABELS

README: Final = report.ROOT / "README.md"
COLUMNS: Final = tuple(LABELS[system] for system in ("zookeeper", *BUILDS))
ROWS: Final = {
    "sustained set, 64 × 1": "Sustained writes from 64 connections",
    "set, 1 × 1: p50": "Latency of a lone write",
    "write gap, leader killed": "Pause in writes when the leader is killed",
    "slow link: time until normal service": "Time to recover when the leader's link becomes slow",
    "short of CPU: time until normal service": "Time to recover when the leader is short of CPU",
    "stale reads after three sets": "Stale reads on another server, directly after three writes",
    "takeover, 10 s session": "Time until a crashed client's lock is free, by default",
    "takeover, tuned": "The same, with a 4 s session on ZooKeeper and `takeover_s=0.8` on coord",
    "sustained set: memory": "Memory of all three servers under sustained writes",
    "sustained set: disk writes": "Disk writes of all three servers",
    "CPU at 200 sets a second": "CPU use of all three servers at 200 writes per second",
}
"""The labels of the page's rows, each with the README's."""
_TABLE: Final = re.compile(r"^\| case \| unit \|.*\n(?:\|.*\n)+", re.MULTILINE)
_TRIAL_LENGTH: Final = re.compile(r"The leader stays slow for ([\d.]+) s")


def table(page: str) -> str:
    """The medians of the page's text as a Markdown table. It omits rows that the page lacks."""
    found: dict[str, dict[str, str]] = {}
    for text in _TABLE.findall(page):
        head, _, *body = (line[2:-2].split(" | ") for line in text.splitlines())
        found |= {cells[0]: dict(zip(head, cells, strict=True)) for cells in body}
    body = [
        [label, *(_cell(found[case], column, page) for column in COLUMNS)]
        for case, label in ROWS.items()
        if case in found
    ]
    return report.markdown([["Measurement", *COLUMNS], *body])


def _cell(row: dict[str, str], column: str, page: str) -> str:
    median, unit = row.get(column, "–").partition(" (")[0], row["unit"].rstrip(" ↑↓")
    if median == "–":
        return median
    # A system that never recovered has the length of the trial as its figure.
    length = _TRIAL_LENGTH.search(page)
    if length and row["case"].endswith("normal service") and float(median) >= float(length[1]):
        return f"over {length[1]} s"
    return f"{median} {unit}"


def write() -> None:
    """Replace the README's table with the figures that the performance page has now."""
    report.replace_between(README, "performance", table(report.PAGE.read_text(encoding="utf-8")))


if __name__ == "__main__":
    write()
