"""Decides whether a run leaked a resource or lost a write. No I/O."""

from __future__ import annotations

from statistics import median
from typing import NamedTuple

MIB = 1 << 20
WINDOW_SAMPLES_MIN = 10


class Check(NamedTuple):
    """One row of the final table."""

    name: str
    passed: bool
    detail: str


class Resource(NamedTuple):
    """``allowed``: the growth that counts as noise, in multiples of ``unit_size``."""

    allowed: float
    unit: str = ""
    unit_size: int = 1


MEMORY = Resource(2, " MiB", MIB)
DISK = Resource(2, " MiB", MIB)
DESCRIPTORS = Resource(5)
THREADS = Resource(2)


def growth(name, samples, resource):
    """Compare the last quarter of evenly spaced samples with the second; the first is warm-up.

    Medians ignore the sawtooth of compaction and the peaks of snapshots and elections.
    """
    quarter = len(samples) // 4
    if quarter < WINDOW_SAMPLES_MIN:
        return Check(name, False, f"too few samples: {len(samples)}")
    early = median(samples[quarter : 2 * quarter]) / resource.unit_size
    late = median(samples[-quarter:]) / resource.unit_size
    detail = f"{early:.1f} → {late:.1f}{resource.unit} (+{resource.allowed:g} allowed)"
    return Check(name, late - early <= resource.allowed, detail)


class Ledger:
    """The acknowledged creates and deletes of uniquely named znodes.

    A write whose outcome is unknown may or may not have been applied, and is not judged.
    """

    def __init__(self):
        self.present = {}
        """The value of each znode that must exist, oldest first."""
        self.deleted = set()
        self.acknowledged = 0
        self.problems = {}

    def created(self, path, value):
        """A create was acknowledged."""
        self.present[path] = value
        self.acknowledged += 1

    def expected(self):
        """What a read that starts now must show. Pass it to ``audit`` with the result."""
        return dict(self.present), set(self.deleted)

    def audit(self, expected, found):
        """Record each difference from ``found``, a map from path to value."""
        present, deleted = expected
        for path, value in present.items():
            if found.get(path) != value:
                self.problems[path] = "has another value" if path in found else "is missing"
        for path in deleted & found.keys():
            self.problems[path] = "exists after its delete"

    def check(self):
        """The verdict. A run without writes proves nothing."""
        examples = [f"{path} {problem}" for path, problem in list(self.problems.items())[:3]]
        counts = f"{len(self.problems)} lost of {self.acknowledged} creates and {len(self.deleted)}"
        passed = self.acknowledged > 0 and not self.problems
        return Check("acknowledged writes", passed, "; ".join([f"{counts} deletes", *examples]))


def same(name, expected, found):
    """Compare two maps keyed by path."""
    paths = expected.keys() | found.keys()
    differing = sorted(path for path in paths if expected.get(path) != found.get(path))
    if differing:
        return Check(name, False, f"{len(differing)} znodes differ, such as {differing[0]}")
    return Check(name, bool(paths), f"{len(paths)} znodes are equal")
