"""``make stress`` runs the cases of every module."""

from __future__ import annotations

from pathlib import Path

from tests.system.stress.__main__ import CASES


def test_every_module_of_cases_is_registered():
    """The imports of these modules look unused. If one is removed, its cases are silently
    skipped.
    """
    registered = {load.__module__.rpartition(".")[2] for load, _ in CASES.values()}

    assert registered == {path.stem for path in Path(__file__).parent.glob("*cases.py")}
