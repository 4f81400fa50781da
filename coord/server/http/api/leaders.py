"""Merges the members' records of recent leaders.

Each server dates a change of leader by when it learned of it. A server that was down or cut off
learns of it late, so the earliest date counts.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from coord.node.access import ELECTION_REASONS

LISTED_MAX: Final = 64
_STARTED: Final = ELECTION_REASONS[-1]

Record = dict[str, Any]


def merged_leaders(reports: Mapping[int, Iterable[Record]], members: int) -> list[Record]:
    """Return one record per term, newest first. ``reports`` holds the records of each server."""
    terms: dict[int, dict[int, Record]] = {}
    for server, records in reports.items():
        for record in records:
            terms.setdefault(record["term"], {})[server] = record
    return [_merged(terms[term], members) for term in sorted(terms, reverse=True)[:LISTED_MAX]]


def _merged(records: dict[int, Record], members: int) -> Record:
    best = min(records.values(), key=_rank)
    # A server that has just started cannot tell for how long its first leader has led. That leader
    # itself can, and so can a majority, which includes one of its voters.
    is_dated = best["reason"] != _STARTED or best["leader"] in records or 2 * len(records) > members
    return {**best, "since_ms": min(it["since_ms"] for it in records.values()), "dated": is_dated}


def _rank(record: Record) -> int:
    reason = record["reason"]
    return ELECTION_REASONS.index(reason) if reason in ELECTION_REASONS else len(ELECTION_REASONS)
