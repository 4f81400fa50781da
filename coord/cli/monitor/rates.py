"""Turns two rounds of activity reports into one frame of ``coord top``, without I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final, Literal

from coord.cli.cluster.reports import Report
from coord.cli.common.output import session_name
from coord.cli.monitor import checks
from coord.model.histogram import quantile

ROWS_MAX: Final = 50
_HistogramKey = Literal["read_latency", "write_latency", "log_writes", "loop_lag"]
HISTOGRAMS: Final[dict[str, _HistogramKey]] = {
    "read": "read_latency", "write": "write_latency", "disk": "log_writes", "loop": "loop_lag"
}  # fmt: skip
Frame = dict[str, Any]
"""The data of one screen or one row, as ``--json`` prints it. Unknown figures are None."""


def frame_of(before: Sequence[Report], now: Sequence[Report], wall_ms: int) -> Frame:
    earlier = {report.id: report for report in before if report.status}
    found = checks.health(now, with_alarms=True)
    leader = next((it for it in now if it.id == found.leader and it.status), None)
    servers = [_server(earlier.get(report.id), report, leader) for report in now]
    detailed = [report for report in now if report.details]
    newest = max(now, key=lambda report: report.view.applied)
    return {
        "time_ms": wall_ms,
        "serving": found.serving,
        "headline": found.headline,
        "leader": found.leader or None,
        "sessions": newest.view.sessions if newest.status else None,
        "reads_per_s": _combined(servers, "reads_per_s", sum),
        "writes_per_s": _combined(servers, "writes_per_s", sum),
        "entries_per_s": _combined(servers, "entries_per_s", max),
        "servers": servers,
        "paths": _paths(detailed) if detailed else None,
        "paths_filtered": any(report.activity["is_filtered"] for report in detailed),
        "clients": _clients(detailed),
    }


def _combined(servers: Sequence[Frame], key: str, combine: Any) -> float | None:
    known = [server[key] for server in servers if server[key] is not None]
    return round(combine(known), 1) if known else None


def _server(before: Report | None, now: Report, leader: Report | None) -> Frame:
    view = now.view
    row: Frame = {"id": now.id or None, "address": now.address, "error": now.error or None}
    row |= dict.fromkeys(("role", "lag", "connections", "watches"))
    row |= dict.fromkeys(("reads_per_s", "writes_per_s", "entries_per_s"))
    row |= {f"{name}_{rank}_ms": None for name in HISTOGRAMS for rank in ("p50", "p99")}
    if not now.status:
        return row
    # Lag is unreplicated plus unapplied entries. The leader reports the first count and this
    # server the second. Subtracting positions reported at different times would be inaccurate.
    unsent = [it.lag or 0 for it in leader.view.members if it.id == now.id] if leader else []
    row |= {"role": view.role, "connections": view.connections, "watches": view.watches}
    if any(it.id == now.id and it.observer for it in view.members):
        row["role"] = "observer"
    row["lag"] = sum(unsent) + max(0, view.commit - view.applied)
    if before is None or _has_restarted(before, now):
        return row
    seconds = (view.uptime_ms - before.view.uptime_ms) / 1_000
    # Skip a server that was empty: installing a snapshot would look like a burst of entries.
    if before.view.applied:
        row["entries_per_s"] = round(max(0, view.applied - before.view.applied) / seconds, 1)
    if now.details and before.details:
        for kind in "reads", "writes":
            row[f"{kind}_per_s"] = round((now.activity[kind] - before.activity[kind]) / seconds, 1)
        for name, key in HISTOGRAMS.items():
            bounds, totals = now.activity[key]
            counts = [new - old for new, old in zip(totals, before.activity[key][1], strict=True)]
            for rank, share in ("p50", 0.5), ("p99", 0.99):
                bound = quantile(bounds, counts, share)
                # Requests are timed in whole milliseconds, so the bucket 0 means "below 1".
                row[f"{name}_{rank}_ms"] = 1 if bound == 0 else bound
    return row


def _has_restarted(before: Report, now: Report) -> bool:
    """Whether the server restarted between the reports, which resets its counters."""
    between_ms = now.sent_ms - before.sent_ms - before.round_trip_ms
    return now.view.uptime_ms <= max(before.view.uptime_ms, between_ms)


def _rates(report: Report, reads: int, writes: int) -> tuple[float, float]:
    seconds = max(1, report.activity["sampled_ms"]) / 1_000
    return reads / seconds, writes / seconds


def _ranked(rows: list[tuple[Frame, Sequence[float]]]) -> list[Frame]:
    rows.sort(key=lambda row: -sum(row[1]))
    return [
        {**names, "reads_per_s": round(reads, 1), "writes_per_s": round(writes, 1)}
        for names, (reads, writes) in rows[:ROWS_MAX]
    ]


def _paths(reports: Sequence[Report]) -> list[Frame]:
    totals: dict[str, list[float]] = defaultdict(lambda: [0, 0])
    for report in reports:
        for path, reads, writes, *_ in report.activity["paths"]:
            for kind, rate in enumerate(_rates(report, reads, writes)):
                totals[path][kind] += rate
    return _ranked([({"path": path}, rates) for path, rates in totals.items()])


def _clients(reports: Sequence[Report]) -> list[Frame] | None:
    shown = [(it, rows) for it in reports if (rows := it.activity["clients"]) is not None]
    if not shown:
        return None
    return _ranked([
        (
            {"address": address, "session": session_name(session), "name": name, "server": it.id},
            _rates(it, reads, writes),
        )
        for it, rows in shown
        for address, session, name, reads, writes, *_ in rows
    ])  # fmt: skip
