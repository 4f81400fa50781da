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

from jepsen_lite.checkers.exclusive_monitor import Monitor, Work
from jepsen_lite.history import FOREVER
from jepsen_lite.wording import listed, shown

_LISTED_MAX: Final = 20
_PROPOSED_MAX: Final = 12
"""The most names of one group that are proposed individually."""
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


def proposed(monitor: Monitor) -> list[str]:
    """Propose one pattern for each kind of work: each single name, and each group of similar names.

    Any one name satisfies a pattern, so the names of a permanent group are proposed too. That is
    decided for the whole group, because which of its members a fault hits varies from run to run.
    """
    works = {str(name): each for name, each in monitor.names.items()}
    singles: list[str] = []
    groups: list[str] = []
    permanent: list[str] = []
    for pattern, members in _groups(works).items():
        group = [works[it] for it in members]
        if len(members) == 1 or _may_be_distinct_kinds(members, group):
            lasting = (it for it in members if not _was_done_once(works[it]))
            singles += (_pattern_of_name(it, works) for it in lasting)
            continue
        if not _belongs_to_copies(group):
            groups.append(pattern)
        if _is_permanent(group):
            matched = sorted(it for it in members if fnmatchcase(it, pattern))
            permanent += map(_escaped, matched[:_PROPOSED_MAX])
    return list(dict.fromkeys([*sorted(singles), *sorted(permanent), *sorted(groups)])) or ["*"]


def _may_be_distinct_kinds(names: list[str], group: list[list[Work]]) -> bool:
    """Whether a common prefix may be all that the names share, as with "billing-leader" and
    "billing-eu". Under one pattern, either would pass the tests for both."""
    are_words = len(names) <= _PROPOSED_MAX and not any(map(_NUMBERED.match, names))
    has_lasting = any(_has_moved(works) and works[-1].end_ns == FOREVER for works in group)
    are_items = sum(map(_was_done_once, group)) > 1 and not has_lasting
    return are_words and not are_items and not _belongs_to_copies(group)


def _is_permanent(group: list[list[Work]]) -> bool:
    """Whether the names move between copies and none was finished for good, as with shards."""
    return any(map(_has_moved, group)) and not any(works[-1].is_finished for works in group)


def _belongs_to_copies(group: list[list[Work]]) -> bool:
    """Whether each name stays with one copy even after a fault, and none is an item that was done.
    A fault that aimed at such work would wait in vain for a takeover."""
    was_struck = any(it.fault for works in group for it in works)
    return was_struck and not any(_has_moved(works) or _was_done_once(works) for works in group)


def _has_moved(works: list[Work]) -> bool:
    return len({it.begin.process for it in works}) > 1


def _was_done_once(works: list[Work]) -> bool:
    """Whether the work was finished and never begun again, as a migration is."""
    return len(works) == 1 and works[0].is_finished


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
    """A pattern for ``members`` that matches no other name, if there is one. Otherwise, work under
    the other name would satisfy the pattern after that of the members has stopped."""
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
