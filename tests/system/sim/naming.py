"""Gives failures stable names, so that the same failure can be recognised in different runs.

Invariants and checker rules put their names in their messages, and a lack of progress has a fixed
name. Any other exception is identified by its type and the location that raised it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

PROGRESS: Final = "progress"
"""The name of the failure in which the cluster, after all faults have ended, fails to serve
clients, to expire sessions or to converge."""
_NAMED: Final = (
    re.compile(r"(?:InvariantViolation|ForgottenEntryError): ([a-z-]+):"),
    re.compile(r"([a-z_]+/[A-Za-z0-9-]+): "),
)
_STUCK: Final = re.compile(r"Stuck: ")
_CRASH: Final = re.compile(r"(\w+)")


def names_in(problems: Iterable[str]) -> tuple[str, ...]:
    """Return the distinct rule names in a run's problems, in order of appearance."""
    found: dict[str, None] = {}
    for problem in problems:
        for pattern in _NAMED:
            match = pattern.match(problem)
            if match is not None:
                found[match[1]] = None
        if _STUCK.match(problem):
            found[PROGRESS] = None
    return tuple(found)


def signature(problems: list[str]) -> str:
    """Identify a run's failure, or return "" if it passed.

    The signature is the first rule name, or else the exception's type and where it was raised.
    """
    if not problems:
        return ""
    names = names_in(problems)
    if names:
        return names[0]
    kind = _CRASH.match(problems[0])
    locations = [problem for problem in problems if problem.startswith("at ")]
    return " ".join((kind[1] if kind else "?", *locations[-1:]))
