"""Checkers of a simulation's history. Each returns the violations that it finds, as strings.

- ``revision_order``: the order given by revisions matches an independent model and real time, which
  proves linearizability.
- ``exactly_once``: no write is lost or applied twice.
- ``sessions``: sessions expire neither early nor late, and their ephemeral znodes end with them.
- ``registers``: a search finds a linearization without using revisions.
- ``watches``: watchers receive every change once, in order and before any reply that shows it.
- ``fencing``: a lock has one holder at a time, and its tokens increase.
- ``counts``: servers report the right number of znodes.
- ``accounts``: changes of users, roles and tokens happen once, and logins reflect them.

Each violation begins with ``checker/rule: ``. These names must stay stable, because a planted bug
counts as detected only if a named rule fails. An arbitrary exception does not count.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.system.sim.checkers import (
    accounts,
    counts,
    exactly_once,
    fencing,
    registers,
    revision_order,
    sessions,
    watches,
)
from tests.system.sim.history import History

Checker = Callable[[History], list[str]]

CHECKERS: Final[tuple[tuple[str, Checker], ...]] = (
    ("clients", lambda history: history.breaches),
    ("revision_order", revision_order.check),
    ("exactly_once", exactly_once.check),
    ("sessions", sessions.check),
    ("registers", registers.check),
    ("watches", watches.check),
    ("fencing", fencing.check),
    ("counts", counts.check),
    ("accounts", accounts.check),
)


def judge(history: History) -> list[str]:
    """Run all checkers and return their violations.

    A malformed log cannot be replayed. In that case only its defects and the violations that
    clients recorded themselves are returned.
    """
    broken = revision_order.check_log(history.log)
    if broken:
        return [*history.breaches, *broken]
    return [problem for _, check in CHECKERS for problem in check(history)]
