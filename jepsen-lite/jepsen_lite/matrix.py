"""Runs combinations of workload, fault and size, resuming from a ledger of finished runs."""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, BinaryIO, Final, NamedTuple

from jepsen_lite import parallel, report
from jepsen_lite.clusters.cluster import ClusterError
from jepsen_lite.progress import Progress
from jepsen_lite.run import Result, Run, execute
from jepsen_lite.settings import Settings
from jepsen_lite.verdict import Verdict

NO_FAULT: Final = "none"


class Cell(NamedTuple):
    """The parameters that identify one run of the matrix in the ledger."""

    workload: str
    faults: str
    nodes: int
    seed: int
    cluster: str = "local"
    observers: int = 0

    @property
    def name(self) -> str:
        where = "" if self.cluster == "local" else f" ({self.cluster})"
        size = f"{self.nodes}+{self.observers}" if self.observers else self.nodes
        return f"{self.workload} × {self.faults}, {size} servers{where}, seed {self.seed}"


def cells(
    workloads: Iterable[str],
    faults: Sequence[str],
    nodes: Sequence[int],
    seeds: Iterable[int],
    cluster: str = "local",
    observers: int = 0,
) -> Iterator[Cell]:
    """Yield every combination of workload, fault, size and seed.

    The workloads take turns, so that an interrupted campaign has tested all workloads about
    equally. For each seed, every (workload, fault) pair runs once before any pair is repeated at
    another cluster size. An item of ``faults`` can join concurrent faults with "+".
    """
    rows = list(workloads)
    for seed in seeds:
        for turn in range(len(nodes)):
            for shift in range(len(faults)):
                count = nodes[(shift + turn) % len(nodes)]
                for at, workload in enumerate(rows):
                    fault = faults[(at + shift) % len(faults)]
                    yield Cell(workload, fault, count, seed, cluster, observers)


class Ledger:
    """The file of finished runs. Non-JSON lines, as left by an interrupted write, are skipped."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def rows(self, base: Settings | None = None) -> list[dict[str, Any]]:
        """The rows, oldest first. If ``base`` is given, omit the runs with other options."""
        if not self._path.exists():
            return []
        rows = []
        for line in self._path.read_text(encoding="utf-8").splitlines():
            try:
                rows.append(json.loads(line))
            except ValueError:
                continue
        return [row for row in rows if base is None or _has_options(row, base)]

    def done(self, base: Settings | None = None) -> set[Cell]:
        return set(map(cell_of, self.rows(base)))

    def add(self, row: dict[str, Any]) -> None:
        """Append a run's row, on a new line even if the previous write was interrupted."""
        self._path.parent.mkdir(parents=True, exist_ok=True)
        with self._path.open("a+b") as file:
            is_cut_short = file.tell() > 0 and _last_byte(file) != b"\n"
            line = json.dumps(row, sort_keys=True) + "\n"
            file.write((b"\n" if is_cut_short else b"") + line.encode())


def cell_of(row: dict[str, Any]) -> Cell:
    row = {"observers": 0, **row}  # A saved row may lack this field.
    return Cell(*(row[name] for name in Cell._fields))


def _has_options(row: dict[str, Any], base: Settings) -> bool:
    """Whether the row's run used the options in ``base``, apart from those that its cell sets. A
    longer duration also matches, because ``--again`` doubles it on each retry."""
    time_s = max(base.time_s, row.get("time_s", 0))
    return row.get("command") == settings_of(cell_of(row), replace(base, time_s=time_s)).command()


def _last_byte(file: BinaryIO) -> bytes:
    file.seek(-1, os.SEEK_END)
    return file.read(1)


def row_of(cell: Cell, base: Settings, result: Result | str) -> dict[str, Any]:
    """Build a ledger row. If ``result`` is a string, it says why the run could not be done."""
    command = settings_of(cell, base).command()
    row: dict[str, Any] = {**cell._asdict(), "time_s": base.time_s, "command": command}
    if isinstance(result, str):
        return {**row, "verdict": Verdict.UNKNOWN.value, "why": [result]}
    why = [
        text
        for judgement in result.judgements
        for text in (*(each.sentence for each in judgement.findings[:3]), *judgement.reasons)
    ]
    if lead := result.explanation:
        why = [lead.sentence, *(text for text in why if text != lead.finding)]
    kept = ("ok", "fail", "info", "strikes", "longest_gap_s", "recovered_s")
    figures = {name: result.figures[name] for name in kept if name in result.figures}
    return {**row, "verdict": result.verdict.value, "why": why, **figures}


