"""Saves and loads plan files, both regressions and new failures."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.system.sim.plan import Plan, from_dict, to_dict, to_json
from tests.system.sim.run import Result

ROOT: Final = Path(__file__).resolve().parents[3]
REGRESSIONS: Final = Path(__file__).parent / "regressions"
FAILED: Final = ROOT / ".sim"
"""The directory for newly failed plans. It is not under version control."""


def load(path: Path) -> list[Plan]:
    """Load a file that has one plan, or a list under the key ``plans``. Raises ValueError."""
    data = json.loads(path.read_text(encoding="utf-8"))
    if not isinstance(data, dict):
        raise ValueError(f"{path}: neither a plan nor a file of plans")
    return [from_dict(plan) for plan in data.get("plans", [data])]


def corpus() -> Iterator[tuple[str, Plan]]:
    """Yield every regression plan with the name of its file."""
    for path in sorted(REGRESSIONS.glob("*.json")):
        for plan in load(path):
            yield path.stem, plan


def keep(plan: Plan, found: str) -> Path:
    """Save a failed plan in FAILED, in the format of a regression file.

    To make it a regression, move the file to REGRESSIONS and describe the bug in ``found``.
    """
    FAILED.mkdir(exist_ok=True)
    digest = hashlib.blake2b(to_json(plan).encode(), digest_size=6).hexdigest()
    path = FAILED / f"{digest}.json"
    text = json.dumps({"found": found, "plans": [to_dict(plan)]}, indent=1)
    path.write_text(f"{text}\n", encoding="utf-8")
    return path


def report(result: Result) -> str:
    """Describe a failed run and how to replay it. Save the plan if its seed cannot recreate it."""
    if result.is_drawn:
        return result.report()
    path = keep(result.plan, result.problems[0])
    with suppress(ValueError):  # Outside the working directory, keep the absolute path.
        path = path.relative_to(Path.cwd())
    return result.report(f"python -m tests.system.sim --plan {path} --trace")
