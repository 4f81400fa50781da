"""A whole run that opens too few images has failed, though it found nothing."""

from __future__ import annotations

import pytest

from tests.system.crash.__main__ import DISTINCT_MIN, IMAGES, SERVED, SERVED_MIN, shortfalls
from tests.system.crash.replay import Findings


def found(distinct: int, served: int) -> Findings:
    """What a run has opened."""
    findings = Findings(log_prints={str(number) for number in range(distinct)})
    findings.kinds["serve"] = served
    return findings


@pytest.mark.parametrize(
    ("distinct", "served", "missing"),
    [
        (DISTINCT_MIN, SERVED_MIN, []),
        (DISTINCT_MIN - 1, SERVED_MIN, ["distinct"]),
        (DISTINCT_MIN, SERVED_MIN - 1, ["served"]),
        (0, 0, ["distinct", "served"]),
    ],
)
def test_a_whole_run_keeps_its_promise(distinct: int, served: int, missing: list[str]) -> None:
    """Each floor by itself."""
    told = shortfalls(found(distinct, served), IMAGES, SERVED)
    assert [word for line in told for word in ("distinct", "served") if word in line] == missing


def test_whoever_asks_for_fewer_gets_fewer() -> None:
    """No floor holds for what was made smaller on purpose."""
    assert shortfalls(found(3, SERVED_MIN), IMAGES - 1, SERVED) == []
    assert shortfalls(found(DISTINCT_MIN, 3), IMAGES, SERVED - 1) == []
