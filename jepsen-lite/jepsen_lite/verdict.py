"""A checker's verdict (valid, invalid or unknown) and the violations that it found.

*Unknown* is worse than *valid*, because a run that proved nothing has not passed.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final

from jepsen_lite.wording import counted

FINDINGS_MAX: Final = 100
"""The number of findings kept for each checker. Further ones are only counted."""


class Verdict(Enum):
    """The conclusion of a checker, or of a whole run."""

    VALID = "valid"
    UNKNOWN = "unknown"
    INVALID = "invalid"

    @property
    def exit_code(self) -> int:
        """The command's exit status. Usage and setup errors have other statuses."""
        return {"valid": 0, "invalid": 1, "unknown": 3}[self.value]


_WORST_LAST: Final = (Verdict.VALID, Verdict.UNKNOWN, Verdict.INVALID)


def merged(verdicts: Iterable[Verdict]) -> Verdict:
    """Return the worst verdict, or UNKNOWN if there is none."""
    return max(verdicts, key=_WORST_LAST.index, default=Verdict.UNKNOWN)


@dataclass(frozen=True, slots=True)
class Finding:
    """One violation. ``rule`` is a name that is stable within its checker.

    ``sentence`` describes the violation. Omit its initial capital and final full stop, because
    reports add text around it. The evidence is ``calls`` (indexes into ``History.calls``) or, if
    that is empty, ``ops`` (indexes into ``History.ops``). List the offending operation first.
    """

    rule: str
    sentence: str
    ops: tuple[int, ...] = ()
    calls: tuple[int, ...] = ()

    def to_json(self) -> dict[str, Any]:
        return {
            "rule": self.rule,
            "sentence": self.sentence,
            "ops": list(self.ops),
            "calls": list(self.calls),
        }


@dataclass(slots=True)
class Judgement:
    """The result of one checker, or of jepsen-lite's other checks on a run or history.

    ``reasons`` says why the check was inconclusive, if it was. ``figures`` holds its statistics.
    """

    checker: str
    findings: list[Finding] = field(default_factory=list)
    found: int = 0
    """How many findings there were; at most FINDINGS_MAX are kept."""
    reasons: list[str] = field(default_factory=list)
    figures: dict[str, int | float] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    """Full sentences about what the check could not judge. They do not affect the verdict."""
    proposed_options: list[str] = field(default_factory=list)
    """Options with which a repeated run can judge what this one could not."""

    def add(self, rule: str, sentence: str, *ops: int, calls: tuple[int, ...] = ()) -> None:
        """Record a violation of ``rule``, with the ids of the operations that show it."""
        self.found += 1
        if len(self.findings) < FINDINGS_MAX:
            self.findings.append(Finding(rule, sentence, tuple(dict.fromkeys(ops)), calls))

    def cannot_say(self, reason: str) -> None:
        if reason not in self.reasons:
            self.reasons.append(reason)

    @property
    def verdict(self) -> Verdict:
        """INVALID if a violation was found, even if another part of the check was inconclusive."""
        if self.found:
            return Verdict.INVALID
        return Verdict.UNKNOWN if self.reasons else Verdict.VALID

    @property
    def summary(self) -> str:
        """The verdict, with the number of violations and the rules of the kept findings."""
        if not self.found:
            return self.verdict.value
        rules = ", ".join(dict.fromkeys(finding.rule for finding in self.findings))
        return f"invalid, {counted(self.found, 'violation')} [{rules}]"

    def to_json(self) -> dict[str, Any]:
        return {
            "checker": self.checker,
            "verdict": self.verdict.value,
            "found": self.found,
            "findings": [finding.to_json() for finding in self.findings],
            "reasons": self.reasons,
            "figures": self.figures,
            "notes": self.notes,
            "proposed_options": self.proposed_options,
        }


def under(key: str | int | None) -> str:
    """Return the prefix that names ``key`` in a sentence, or "" for None."""
    return "" if key is None else f"key {key!r}: "
