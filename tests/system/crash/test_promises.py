"""A full crash test run fails if it opens too few images, even if it finds no problem."""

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
def test_full_run_reports_too_few_distinct_or_served_images(
    distinct: int, served: int, missing: list[str]
) -> None:
    told = shortfalls(found(distinct, served), IMAGES, SERVED)
    assert [word for line in told for word in ("distinct", "served") if word in line] == missing


def test_minimum_image_counts_do_not_apply_to_a_reduced_run() -> None:
    assert shortfalls(found(3, SERVED_MIN), IMAGES - 1, SERVED) == []
    assert shortfalls(found(DISTINCT_MIN, 3), IMAGES, SERVED - 1) == []
