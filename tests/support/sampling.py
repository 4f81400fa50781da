"""Splits a sweep into the sample that CI runs and the rest, which ``make test-all`` adds."""

from __future__ import annotations

import pytest


def sampled(cases, sample):
    """Return ``cases`` for ``parametrize``, with those not in ``sample`` marked ``exhaustive``.

    A case that is a tuple gives a value to each of several arguments.
    """
    cases, sample = list(cases), list(sample)
    assert sample, "CI would run none of these cases"
    unknown = [case for case in sample if case not in cases]
    assert not unknown, f"the sample names cases that do not exist: {unknown}"
    return [case if case in sample else _exhaustive(case) for case in cases]


def _exhaustive(case):
    values = case if type(case) is tuple else (case,)
    return pytest.param(*values, marks=pytest.mark.exhaustive)
