"""Lists the names that a program has reported, and proposes values of ``--app-work`` for them.

The proposal is a guess, so each of its values is a pattern or matches one. A wrong guess then makes
the repeated run unknown, and never invalid.
"""

from __future__ import annotations

import glob
import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import Final

from jepsen_lite.checkers.exclusive_monitor import HITS, Monitor, Work
from jepsen_lite.history import FOREVER, Op
from jepsen_lite.wording import listed, shown

_LISTED_MAX: Final = 20
_PROPOSED_MAX: Final = 12
"""The most names of one group that are proposed beside its pattern."""
_NUMBERED: Final = re.compile(
    r"(?=[0-9a-f]{6})(?=[a-f]*\d)|[^\W\d_]*(?=\d)|\D*[\W_](?=[^\W\d_]*\d)", re.IGNORECASE
)
"""The prefix of a name with a number or an id: "" in 3fa85f, "job" in job7, "job-" in job-a7."""
_UNNUMBERED: Final = re.compile(r".*[\W_]|.*", re.DOTALL)


def described(names: Iterable[object]) -> str:
    """List one or more names, with a pattern and a count for each group of similar ones."""
    groups = sorted(_groups(map(str, names)).items(), key=lambda group: len(group[1]))
    phrases = [
        shown(members[0]) if len(members) == 1 else f"{shown(pattern)} ({len(members):,} names)"
        for pattern, members in groups
    ]
    more = [f"{len(phrases) - _LISTED_MAX:,} more"] if len(phrases) > _LISTED_MAX else []
    return listed([*phrases[:_LISTED_MAX], *more])


def proposed(ops: list[Op], monitor: Monitor) -> list[str]:
    """Propose the names that lasted for the whole run, with the likeliest leader first, and then a
    pattern for each group of similar names."""
    works = {str(name): each for name, each in monitor.names.items()}
    hits_ns = [op.complete_ns for op in ops if op.f in HITS - {"remove"}] or [ops[-1].complete_ns]
    ranked: list[tuple[int, int, str]] = []
    patterns = []
    for pattern, members in _groups(works).items():
        early = [it for it in members if works[it][0].begin.complete_ns < hits_ns[0]]
        if len(members) == 1:
            # Work that a fault ended for good may be that of a leader that was never replaced.
            *earlier, last = works[members[0]]
            has_lasted = last.end_ns > hits_ns[-1] or last.hit_ns != FOREVER
            if has_lasted and (early or earlier):
                ranked.append((1, len(earlier), _pattern_of_name(members[0], works)))
            continue
        patterns.append(pattern)
        lasting = [it for it in early if _is_permanent(works[it]) and fnmatchcase(it, pattern)]
        is_rotating = len(early) < len(members) and 2 * len(lasting) <= len(early)
        if not is_rotating:
            ranked += [
                (len(members), len(works[it]), _escaped(it)) for it in lasting[:_PROPOSED_MAX]
            ]
    # The name that was begun least often comes first: a leadership does not move when a copy joins.
    return list(dict.fromkeys([*(it for *_, it in sorted(ranked)), *patterns])) or ["*"]


def _is_permanent(works: list[Work]) -> bool:
    """Whether the work was still in progress at the end, and does not belong to a single copy."""
    return works[-1].end_ns == FOREVER and len({it.begin.process for it in works}) > 1


def _groups(names: Iterable[str]) -> dict[str, list[str]]:
    """Group names by their prefix. The keys are patterns, or names for groups of one."""
    every = list(names)
    by_prefix: dict[tuple[str, bool], list[str]] = {}
    for name in every:
        numbered = _NUMBERED.match(name)
        match = numbered or _UNNUMBERED.match(name)
        assert match is not None
        by_prefix.setdefault((match[0], bool(numbered)), []).append(name)
    groups: dict[str, list[str]] = {}
    for (prefix, _), members in by_prefix.items():
        key = _pattern(prefix, members, every) if len(members) > 1 else members[0]
        groups.setdefault(key, []).extend(members)
    return groups


def _pattern(prefix: str, members: list[str], every: list[str]) -> str:
    """A pattern for ``members``. It avoids other names, whose work would hide that these stop."""
    patterns = [_escaped(prefix) + rest for rest in ("*", "[0-9]*", "*[0-9]*")]
    own = set(members)
    for pattern in patterns:
        matched = {name for name in every if fnmatchcase(name, pattern)}
        if matched and matched <= own:
            return pattern
    return patterns[0]


def _pattern_of_name(name: str, every: Iterable[str]) -> str:
    """A pattern that matches ``name`` and avoids the longer names that start with it."""
    if name[-1:].isalnum() and any(it != name and it.startswith(name) for it in every):
        return f"{_escaped(name[:-1])}[{name[-1]}]"
    return f"{_escaped(name)}*"


def _escaped(text: str) -> str:
    """A pattern for ``text`` that can be copied from a terminal."""
    return "".join(char if char.isprintable() else "?" for char in glob.escape(text))
