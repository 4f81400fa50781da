"""Decides whether a server has caught up with the leader, without I/O.

**A server has caught up only if it is known to hold what the leader had committed a moment ago.**
Readiness, ``coord status`` and the fault tolerance all use this one rule. A server is unready
until it has evidence of catching up, so the rule also covers faults that nobody has foreseen.

The evidence is a *probe*: a ReadIndex request (dissertation §6.4) that is sent regularly. The
answer is an index that covers everything committed before the request was sent. A server that has
applied that index holds the whole tree as of that time. A follower's own commit index is no
evidence, because it never passes the end of its log.

The lag is measured in time, because entries differ in size by a factor of a million, and because
the time is roughly what writes would have to wait if the majority came to depend on this server.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any, Final

PROMPT_MS_MIN: Final = 1_000
"""To catch up, a server's log on disk must lag behind the leader's commits by at most this time.
The election timeout is used instead if it is longer. Waiting for such a server delays writes about
as much as an election does."""
SLACK_MS: Final = 2_000
"""Once caught up, a server may lag by this much more than the limit for catching up. A burst of
writes or one long command delays every server, and must not make them all unready. A server that
stays too slow to catch up still becomes unready."""
STALLED_MS: Final = 10_000
"""A server is reported as stalled once it has been behind, without progress, for this long."""
NO_DATA: Final = "does not have the cluster's data yet"


@dataclass(frozen=True, slots=True)
class Lag:
    """What a server knows about how far it is behind the leader."""

    is_caught_up: bool = False
    ms: int = 0
    """The time since the server was last known to be up to date, or its uptime if it never was."""
    is_since_start: bool = True
    """Whether ``ms`` is the uptime."""
    limit_ms: int = PROMPT_MS_MIN + SLACK_MS
    """The largest ``ms`` that counts as caught up. A fault can go unnoticed for this long."""
    entries: int | None = None
    """How many committed entries the server has yet to apply; None if no leader has answered
    lately, or if ``is_empty``."""
    still_ms: int = 0
    """The time since the server last stored or applied an entry, received part of a snapshot, or
    started."""
    activity: str = ""
    """A clause that describes the state of an incoming snapshot, or ""."""
    is_empty: bool = False
    """Whether entries are known to be committed, but this server has applied none. The commit index
    does not tell how many are missing: an imported or restored log does not begin at 1."""

    @classmethod
    def of(cls, told: Mapping[str, Any]) -> Lag:
        """Read the ``lag`` of a status, ignoring the keys of later releases."""
        return cls(**{it.name: told[it.name] for it in fields(cls) if it.name in told})

    @property
    def is_stalled(self) -> bool:
        return not self.is_caught_up and min(self.ms, self.still_ms) >= STALLED_MS

    def describe(self) -> str:
        """Describe a lagging server, in a phrase that follows "it" or its name."""
        if self.is_empty:
            state = NO_DATA
        elif self.entries is None:
            state = "cannot learn what the leader has committed"
        elif not self.entries:
            state = "learns too late what the leader has committed"
        else:
            state = f"is {entries_text(self.entries)} behind"
        ago = f"{self.ms / 1_000:.1f} s ago"
        text = f"{state}, and was last up to date {ago}"
        if self.is_since_start:
            text = f"{state}, and has not been up to date since it started {ago}"
        if (still_ms := min(self.ms, self.still_ms)) >= self.limit_ms:
            text += f"; it has not advanced for {still_ms / 1_000:.1f} s"
        elif self.still_ms < self.ms and not self.activity:
            text += "; it advances"
        return f"{text}; {self.activity}" if self.activity else text


def entries_text(count: int) -> str:
    return "1 entry" if count == 1 else f"{count:,} entries"


@dataclass(slots=True)
class _Probe:
    round: int
    sent_ms: int
    index: int | None = None


class LagMeter:
    """Keeps a server's recent ReadIndex probes, and compares their answers with its own log
    position."""

    def __init__(self, now_ms: int, election_timeout_ms: int) -> None:
        self._prompt_ms = max(PROMPT_MS_MIN, election_timeout_ms)
        self._limit_ms = self._prompt_ms + SLACK_MS
        self._probes: deque[_Probe] = deque()
        """Recent probes, oldest first. Those older than ``_limit_ms`` prove nothing, and are
        dropped."""
        self._proven_until_ms = now_ms - 1
        self._as_of_ms = self._moved_ms = now_ms
        self._is_since_start = True
        self._took_ms = 0
        self._position: tuple[int, ...] | None = None
        self._answer: tuple[int, int] | None = None
        """The time and index of the newest answer, even if it came too late for its probe."""

    def sent(self, round_id: int, now_ms: int) -> None:
        self._probes.append(_Probe(round_id, now_ms))

    def answered(self, round_id: int, index: int, now_ms: int) -> None:
        """Record the result of a ReadIndex round. It also answers the probes of earlier rounds."""
        self._answer = (now_ms, index)
        for probe in reversed(self._probes):
            if probe.index is not None:
                break
            if probe.round <= round_id:
                probe.index, self._took_ms = index, now_ms - probe.sent_ms

    def round_trip_ms(self, now_ms: int) -> int:
        """The round-trip time of the probes last answered, or the age of the oldest pending probe
        if that is greater."""
        waited_ms = self._took_ms
        for probe in reversed(self._probes):
            if probe.index is not None:
                break
            waited_ms = max(waited_ms, now_ms - probe.sent_ms)
        return waited_ms

    def earlier_commit(self) -> int | None:
        """An index that covers what was committed a moment ago, or None if none is known."""
        return self._probes[0].index if self._probes else None

    def measure(self, now_ms: int, durable: int, applied: int, received_bytes: int = 0) -> Lag:
        """The lag of a server at this position. Call it regularly, because it also notes progress.

        ``received_bytes`` counts the bytes of snapshots that the server has stored.
        """
        if (position := (durable, applied, received_bytes)) != self._position:
            if self._position is not None:
                self._moved_ms = now_ms
            self._position = position
        probes = self._probes
        while probes and now_ms - probes[0].sent_ms > self._limit_ms:
            probes.popleft()
        applied_ms, durable_ms = self._reached_ms(applied), self._reached_ms(durable)
        if durable_ms is not None and now_ms - durable_ms <= self._prompt_ms:
            self._proven_until_ms = durable_ms + self._limit_ms
        if applied_ms is not None:
            self._as_of_ms, self._is_since_start = applied_ms, False
        entries = None
        if self._answer is not None and now_ms - self._answer[0] <= self._limit_ms:
            entries = max(0, self._answer[1] - applied)
        is_empty = bool(entries) and not applied
        return Lag(
            applied_ms is not None and now_ms <= self._proven_until_ms,
            now_ms - self._as_of_ms,
            self._is_since_start,
            self._limit_ms,
            None if is_empty else entries,
            now_ms - self._moved_ms,
            is_empty=is_empty,
        )

    def _reached_ms(self, index: int) -> int | None:
        for probe in reversed(self._probes):
            if probe.index is not None and probe.index <= index:
                return probe.sent_ms
        return None
