"""Compares the state digests that servers computed at the same log index. No I/O.

A *sample* is one server's digest at one index. Applying the log is deterministic, so a difference
between samples indicates undetected corruption or a bug. A server that disagrees with the majority
is considered wrong, even if it is the leader.
"""

from __future__ import annotations

from collections import OrderedDict
from enum import Enum
from typing import TYPE_CHECKING

from coord.model.limits import DIGEST_SAMPLES_KEPT

if TYPE_CHECKING:
    from collections.abc import Collection

    from coord.raft.types import NodeId


class Verdict(Enum):
    """The result of comparing the digests for one index.

    - AGREED: neither of the other verdicts applies, possibly because samples are missing.
    - MINORITY: a majority of the voters has a digest that differs from this server's.
    - SPLIT: this server and every voter have reported, and no digest has a majority, so the correct
      one is unknown.
    """

    AGREED = "agreed"
    MINORITY = "minority"
    SPLIT = "split"


class DigestSamples:
    """The digest that each server reported for each recently sampled index."""

    def __init__(self, own: NodeId) -> None:
        self._own = own
        self._samples: OrderedDict[int, dict[NodeId, int]] = OrderedDict()
        self._split_at = 0
        self._agreed_at = 0
        """The newest index at which all voters reported the same digest."""

    @property
    def is_split(self) -> bool:
        """Whether some index had the verdict SPLIT, and the voters have not all agreed at a later
        index."""
        return self._split_at > self._agreed_at

    def note(self, node: NodeId, index: int, digest: int, voters: Collection[NodeId]) -> Verdict:
        """Record a sample, and return the verdict for its index."""
        said = self._samples.setdefault(index, {})
        said[node] = digest
        while len(self._samples) > DIGEST_SAMPLES_KEPT:
            self._samples.popitem(last=False)
        verdict = self._judge(said, voters)
        if verdict is Verdict.SPLIT:
            self._split_at = max(self._split_at, index)
        elif all(said.get(voter) == digest for voter in voters):
            self._agreed_at = max(self._agreed_at, index)
        return verdict

    def _judge(self, said: dict[NodeId, int], voters: Collection[NodeId]) -> Verdict:
        values = set(said.values())
        own = said.get(self._own)
        if own is None or len(values) == 1:
            return Verdict.AGREED
        majority = len(voters) // 2 + 1
        counts = {
            value: sum(said.get(voter) == value for voter in voters) for value in sorted(values)
        }
        winner = next((value for value, count in counts.items() if count >= majority), None)
        if winner is not None:
            return Verdict.AGREED if winner == own else Verdict.MINORITY
        return (
            Verdict.SPLIT
            if sum(voter in said for voter in voters) == len(voters)
            else (Verdict.AGREED)
        )
