"""Compares the voters' measurements, to find a slow leader or follower. Does no I/O.

**A server is slow only in comparison with the others.** No absolute limit could tell a fault from a
distant site or a busy hour, and replacing a leader helps only if its successor is faster.

A busy leader's links have queues, while the links between its followers are idle, so their round
trips cannot be compared directly. Instead, the bytes that arrive during a ping on the leader's
links are taken as the load. The comparison estimates how long the followers' links would take to
carry that load. If all links are equally slow, or the leader's are simply full, the estimate is
close to the leader's own time.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

RATIO: Final = 4
MARGIN_MS: Final = 25
"""A time counts as much longer than another if it is over RATIO times as long and the difference
exceeds MARGIN_MS."""
EXCESS_MS: Final = 5_000
"""A time that exceeds another by more than this counts as much longer, whatever their ratio."""
DISTANCE_MS_MAX: Final = 500
"""The longest round trip that distance alone can explain."""
SILENT_MS: Final = 1_000
"""A voter that leaves a ping unanswered for this long cannot help to commit. A frozen process keeps
its connections open, so only its silence reveals it."""
NEVER_MS: Final = 1 << 40
"""Stands for an infinite time, as on a link that is down or has not carried a large ping."""
LARGE_BYTES: Final = 16 * 1024
"""The usual size of a large ping. It exceeds a jumbo frame, so that it reveals a wrong MTU."""
URGENT_BYTES: Final = 64 * 1024
"""The minimum size of the additional large pings sent while a leader may be slow. Times are
whole milliseconds, so a larger ping can measure a higher bandwidth."""


class LinkSpeed(NamedTuple):
    """One end's view of a link. ``bytes_per_ms`` is 0 if untested, or if the last test failed."""

    round_trip_ms: int
    bytes_per_ms: int
    load_bytes: int = 0
    """Bytes received from all peers during a round trip, except pings of URGENT_BYTES or more."""


class Speeds(NamedTuple):
    """One voter's measurements: how long its log takes to sync, and its links by peer."""

    sync_ms: int
    links: Mapping[int, LinkSpeed]


class Rival(NamedTuple):
    """A voter that would lead much better. ``evidence`` describes the present leader's delays."""

    id: int
    evidence: str
    delay_ms: int
    """The delay that justifies replacing the leader, such as its commit time."""


def limit_ms(usual_ms: int) -> int:
    """The time above which something is much slower than ``usual_ms``."""
    return min(max(RATIO * usual_ms, usual_ms + MARGIN_MS), usual_ms + EXCESS_MS)