def settings_of(cell: Cell, base: Settings) -> Settings:
    faults = () if cell.faults == NO_FAULT else tuple(cell.faults.split("+"))
    return replace(
        base,
        workload=cell.workload,
        faults=faults,
        nodes=cell.nodes,
        seed=cell.seed,
        cluster=cell.cluster,
        observers=cell.observers,
    )


def go(
    todo: Iterable[Cell],
    base: Settings,
    ledger: Ledger,
    tell: Callable[[Cell, dict[str, Any]], None],
    *,
    again: int = 0,
    at_once: int = 1,
    show: Callable[[list[str]], None] = lambda _lines: None,
) -> None:
    """Run the cells that the ledger does not yet list as run with the options in ``base``.

    ``tell`` receives each new row, and ``show`` a progress line for each active run. If ``at_once``
    exceeds 1, each run has its own process, and rows arrive in order of completion. An inconclusive
    run is retried up to ``again`` times, and each retry doubles the duration. The directories of
    valid runs are deleted. KeyboardInterrupt stops the servers and propagates.
    """
    done = ledger.done(base)
    left = (cell for cell in todo if cell not in done)
    work = partial(_row, base=base, again=again)
    with closing(_results(left, work, at_once, show)) as results:
        for cell, result in results:
            row = row_of(cell, base, result) if isinstance(result, str) else result
            ledger.add(row)
            tell(cell, row)


def _results(
    left: Iterable[Cell],
    work: parallel.Work[Cell],
    at_once: int,
    show: Callable[[list[str]], None],
) -> Generator[tuple[Cell, dict[str, Any] | str], None, None]:
    """Yield each cell as it finishes, with its row or a message that says why it has none."""
    if at_once > 1:
        yield from parallel.each(left, work, at_once, show)
    else:
        yield from ((cell, work(cell, lambda line: show([line]))) for cell in left)


def _row(cell: Cell, tell: parallel.Tell, *, base: Settings, again: int) -> dict[str, Any]:
    before: list[str] = []
    row = _one(cell, base, tell)
    for _ in range(again):
        if row["verdict"] != Verdict.UNKNOWN.value:
            break
        before += row["why"]
        row = _one(cell, replace(base, time_s=2 * row["time_s"]), tell)
    if before:
        row["unknown_before"] = before
    return row


def _one(cell: Cell, base: Settings, tell: parallel.Tell) -> dict[str, Any]:
    progress = Progress()
    run = Run(settings_of(cell, base), lambda run: tell(f"{cell.name}: {progress.line(run)}"))
    try:
        result = execute(run)
    except ClusterError as error:
        return row_of(cell, base, f"could not be run: {error}")
    except ExceptionGroup as errors:  # A bug in one task must not end a long campaign.
        return row_of(cell, base, f"internal error: {_first(errors)!r} (see {run.directory})")
    _keep(result)
    return row_of(cell, base, result)


def _first(error: Exception) -> Exception:
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    return error


def _keep(result: Result) -> None:
    if result.verdict is Verdict.VALID:
        shutil.rmtree(result.directory, ignore_errors=True)
    else:
        report.write(result.directory)


def summary(rows: Sequence[dict[str, Any]]) -> str:
    """Return a Markdown table with a row for each fault and one for the totals. A gap is the time
    between consecutive successful operations. Aborted runs report no gap."""
    lines = [
        "| fault | runs | valid | unknown | invalid | operations | longest gap: median | worst |",
        "|---|---|---|---|---|---|---|---|",
    ]
    faults = dict.fromkeys(row["faults"] for row in rows)
    lines += [_summed(name, [row for row in rows if row["faults"] == name]) for name in faults]
    return "\n".join([*lines, _summed("all", rows)])


def _summed(name: str, rows: Sequence[dict[str, Any]]) -> str:
    counts = [
        sum(row["verdict"] == verdict.value for row in rows)
        for verdict in (Verdict.VALID, Verdict.UNKNOWN, Verdict.INVALID)
    ]
    gaps = [row["longest_gap_s"] for row in rows if "longest_gap_s" in row]
    shown = [f"{gap:.2f} s" for gap in (median(gaps), max(gaps))] if gaps else ["", ""]
    operations = sum(row.get("ok", 0) for row in rows)
    fields = [name, len(rows), *counts, f"{operations:,}", *shown]
    return f"| {' | '.join(map(str, fields))} |"
