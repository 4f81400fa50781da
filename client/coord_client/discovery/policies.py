"""The rules by which a Balancer chooses among instances. No I/O."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from coord.model.instances import Instance

Policy = Literal["round_robin", "weighted", "least_outstanding", "fastest", "consistent_hash"]

_SMOOTHING: Final = 0.3
"""The minimum weight of a new response time in the moving average."""
_DECAY_S: Final = 10.0
_MASK: Final = (1 << 64) - 1


class Backend:
    """An instance, with what one balancer has observed of it."""

    def __init__(self, instance: Instance) -> None:
        self.instance = instance
        self.seed = _hash(instance.id.encode())
        self.credit = 0
        self.outstanding = 0
        self.response_s: float | None = None
        self.measured_at_s = 0.0
        self.failures = 0
        self.ejections = 0
        self.ejected_until_s = -math.inf

    def measure(self, elapsed_s: float, now_s: float) -> None:
        """Add a response time to the average. An old average counts for less."""
        kept = 0.0 if self.response_s is None else (1 - _SMOOTHING) * self.freshness(now_s)
        self.response_s = kept * (self.response_s or 0.0) + (1 - kept) * elapsed_s
        self.measured_at_s = now_s

    def freshness(self, now_s: float) -> float:
        """A factor that decays from 1 towards 0 as the last measurement ages."""
        return math.exp(min(0.0, self.measured_at_s - now_s) / _DECAY_S)


class Turn(NamedTuple):
    """What a policy knows about a request."""

    number: int
    key: bytes
    now_s: float


def _hash(data: bytes) -> int:
    """A 64-bit hash that, unlike ``hash``, is the same in every process."""
    return int.from_bytes(hashlib.blake2b(data, digest_size=8).digest())


def _round_robin(backends: Sequence[Backend], turn: Turn) -> Backend:
    return backends[turn.number % len(backends)]


def _weighted(backends: Sequence[Backend], turn: Turn) -> Backend:
    """Smooth weighted round robin, which spreads an instance's turns over the cycle."""
    for backend in backends:
        backend.credit += backend.instance.weight
    chosen = _cheapest(backends, turn, lambda backend: -backend.credit)
    chosen.credit -= sum(backend.instance.weight for backend in backends)
    return chosen


def _cheapest(backends: Sequence[Backend], turn: Turn, cost: Callable[[Backend], float]) -> Backend:
    costs = list(map(cost, backends))
    least = min(costs)
    return _round_robin(
        [each for each, it in zip(backends, costs, strict=True) if it == least], turn
    )


def _least_outstanding(backends: Sequence[Backend], turn: Turn) -> Backend:
    return _cheapest(backends, turn, lambda each: each.outstanding / each.instance.weight)


def _fastest(backends: Sequence[Backend], turn: Turn) -> Backend:
    slowest_s = max(backend.response_s or 0.0 for backend in backends) or 1.0

    def cost(backend: Backend) -> float:
        if backend.response_s is None:  # Try a new instance at once, but do not flood it.
            return slowest_s * backend.outstanding
        if backend.outstanding:
            return backend.response_s * (backend.outstanding + 1)
        # Lower an idle instance's cost over time, so that a slow instance is tried again.
        return backend.response_s * backend.freshness(turn.now_s)

    return _cheapest(backends, turn, cost)


def _consistent_hash(backends: Sequence[Backend], turn: Turn) -> Backend:
    """Weighted rendezvous hashing: only keys of an added, removed or reweighted instance move."""
    key = _hash(turn.key)

    def score(backend: Backend) -> float:
        # Mix with SplitMix64's finalizer, which is cheaper than calling ``_hash`` per instance.
        mixed = key ^ backend.seed
        mixed = (mixed ^ mixed >> 30) * 0xBF58476D1CE4E5B9 & _MASK
        mixed = (mixed ^ mixed >> 27) * 0x94D049BB133111EB & _MASK
        uniform = (((mixed ^ mixed >> 31) >> 11) + 1) / (1 << 53)
        return math.log(uniform) / backend.instance.weight

    return max(backends, key=score)


POLICIES: Final[dict[Policy, Callable[[Sequence[Backend], Turn], Backend]]] = {
    "round_robin": _round_robin,
    "weighted": _weighted,
    "least_outstanding": _least_outstanding,
    "fastest": _fastest,
    "consistent_hash": _consistent_hash,
}
