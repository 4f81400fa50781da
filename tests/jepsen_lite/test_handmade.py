"""Hand-written histories: each checker reports the expected violations and accepts valid ones.

The tables are in ``histories/``, with one history on each line. The order checker has a separate
test file, because its histories contain a log.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from jepsen_lite.checkers import CHECKERS, validate
from jepsen_lite.explanation import explain
from jepsen_lite.history import Fault
from jepsen_lite.verdict import Judgement, Verdict
from tests.jepsen_lite.notation import FOLDER, Line, lines_of

NAMES = sorted(path.stem for path in FOLDER.glob("*.txt"))
LINES = [(name, line) for name in NAMES for line in lines_of(name)]
BAD_MIN = 20


def _said(judgement: Judgement) -> set[str]:
    found = {finding.rule for finding in judgement.findings}
    return found or {judgement.verdict.value}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "line"), [pytest.param(name, line, id=line.where) for name, line in LINES]
)
def test_the_checker_reports_exactly_the_expected_rules(name: str, line: Line) -> None:
    validate(line.history, name)
    judgement = CHECKERS[name].check(line.history)

    assert _said(judgement) == line.expected
    assert set(line.sentences) <= {finding.sentence for finding in judgement.findings}
    ids = {op.id for op in line.history.ops}
    assert all(set(finding.ops) <= ids for finding in judgement.findings)
    if explanation := explain(line.history, [judgement.to_json()]):
        assert explanation.sentence.startswith("At ")
        assert [row.kind for row in explanation.rows].count("violation") == 1
    assert bool(explanation) == bool(judgement.found)


@pytest.mark.parametrize("name", NAMES)
def test_every_rule_has_an_expected_message_in_its_table(name):
    """Otherwise the wording of a rule would be untested."""
    rules, worded = set(), set()
    for line in lines_of(name):
        for finding in CHECKERS[name].check(line.history).findings:
            rules.add(finding.rule)
            worded |= {finding.rule} if finding.sentence in line.sentences else set()
    assert worded == rules


@pytest.mark.parametrize(("name", "rule"), [("holders", "too-many"), ("jobs", "two-consumers")])
def test_clock_faults_excuse_stale_ownership_claims_but_not_stale_writes(
    name: str, rule: str
) -> None:
    """A holder whose session expired early cannot detect that, so it may still claim to be the
    holder. Its guarded writes must fail regardless.
    """
    verdicts = set()
    for line in (line for own, line in LINES if own == name and line.expected == {rule}):
        history = replace(line.history, faults=[Fault("clock-jump", ["n1"], 0)])
        verdicts.add((bool(history.named("claim")), CHECKERS[name].check(history).verdict))
    assert verdicts == {(True, Verdict.VALID), (False, Verdict.INVALID)}


def test_every_checker_except_order_has_at_least_twenty_invalid_histories() -> None:
    assert set(NAMES) == CHECKERS.keys() - {"order"}
    for name in NAMES:
        passed = {Verdict.VALID.value, Verdict.UNKNOWN.value}
        bad = [line for own, line in LINES if own == name and not line.expected & passed]
        assert len(bad) >= BAD_MIN, name
