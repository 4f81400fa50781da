"""Sorting in steps."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model import sorting
from coord.model.steps import to_end


@given(st.lists(st.integers(0, 20)))
def test_sorted_in_steps_gives_the_same_result_as_sorted(items):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorting, "SORTED_AT_ONCE", 3)
        assert to_end(sorting.sorted_in_steps(items)) == sorted(items)


def test_a_step_makes_a_bounded_number_of_comparisons(monkeypatch):
    """One sort of these items would make about 40,000."""
    monkeypatch.setattr(sorting, "SORTED_AT_ONCE", 100)
    counts = [0]

    class Counted(int):
        def __lt__(self, other):
            counts[-1] += 1
            return int(self) < int(other)

    items = [Counted(it) for it in random.Random(1).sample(range(4_000), 4_000)]
    counts.extend(0 for _ in sorting.sorted_in_steps(items))

    assert 0 < max(counts) < 1_000
