"""What is known of each mutant's detection, kept beside them in ``detection.json``."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from tests.system.mutants import link_mutants, speed_mutants
from tests.system.mutants.catalogue import MUTANTS
from tests.system.mutants.mutant import Mutant

LEDGER_FILE: Final = Path(__file__).with_name("detection.json")

NOT_HERE: Final = {
    25: "there are no leases: every linearizable read asks a majority",
    48: "closing a session is one small entry, whatever it holds",
}
"""Classes of known bugs that no mutant of the full stack can express, and why."""
ON_REAL_FILES: Final = {
    "damage-ends-the-log": "simulated disks have no files to damage; the trials that do"
    " (`ending_worker.py`) notice that the log lacks what was acknowledged",
}
"""Mutants of what only a store on real files has, and what notices them there."""
ONLY_BARE: Final = {
    "wiped-disk-votes": "a node that lost its disk introduces itself as empty, and the transport"
    " carries nothing to or from it before it is listed",
    "heartbeat-commits-blindly": "for the same reason: a heartbeat never promises more than the"
    " incarnation that gets it has acknowledged",
    "second-snapshot-during-install": "the driver refuses the second one by itself;"
    " `installed-twice` breaks both",
    "snapshot-races-with-append": "links keep their order: entries overtake a snapshot only if one"
    " turn of the loop brings both, after an acknowledgement that a slow disk had held back",
}
"""Mutants of the core that another part of a whole node makes up for, and how. They are noticed on
bare cores, by the run that ``raft_mutants`` records."""
ON_SLOW_LINKS: Final = {name: f"`{it.__name__}`" for name, it in link_mutants.SCENARIOS.items()}
"""Mutants that need more data than a plan has, and the simulator's scenario that notices each."""
ON_SLOW_SERVERS: Final = {name: f"`{it}`" for name, it in speed_mutants.SCENARIOS.items()}
"""Mutants that need a slow server with production settings, and the scenario that notices each."""
ELSEWHERE: Final = {*ONLY_BARE, *ON_REAL_FILES, *ON_SLOW_LINKS, *ON_SLOW_SERVERS}
"""No run of a plan shows them."""


@dataclass(frozen=True, slots=True)
class Record:
    """How a mutant was found by the last hunt.

    ``seed``: the cheapest run that catches it (within its focus). ``by``: what noticed it, the most
    frequent first. ``median``: runs until it is caught. Of ``tried`` runs ``caught`` were caught by
    name and ``crashed`` ended in an exception of the mutant. ``ran_in``: a seed whose run passes
    without the bug and executes the line; −1: none is known.
    """

    name: str
    seed: int
    by: tuple[str, ...]
    median: int
    tried: int
    caught: int
    crashed: int
    ran_in: int = -1


def load() -> dict[str, Record]:
    """All records by name; nothing before the first hunt."""
    if not LEDGER_FILE.exists():
        return {}
    rows = json.loads(LEDGER_FILE.read_text())
    return {row["name"]: Record(**{**row, "by": tuple(row["by"])}) for row in rows}


def save(records: Iterable[Record]) -> None:
    """Write them, in the catalogue's order; those of mutants that no longer exist go."""
    by_name = {record.name: record for record in records}
    rows = [asdict(by_name[mutant.name]) for mutant in MUTANTS if mutant.name in by_name]
    lines = ",\n".join(json.dumps(row) for row in rows)
    LEDGER_FILE.write_text(f"[\n{lines}\n]\n")


def table() -> str:
    """The records as Markdown, one row for each mutant that was noticed; then the others."""
    known = load()
    lines = [
        "| planted bug | class | rule that it breaks | noticed by | runs | median |",
        "|---|---|---|---|---|---|",
    ]
    lines += [_row(mutant, known[mutant.name]) for mutant in MUTANTS if mutant.name in known]
    lines += ["", f"Classes that do not apply here: {_listed(NOT_HERE)}."]
    lines += [
        "",
        f"Noticed on damaged files only (`tests/system/corruption`): {_listed(ON_REAL_FILES)}.",
    ]
    lines += [
        "",
        f"Noticed on bare cores only (`tests/system/mutants/test_raft.py`): {_listed(ONLY_BARE)}.",
    ]
    lines += [
        "",
        f"Noticed on slow links (`tests/system/sim/slow_links.py`): {_listed(ON_SLOW_LINKS)}.",
    ]
    files = "`sim/slow_servers.py`, `sim/regions.py`, `sim/shared_pauses.py`"
    lines += ["", f"With slow servers ({files}): {_listed(ON_SLOW_SERVERS)}."]
    missed = unexplained()
    if missed:
        lines += ["", f"Planted and not noticed by any run yet: {', '.join(missed)}."]
    return "\n".join(lines) + "\n"


def unexplained() -> list[str]:
    """Mutants that nothing has noticed though something should."""
    noticed = load().keys() | ELSEWHERE
    return [mutant.name for mutant in MUTANTS if mutant.name not in noticed]


def _row(mutant: Mutant, record: Record) -> str:
    bugs = ", ".join(str(bug) for bug in mutant.bugs if bug)
    name = f"{mutant.name} †" if mutant.drill else mutant.name
    runs, by = mutant.focus or "any", ", ".join(record.by[:2])
    return f"| {name} | {bugs} | {mutant.rule} | {by} | {runs} | {record.median} |"


def _listed(reasons: Mapping[Any, str]) -> str:
    return "; ".join(f"{name}: {reason}" for name, reason in reasons.items())