@dataclass(frozen=True, slots=True)
class Survey:
    """The voters' measurements, as collected by the server ``leader``. ``speeds`` omits voters that
    have not reported recently. Their links are judged from the other end. A voter whose release
    answers no pings is treated as unreachable."""

    leader: int
    voters: Collection[int]
    speeds: Mapping[int, Speeds]

    def slowest_link_ms(self, below_ms: int) -> int:
        """The longest of the leader's round trips that are shorter than ``below_ms``."""
        times = map(self._queued_ms, self._followers())
        return max((it for it in times if it < below_ms), default=0)

    def commit_ms(self) -> int:
        """How long the leader takes to get a write onto its own disk and those of a majority."""
        times = (self._queued_ms(it) + self._sync_ms(it) for it in self._followers())
        return self._majority_ms(self.leader, times)

    def rival(self, stuck_ms: int, tolerated_ms: int, unfit: Container[int]) -> Rival | None:
        """The follower that should take over, if there is one that is not ``unfit``.

        ``stuck_ms`` is how long the leader's pending entries have made no progress.
        ``tolerated_ms`` is a delay that was accepted earlier. Only a much longer one counts.
        """
        if self.leader not in self.voters:
            return None  # The leader is being removed or demoted, and steps down once that commits.
        followers = sorted(self._followers(), key=self._queued_ms)
        if not (candidates := [it for it in followers if it in self.speeds and it not in unfit]):
            return None
        size = max(map(self._load_bytes, followers[: len(self.voters) // 2]))
        own_ms = max(self.commit_ms(), stuck_ms)
        best_ms, best = min((self._rival_ms(it, size, followers), it) for it in candidates)
        if own_ms > limit_ms(max(best_ms, tolerated_ms)):
            text = f"{self._delays(stuck_ms)}, but server {best} would commit in {best_ms} ms"
            return Rival(best, text, own_ms)
        for follower in candidates:
            # Cap ``size``, because bytes queued on a slow link inflate it without delaying commits.
            if self._rival_ms(follower, min(size, URGENT_BYTES), self.voters) > limit_ms(own_ms):
                continue
            if peer := self._better_served(follower, tolerated_ms):
                text = f"{self._round_trip(peer)}, but server {follower} reaches it quickly"
                return Rival(follower, text, self._queued_ms(peer))
        return None

    def _better_served(self, rival: int, tolerated_ms: int) -> int:
        """Return a voter with a fast link to ``rival`` and a slow one to the leader, provided that
        ``rival`` has fewer slow links overall. Otherwise return 0.

        A slow link delays commits only if the majority needs it, but it does delay its follower's
        clients. A new leader helps those clients only if the link is at fault, not the follower.
        To show that, the follower's link to ``rival`` must be about as fast as the rival's other
        links.
        """

        def good_ms(size: int) -> int:
            usual_ms = self._rival_ms(rival, max(size, URGENT_BYTES), self.voters)
            return limit_ms(max(usual_ms, tolerated_ms))

        urgent_ms = good_ms(0)

        def is_slow_itself(voter: int) -> bool:
            # A voter with mostly slow links is left out of the comparison. Otherwise its slow link
            # to ``rival`` could count against the rival and prevent a transfer.
            peers = self.speeds.keys() - {voter}
            slow = [it for it in peers if self._transfer_ms(it, voter, URGENT_BYTES) > urgent_ms]
            return len(slow) > len(self.voters) // 2

        # Skip the link between the leader and ``rival``: it is the same whichever leads.
        others = [it for it in self._followers() if it != rival and not is_slow_itself(it)]
        lost = [it for it in others if self._transfer_ms(rival, it, URGENT_BYTES) > urgent_ms]
        missed = [
            it
            for it in others
            if self._queued_ms(it) > max(limit_ms(urgent_ms), good_ms(self._load_bytes(it)))
        ]
        return next(it for it in missed if it not in lost) if len(lost) < len(missed) else 0

    def is_outclassed(self, voter: int, gone: int) -> bool:
        """Whether another voter would be a much faster successor to ``gone`` than ``voter``."""
        left = [it for it in self.voters if it != gone]
        times = {it: self._rival_ms(it, URGENT_BYTES, left) for it in left if it in self.speeds}
        return voter in times and times[voter] > limit_ms(min(times.values()))

    def commits_without_leader(self, stalled_ms: int, linked: Container[int]) -> bool:
        """Whether a majority of the voters can commit without ``leader``, whose disk has stalled
        for ``stalled_ms``. That server may have any role. The voters in ``linked`` are connected to
        it and answer its pings.

        A voter can commit if its log syncs much faster than that, and if it is not down. One that
        has not reported counts as working, because it may be beyond a partition. It counts as down
        only if it does not answer the voters that do report either.
        """
        others = self._followers()
        witnesses = [self.speeds[it] for it in others if it in self.speeds and it in linked]
        reached = {
            peer
            for told in witnesses
            for peer, link in told.links.items()
            if link.round_trip_ms < SILENT_MS
        }
        working = [
            it
            for it in others
            if it in linked or not witnesses or it in reached
            if stalled_ms > limit_ms(self._sync_ms(it))
        ]
        return len(working) > len(self.voters) // 2

    def slow_successors(self, rival: Rival | None) -> frozenset[int]:
        """The voters that should not succeed a leader that is slower than ``rival``. The rival is
        not among them even if another voter is faster, because that voter is unfit to lead."""
        others = [it for it in self.voters if rival is not None and it != rival.id]
        return frozenset(it for it in others if self.is_outclassed(it, self.leader))

    def slow_followers(self, distances_ms: Mapping[int, int]) -> dict[int, str]:
        """Describe the followers that have a slow disk or slow links.

        A follower's disk and its best link are compared with the best among the other voters. The
        link must also be much slower than its base latency in ``distances_ms``, because TCP needs a
        few round trips for a large ping on an idle link. A latency above DISTANCE_MS_MAX is
        ignored.
        """
        found = {}
        for follower in self.speeds.keys() - {self.leader}:
            others = [it for it in self.speeds if it != follower]
            sync_ms = self.speeds[follower].sync_ms
            usual_sync_ms = min(self.speeds[it].sync_ms for it in others)
            link_ms = min(self._transfer_ms(follower, it, LARGE_BYTES) for it in others)
            usual_link_ms = min(
                (self._transfer_ms(a, b, LARGE_BYTES) for a in others for b in others if a != b),
                default=NEVER_MS,
            )
            if (distance_ms := distances_ms.get(follower, 0)) > DISTANCE_MS_MAX:
                distance_ms = 0
            if limit_ms(max(usual_link_ms, distance_ms)) < link_ms < NEVER_MS:
                found[follower] = (
                    f"it exchanges {LARGE_BYTES // 1024} KiB with the others in {link_ms} ms,"
                    f" and they with each other in {usual_link_ms} ms"
                )
            elif sync_ms > limit_ms(usual_sync_ms):
                found[follower] = (
                    f"its log syncs in {sync_ms} ms, and another voter's in {usual_sync_ms} ms"
                )
        return found

    def _followers(self) -> list[int]:
        return [it for it in self.voters if it != self.leader]

    def _sync_ms(self, voter: int) -> int:
        return self.speeds[voter].sync_ms if voter in self.speeds else 0

    def _majority_ms(self, node: int, times: Iterable[int]) -> int:
        """The commit time of ``node`` as leader, given the times in which others acknowledge."""
        needed = len(self.voters) // 2
        fastest = sorted(times)[:needed]
        return max([self.speeds[node].sync_ms, *fastest]) if len(fastest) == needed else NEVER_MS

    def _rival_ms(self, rival: int, size: int, helpers: Iterable[int]) -> int:
        """How long ``rival`` would take to commit ``size`` bytes if only ``helpers`` answered."""
        times = (
            self._transfer_ms(rival, it, size) + self._sync_ms(it) for it in helpers if it != rival
        )
        return self._majority_ms(rival, times)

    def _ends(self, one: int, other: int) -> list[LinkSpeed]:
        """A link's measurements from the ends that have reported. Callers use the worse one,
        because a server that is short of CPU time measures only while it runs, and can see normal
        round trips."""
        down = LinkSpeed(NEVER_MS, 0)
        pairs = ((one, other), (other, one))
        return [self.speeds[a].links.get(b, down) for a, b in pairs if a in self.speeds]

    def _queued_ms(self, follower: int) -> int:
        """The round trip of one of the leader's links, which includes the wait in its queues."""
        return max(it.round_trip_ms for it in self._ends(self.leader, follower))

    def _load_bytes(self, follower: int) -> int:
        """Estimate the leader's total load from the bytes received during a ping on its link to
        ``follower``. Multiply by the number of followers, because they may share one bottleneck."""
        received = max(it.load_bytes for it in self._ends(self.leader, follower))
        return received * (len(self.voters) - 1)

    def _transfer_ms(self, one: int, other: int, size: int) -> int:
        """How long a link would take to carry ``size`` bytes and return an answer."""
        ends = self._ends(one, other)
        rate = min(it.bytes_per_ms for it in ends)
        return max(it.round_trip_ms for it in ends) + size // rate if rate > 0 else NEVER_MS

    def _delays(self, stuck_ms: int) -> str:
        facts = [self._round_trip(it) for it in sorted(self._followers())]
        facts.append(f"its log syncs in {self.speeds[self.leader].sync_ms} ms")
        if stuck_ms > MARGIN_MS:
            facts.append(f"it has committed nothing for {stuck_ms} ms")
        return ", ".join(facts)

    def _round_trip(self, follower: int) -> str:
        took_ms = self._queued_ms(follower)
        if took_ms >= NEVER_MS:
            return f"it is not connected to server {follower}"
        return f"its round trip to server {follower} takes {took_ms} ms"
