"""Judges the voters' tests of their disks and of the links between them. Does no I/O.

A voter that has caught up (``coord.health.lag``) has shown only that it can follow this leader
under the present load. If the leader stops, the followers must also be able to exchange large
messages and sync their logs. Recent requests may not have exercised either, so the voters send each
other large pings and make test writes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import permutations
from typing import Any, Final, NamedTuple

from coord.health.lag import PROMPT_MS_MIN
from coord.health.meters import TEST_INTERVAL_MS
from coord.health.speeds import LARGE_BYTES, RATIO
from coord.model.causes import Cause

EXPIRY_MS: Final = 3 * TEST_INTERVAL_MS
"""A passed test counts for this long."""
TRANSFER_MS_MAX: Final = 2_000
"""The longest that a large ping between followers may take. If either follower became the leader,
slower pings would hold up its Raft messages. The round trip counts too, because on such a link the
small pings that measure it wait behind a large one."""
_MESSAGE: Final = f"{LARGE_BYTES // 1024} KiB"

Pair = tuple[int, int]
"""The ids of the servers at the two ends of a peer link."""


class LinkTest(NamedTuple):
    """One end's test of a link. ``age_ms`` is the age of the last answered large ping, if any."""

    age_ms: int | None
    took_ms: int
    losses: int


@dataclass(frozen=True, slots=True)
class VoterTests:
    """One voter's latest tests. ``sync_age_ms`` is the age of its last synced test write, or None
    if there is none. When disk space is short, that age and ``sync_ms`` are 0."""

    sync_ms: int
    sync_age_ms: int | None
    links: Mapping[int, LinkTest]

    @classmethod
    def of(cls, told: Mapping[str, Any]) -> VoterTests | None:
        """Read a status or the body of /readyz. None if the server makes no tests."""
        if not (speeds := told.get("speeds")):
            return None
        links = {}
        for it in speeds["links"]:
            transfer_ms = LARGE_BYTES * 1_000 // it["bytes_per_s"] if it["bytes_per_s"] else 0
            took_ms = it["round_trip_ms"] + transfer_ms
            links[it["peer"]] = LinkTest(it["tested_ago_ms"], took_ms, it["losses"])
        # In /readyz, "shortage" is the cause. In a status, it is a message.
        if told.get("shortage_cause", told.get("shortage")) == Cause.DISK:
            # A full disk is not tested, so treat it as passing. ``is_short_alone`` decides whether
            # the voter is ready.
            return cls(0, 0, links)
        return cls(speeds["sync_ms"], speeds["synced_ago_ms"], links)

    def disk_fault(self, limit_ms: int) -> str:
        """A clause that says why the voter is not known to sync within ``limit_ms``, or ""."""
        if self.sync_ms > limit_ms:
            return f"takes {_seconds(self.sync_ms)} to sync its log"
        if self.sync_age_ms is None:
            return "has not tested its disk yet"
        if self.sync_age_ms > EXPIRY_MS:
            return f"has not synced its log for {_seconds(self.sync_age_ms)}"
        return ""


def untested_links(tests: Mapping[int, VoterTests]) -> list[Pair]:
    """The links between the voters in ``tests`` whose first test has no result yet."""
    return [
        (one, other)
        for one, other in permutations(tests, 2)
        if (link := tests[one].links.get(other)) is None
        or (link.age_ms is None and not link.losses)
    ]


def failed_links(tests: Mapping[int, VoterTests], leader: int) -> dict[Pair, str]:
    """The links that do not carry large messages in time, each with what was measured."""
    found = {
        pair: f"takes {_seconds(took_ms)} to exchange {_MESSAGE} with server {pair[1]}"
        for pair, took_ms in slow_links(tests, leader, PROMPT_MS_MIN).items()
    }
    for one, own in tests.items():
        for other, link in own.links.items():
            if link.losses:
                found[one, other] = f"loses its test messages of {_MESSAGE} to server {other}"
            elif link.took_ms > TRANSFER_MS_MAX and leader not in (one, other):
                took = _seconds(link.took_ms)
                found[one, other] = f"takes {took} to exchange {_MESSAGE} with server {other}"
            elif link.age_ms is not None and link.age_ms > EXPIRY_MS:
                ago = _seconds(link.age_ms)
                found[one, other] = f"has not exchanged {_MESSAGE} with server {other} for {ago}"
    return found


def slow_links(tests: Mapping[int, VoterTests], leader: int, floor_ms: int) -> dict[Pair, int]:
    """Map each slow link to the duration of its test.

    A link is slow if its test takes over ``floor_ms``, and much longer than both servers' tests
    with the leader. The comparison avoids blaming the link for a distant or busy server.

    The leader's own links are never listed. They have queues under load, and the lag measurement
    covers them.
    """

    def to_leader_ms(server: int) -> int:
        ends = ((server, leader), (leader, server))
        times = [tests[a].links[b].took_ms for a, b in ends if a in tests and b in tests[a].links]
        return max(times, default=PROMPT_MS_MIN // RATIO)

    return {
        (one, other): link.took_ms
        for one, own in tests.items()
        for other, link in own.links.items()
        if leader not in (one, other)
        if link.took_ms > max(floor_ms, RATIO * to_leader_ms(one), RATIO * to_leader_ms(other))
    }


def _seconds(time_ms: int) -> str:
    return f"{time_ms / 1_000:.1f} s"
