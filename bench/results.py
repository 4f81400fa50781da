"""The results file, and the medians, ranges and ratios of its trials."""

from __future__ import annotations

import json
import statistics
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from bench.cases import BUILDS, METRICS, SYSTEMS, Metric

FORMAT: Final = 2

Record = dict[str, Any]
Results = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Summary:
    """All trials of one figure of one system."""

    median: float
    least: float
    most: float
    count: int


@dataclass(frozen=True, slots=True)
class Row:
    """One metric, by system. ``ratios``: each build's median to ZooKeeper's."""

    metric: Metric
    found: dict[str, Summary]
    ratios: dict[str, float]
    is_met: bool | None


def read(path: Path) -> Results:
    """The results in ``path``. Ends the process if they are of another format."""
    results: Results = json.loads(path.read_text(encoding="utf-8"))
    if results.get("format") != FORMAT:
        raise SystemExit(f"{path} is not a result of this version of the bench")
    return results


def write(path: Path, results: Results) -> None:
    """Keep them, a trial a line."""
    head = {"format": FORMAT, **{key: results[key] for key in results if key != "records"}}
    parts = [f"{json.dumps(key)}: {json.dumps(value)}" for key, value in head.items()]
    trials = ",\n".join(json.dumps(record, sort_keys=True) for record in results["records"])
    parts.append(f'"records": [\n{trials}\n]')
    path.write_text("{" + ",\n".join(parts) + "}\n", encoding="utf-8")


def summary(records: list[Record], metric: Metric, system: str) -> Summary | None:
    """The metric of one system over all trials, in the metric's unit; None without any."""
    values = [
        record["figures"][metric.figure] * metric.scale
        for record in records
        if record["case"] == metric.case
        and record["system"] == system
        and metric.figure in record["figures"]
    ]
    if not values:
        return None
    return Summary(statistics.median(values), min(values), max(values), len(values))


def rows(results: Results) -> list[Row]:
    """A row for each metric that any system has a figure for."""
    records = results["records"]
    found = []
    for metric in METRICS:
        summaries = {
            system: one
            for system in SYSTEMS
            if (one := summary(records, metric, system)) is not None
        }
        if summaries:
            found.append(_row(metric, summaries))
    return found


def _row(metric: Metric, found: dict[str, Summary]) -> Row:
    baseline = found["zookeeper"].median if "zookeeper" in found else 0
    ratios = {
        build: found[build].median / baseline for build in BUILDS if build in found and baseline > 0
    }
    compiled = found.get("coord-compiled")
    is_met = metric.is_met(compiled.median, ratios.get("coord-compiled")) if compiled else None
    return Row(metric, found, ratios, is_met)


def failed(results: Results) -> list[Record]:
    """The trials without a result."""
    return [record for record in results["records"] if "error" in record]
