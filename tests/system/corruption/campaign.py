"""Many trials, drawn from a seed: every file, every kind of damage, node down and node up."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from coord.store.datadir.open import LOG
from coord.store.log.redo_file import REDO_FILE
from tests.system.corruption.damage import KINDS, SHORTENING, Damage
from tests.system.corruption.specimen import Specimen, make_specimen
from tests.system.corruption.trial import WORKER, Outcome, Trials

MODES = ("down", "up")


@dataclass(slots=True)
class Tally:
    """What came of it."""

    ends: Counter[tuple[str, str, str]] = field(default_factory=Counter)
    """(mode, file, path of what happened) to how often."""
    problems: list[Outcome] = field(default_factory=list)

    @property
    def trials(self) -> int:
        """How many changed something."""
        return self.ends.total()

    def add(self, outcome: Outcome) -> None:
        """Count one."""
        what = outcome.damage.file.partition("/")[0].partition("-")[0]
        self.ends[outcome.mode, what, " ".join(outcome.path) or "nothing"] += 1
        if outcome.problem:
            self.problems.append(outcome)

    def rows(self) -> list[tuple[str, str, str, int]]:
        """(mode, part, what happened, times), ordered."""
        return [(*key, count) for key, count in sorted(self.ends.items())]


def drawn(seed: int, files: list[str]) -> Iterator[tuple[Damage, str]]:
    """Damages without end: kinds, files and modes in equal shares, and one after a power loss."""
    number = 0
    dice = random.Random(seed)
    while True:
        for mode in MODES:
            for kind in KINDS:
                yield Damage(kind, dice.choice(files), seed * 1_000_003 + number), mode
                number += 1
        yield drawn_off(seed * 1_000_003 + number), "off"


def drawn_off(seed: int) -> Damage:
    """A damage for a node that lost power: what it can tell from a torn write."""
    kinds = [kind for kind in KINDS if kind != SHORTENING]
    return Damage(kinds[seed % len(kinds)], f"{LOG}/{REDO_FILE}", seed)


class _Crew:
    """Runs trials, ``workers`` at a time, each in a directory of its own below ``work_dir``."""

    def __init__(self, specimen: Specimen, work_dir: Path, workers: int, worker: str) -> None:
        self._all = [Trials(specimen, work_dir / f"trial-{n}", worker) for n in range(workers)]
        self._idle: SimpleQueue[Trials] = SimpleQueue()
        for trials in self._all:
            self._idle.put(trials)

    def run(self, what: tuple[Damage, str]) -> Outcome | None:
        """One trial, by whoever is idle. From as many threads as there are workers."""
        trials = self._idle.get()
        try:
            return trials.run(*what)
        finally:
            self._idle.put(trials)

    def close(self) -> None:
        """Leave no process behind."""
        for trials in self._all:
            trials.close()


def run(
    work_dir: Path,
    trials: int,
    seed: int,
    on_trial: Callable[[Outcome], Any] = lambda _: None,
    *,
    worker: str = WORKER,
    workers: int = 2,
) -> Tally:
    """Run that many trials below ``work_dir``, which is a fresh directory, on a file system in
    memory if there is one: what is damaged here is not what a sync protects. The same ones, in the
    same order, whatever ``workers`` is."""
    specimen = make_specimen(work_dir / "specimen")
    damages = drawn(seed, [*specimen.files(), *list(specimen.older) * 2])
    crew = _Crew(specimen, work_dir, workers, worker)
    tally = Tally()
    with closing(crew), ThreadPoolExecutor(workers) as lanes:
        while tally.trials < trials:
            # Some damages change nothing and do not count: others follow.
            for outcome in lanes.map(crew.run, islice(damages, trials - tally.trials)):
                if outcome is not None:
                    tally.add(outcome)
                    on_trial(outcome)
    return tally
