"""The documented Raft invariants and planted bugs match the code."""

from __future__ import annotations

import re
from pathlib import Path

from tests.system.mutants.raft_mutants import MUTANTS

ROOT = Path(__file__).parents[3]


def _table(page: str, title: str) -> list[list[str]]:
    """Cells of the rows of the table in a section, without its head."""
    section = (ROOT / page).read_text().split(f"## {title}\n")[1].split("\n## ")[0]
    rows = [line for line in section.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in row.strip("|").split("|")] for row in rows[2:]]


def test_readme_table_matches_the_raft_mutants() -> None:
    listed = {tuple(row) for row in _table("tests/system/mutants/README.md", "Raft alone")}

    assert listed == {
        (mutant.name, str(mutant.bug), mutant.rule, ", ".join(mutant.caught_by))
        for mutant in MUTANTS
    }


def test_documented_invariants_match_those_that_the_code_raises() -> None:
    sources = [*(ROOT / "coord" / "raft").glob("*.py"), *(ROOT / "tests/raft").glob("*.py")]
    sources.append(ROOT / "tests/support/raft_invariants.py")
    raised = set()
    for path in sources:
        text = path.read_text()
        for call in re.finditer(r"(?:InvariantViolation|require)\(", text):
            name = re.search(r'"([a-z]+(?:-[a-z]+)+)"', text[call.end() : call.end() + 400])
            if name is not None:
                raised.add(name[1])

    listed = {
        name
        for row in _table("docs/internals/raft.md", "Invariants")
        for name in row[0].split(", ")
    }

    assert raised == listed
