"""Lays out a frame of ``coord top`` as lines of escaped text, without I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.cells import cell_len

from coord.cli.common import output
from coord.cli.common.output import Cell
from coord.cli.monitor.rates import HISTOGRAMS, Frame, first_clients
from coord.model.text import printable

HEADING: Final = "reverse"
PLAIN_ROWS: Final = 10
_SERVER: Final = "{:>3} {}{:>9} {:>6}{:>6}{:>6}{:>6} {:>7}{:>7}{:>8}"
_RATES: Final = "{:>8}{:>9}  "
_LOAD: Final = "{:>8}{:>9}{:>8}{:>9}{:>6}  "
_NAMES: Final = (1, 2)
"""The positions of the user and the client name, which are the texts that may be cut."""
_NAME_ROOM: Final = 20
"""A user or client name gets this many columns before anything is left out to make room for it."""
_NAME_MIN: Final = 5


def lines_of(frame: Frame, columns: int | None = None, rows: int | None = None) -> list[Cell]:
    """Lay out ``frame`` for a screen of this size. None means that there is no limit."""
    lines = [*_summary(frame), *_servers(frame)]
    paths, clients = frame["paths"] or [], frame["clients"] or []
    path_rows = client_rows = PLAIN_ROWS
    if rows is not None:
        room = max(2, rows - len(lines) - 4)
        client_rows = max(1, min(len(clients), max(room // 2, room - max(1, len(paths)))))
        path_rows = room - client_rows
    is_unknown = frame["paths"] is None
    no_paths = "not reported by any server" if is_unknown else "no requests"
    no_clients = no_paths
    if frame["clients"] is None and not is_unknown:
        no_clients = "hidden: your roles do not include admin access to /"
    for (heading, *body), instead in (
        (_paths(paths[:path_rows], frame["paths_filtered"], columns), no_paths),
        (_clients(first_clients(clients, client_rows), columns), no_clients),
    ):
        lines += [Cell(""), Cell(heading, HEADING)]
        lines += map(Cell, body or [_RATES.format("", "") + instead])
    return [Cell(printable(line.text).rstrip(), line.colour) for line in lines[:rows]]


def _summary(frame: Frame) -> list[Cell]:
    totals = (
        f"{_count(frame['reads_per_s'])} reads/s, {_count(frame['writes_per_s'])} writes/s,"
        f" {_count(frame['entries_per_s'])} log entries/s, {_count(frame['sessions'])} sessions"
    )
    headline = f"{output.moment(frame['time_ms'])[11:19]} UTC  {frame['headline']}"
    return [Cell(headline, None if frame["serving"] else output.BAD), Cell(totals)]


def _servers(frame: Frame) -> list[Cell]:
    headers = (
        "id",
        _role_and_reads("role", "reads/s"),
        "writes/s",
        *HISTOGRAMS,
        "lag",
        "conns",
        "watches",
    )
    lines = [Cell(" " * 33 + "-- p99 latency, ms ---"), Cell(_SERVER.format(*headers), HEADING)]
    for server in frame["servers"]:
        if server["role"] is None:
            text = f"{server['id'] or '-':>3} {server['address']}: {server['error']}"
            lines.append(Cell(text, output.BAD))
            continue
        latencies = (server[f"{name}_p99_ms"] for name in HISTOGRAMS)
        text = _SERVER.format(
            server["id"],
            _role_and_reads(server["role"], _count(server["reads_per_s"])),
            _count(server["writes_per_s"]),
            *("-" if ms is None else f"{ms:g}" for ms in latencies),
            *(_count(server[key]) for key in ("lag", "connections", "watches")),
        )
        lines.append(Cell(text))
    return lines


def _role_and_reads(role: str, reads: str) -> str:
    """Format two columns as one, so that the role "pre-candidate" fits an 80-character row."""
    return f"{role} {reads.rjust(16 - len(role))}"


def _count(value: float | None) -> str:
    if value is None:
        return "-"
    if value >= 999_999.5:
        return f"{value / 1e6:.1f}M"
    return f"{value:.1f}" if 0 < value < 1 else f"{value:.0f}"


def _bytes(value: float | None) -> str:
    for power, unit in (30, "G"), (20, "M"), (10, "K"):
        if value is not None and value >= 2**power:
            return f"{value / 2**power:.1f}{unit}"
    return _count(value)


def _paths(paths: Sequence[Frame], is_filtered: bool, columns: int | None) -> list[str]:
    """Return the heading and a line for each path."""
    title = "path (only those that you may read)" if is_filtered else "path"
    lines = [_RATES.format("reads/s", "writes/s") + title]
    for row in paths:
        rates = _RATES.format(_count(row["reads_per_s"]), _count(row["writes_per_s"]))
        path = printable(row["path"])
        lines.append(rates + (path if columns is None else _cut(path, columns - len(rates))))
    return lines


def _clients(clients: Sequence[Frame], columns: int | None) -> list[str]:
    """Return the heading and a line for each client. If the screen is too narrow, first the server
    and session are left out, and then the ports. The host is never cut, because a part of an
    address identifies nothing."""
    loads = [_LOAD.format("reads/s", "writes/s", "bytes/s", "sessions", "conns")]
    loads += map(_load, clients)
    room = None if columns is None else columns - max(map(len, loads))
    full = [("client", "user", "name", "server", "session"), *map(_names, clients)]
    short = [row[:3] for row in full]
    hosts = ["client", *(printable(it["host"]) for it in clients)]
    shortest = [(host, *row[1:]) for host, row in zip(hosts, short, strict=True)]
    table = next((it for it in (full, short) if _fits(it, room)), shortest)
    widths = _widths(table)
    for _ in range(0 if room is None else _span(widths) - room):
        widest = max(_NAMES, key=widths.__getitem__)
        widths[widest] = max(_NAME_MIN, widths[widest] - 1)
    return [
        load + "  ".join(map(_fitted, row, widths)) for load, row in zip(loads, table, strict=True)
    ]


def _widths(table: Sequence[Sequence[str]]) -> list[int]:
    return [max(map(cell_len, column)) for column in zip(*table, strict=True)]


def _span(widths: Sequence[int]) -> int:
    return sum(widths) + 2 * (len(widths) - 1)


def _fits(table: Sequence[Sequence[str]], room: int | None) -> bool:
    widths = [min(it, _NAME_ROOM) if at in _NAMES else it for at, it in enumerate(_widths(table))]
    return room is None or _span(widths) <= room


def _load(client: Frame) -> str:
    return _LOAD.format(
        _count(client["reads_per_s"]),
        _count(client["writes_per_s"]),
        _bytes(client["written_bytes_per_s"]),
        _count(client["sessions"]),
        _count(client["connections"]),
    )


def _names(client: Frame) -> tuple[str, ...]:
    """The escaped texts that identify a client. Only a single connection has a port, server and
    session to show."""
    is_single = max(client["sessions"], client["connections"]) <= 1
    where = (client["server"], client["session"]) if is_single else ("", "")
    user = "?" if client["user"] is None else client["user"]
    texts = client["address" if is_single else "host"], user, client["name"], *where
    return tuple(printable(str(text or "-")) for text in texts)


def _fitted(text: str, width: int) -> str:
    text = _cut(text, width)
    return text + " " * (width - cell_len(text))


def _cut(text: str, room: int) -> str:
    """If ``text`` is too long, cut out its middle, which is the least distinctive."""
    if room < 3 or cell_len(text) <= room:
        return text
    keep = (room - 1) // 2
    while cell_len(short := f"{text[:keep]}…{text[-keep:]}") > room and keep > 1:
        keep -= 1
    return short
