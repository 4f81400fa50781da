"""Formats the four-letter words that list sessions, connections and watches, as ZooKeeper does.

A listing is cut off at LISTING_BYTES_MAX and says how much it left out. Otherwise long paths could
make a huge reply, and building it would delay other clients.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from coord.model.limits import MIB
from coord.model.text import printable

if TYPE_CHECKING:
    from coord.server.words.info import Deadline, SessionsInfo, WatchCounts, WatchInfo

LISTING_BYTES_MAX: Final = 1 * MIB
DEADLINE_STEP_MS: Final = 2_000
"""Deadlines are rounded up to a multiple of this, which groups the entries into a few sets."""


def bounded(lines: Iterable[str], bytes_max: int = LISTING_BYTES_MAX, left_out: int = 0) -> str:
    """Escape and join the lines. Those beyond ``bytes_max`` are replaced by their count, plus the
    ``left_out`` entries that the caller has already omitted."""
    lines = list(lines)
    if sum(map(len, lines)) <= bytes_max and "".join(lines).replace("\t", "").isprintable():
        whole = "\n".join([*lines, *missing(left_out), ""])  # Fast path: nothing needs escaping.
        if len(whole.encode()) <= bytes_max:
            return whole
    kept: list[str] = []
    room = bytes_max
    for line in lines:
        shown = printable(line, keep="\t") if room >= 0 else ""
        room -= len(shown.encode()) + 1
        if room >= 0:
            kept.append(shown)
        else:
            room, left_out = -1, left_out + 1
    return "".join(f"{line}\n" for line in (*kept, *missing(left_out)))


def missing(left_out: int) -> Iterator[str]:
    if left_out:
        yield f"({left_out} left out)"


def cons(connections: Iterable[str]) -> str:
    return bounded(connections) + "\n"


def wchs(counts: WatchCounts) -> str:
    """Format the watch counts. Unlike ZooKeeper's, the count includes child watches."""
    return (
        f"{counts.owners} connections watching {counts.paths} paths\n"
        f"Total watches:{counts.watches}\n"
    )


def wchc(info: WatchInfo) -> str:
    return _grouped([(f"{it.session:#x}", it.path) for it in info.watching], info.left_out)


def wchp(info: WatchInfo) -> str:
    return _grouped([(it.path, f"{it.session:#x}") for it in info.watching], info.left_out)


def _grouped(pairs: Sequence[tuple[str, str]], left_out: int) -> str:
    return bounded(_groups(pairs), left_out=left_out) + "\n"


def _groups(pairs: Iterable[tuple[str, str]]) -> Iterator[str]:
    groups: dict[str, dict[str, None]] = {}
    for head, member in pairs:
        groups.setdefault(head, {})[member] = None
    for head, members in groups.items():
        yield head
        yield from (f"\t{member}" for member in members)


def dump(info: SessionsInfo) -> str:
    return bounded(_dump_lines(info), left_out=info.left_out)


def _dump_lines(info: SessionsInfo) -> Iterator[str]:
    yield "SessionTracker dump:"
    if info.deadlines is None:
        yield f"Global Sessions({len(info.sessions)}):"
        for session, timeout_ms in info.sessions:
            yield f"{session:#x}\t{timeout_ms}ms"
    else:
        yield from _sets("Session", info.deadlines)
    yield "ephemeral nodes dump:"
    yield f"Sessions with Ephemerals ({len(info.ephemerals)}):"
    for session, paths in info.ephemerals:
        yield f"{session:#x}:"
        yield from (f"\t{path}" for path in paths)
    yield "Connections dump:"
    yield from _sets("Connections", info.connections)


def _sets(title: str, deadlines: Iterable[Deadline]) -> Iterator[str]:
    """Yield the lines of ``dump`` that group entries by rounded deadline, earliest first."""
    step_ms = DEADLINE_STEP_MS
    ordered = sorted((-(-at_ms // step_ms) * step_ms, line) for at_ms, line in deadlines)
    sets = [(at_ms, list(members)) for at_ms, members in groupby(ordered, itemgetter(0))]
    yield f"{title} Sets ({len(sets)})/({len(ordered)}):"
    for at_ms, members in sets:
        yield f"{len(members)} expire at {_java_date(at_ms)}:"
        yield from (f"\t{line}" for _, line in members)


def _java_date(at_ms: int) -> str:
    """Format a time in UTC as ``java.util.Date`` does."""
    return time.strftime("%a %b %d %H:%M:%S UTC %Y", time.gmtime(at_ms // 1_000))
