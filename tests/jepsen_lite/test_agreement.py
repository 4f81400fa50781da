"""Compares the checkers with a brute-force search on a few hundred random histories.

``python -m tests.jepsen_lite.agreement`` compares 50,000 histories of each model.
"""

from __future__ import annotations

import pytest

from tests.jepsen_lite import agreement
from tests.jepsen_lite.drawing import SUBJECTS

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", SUBJECTS)
def test_checker_agrees_with_brute_force(name: str) -> None:
    """No legal history is rejected. Exact checkers find every illegal history, and the others find
    at least 30%.
    """
    tally = agreement.Tally()
    for seed in range(200):
        agreement.compare(name, seed, tally)

    assert tally.legal > 50
    assert tally.illegal > 8
    assert tally.missed <= (0 if SUBJECTS[name].is_exact else 0.7 * tally.illegal)


@pytest.mark.parametrize("name", SUBJECTS)
def test_longer_histories_of_a_correct_service_have_no_violation(name: str) -> None:
    for seed in range(60):
        agreement.spare_honest(name, seed)
