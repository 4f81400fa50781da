"""The znode layout of recipes, and detection of other libraries' recipes by znode name.

kazoo, Curator and coord each queue only behind their own contenders, so two of them could grant the
same lock. coord's recipes therefore check every listing for foreign znodes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from coord.model.errors import MisuseError
from coord.model.paths import SEQUENCE_WIDTH

CONTENDER: Final = "c-"
HOLDER: Final = "holder"
MARKS: Final = {kind: f"coord recipe {kind}".encode() for kind in ("lock", "election", "group")}
"""The data that marks a znode as a recipe of each kind."""

_NUMBER: Final = rf"-?\d{{{SEQUENCE_WIDTH - 1},}}"
_OURS: Final = re.compile(rf"{CONTENDER}{_NUMBER}|{HOLDER}")
_KNOWN: Final = tuple(
    (re.compile(pattern), kind)
    for pattern, kind in (
        (rf"[0-9a-f]{{32}}__r?lock__{_NUMBER}", "a lock or election of kazoo"),
        (r"[0-9a-f]{32}__party__", "a party of kazoo"),
        (rf"(_c_[0-9a-f-]{{32,36}}-)?latch-{_NUMBER}", "a leader latch of Curator"),
        (
            rf"(_c_[0-9a-f-]{{32,36}}-)?(lock-|__READ__|__WRIT__){_NUMBER}",
            "a lock of Curator or of a client like it",
        ),
        (r"_c_[0-9a-f-]{32,36}-.*", "a recipe of Curator"),
    )
)
"""Znode name patterns of other libraries' recipes."""


def sequence_of(name: str) -> int:
    """A contender's sequence number."""
    return int(name[-SEQUENCE_WIDTH:])


class ForeignPathError(MisuseError):
    """The recipe's path contains unrelated data or another recipe's znodes."""


def kind_of(name: str) -> str | None:
    """Describe the recipe that uses znode names like this one; None if unknown."""
    return next((kind for pattern, kind in _KNOWN if pattern.fullmatch(name)), None)


def refuse_beside_line(path: str, recipe: str, names: Iterable[str]) -> None:
    """Raise ForeignPathError if a lock's or election's children are not all its own."""
    for name in names:
        if not _OURS.fullmatch(name):
            raise _refusal(path, recipe, name)


def refuse_beside_members(path: str, names: Iterable[str]) -> None:
    """Raise ForeignPathError if the members of a group are contenders of some other recipe."""
    for name in names:
        if kind_of(name):
            raise _refusal(path, "group", name)


def wrong_content(path: str, recipe: str, data: bytes, names: Iterable[str]) -> ForeignPathError:
    """Build the error for a path whose data is not the recipe's marker."""
    for name in names:
        return _refusal(path, recipe, name)
    return ForeignPathError(
        f"{path} holds {data[:40]!r}, not a {recipe}: use a separate path for the {recipe}"
    )


def _refusal(path: str, recipe: str, name: str) -> ForeignPathError:
    return ForeignPathError(
        f"{path} holds {name!r}, {kind_of(name) or 'an unrelated znode'}, which this "
        f"{recipe} cannot exclude. Use separate paths, or use the same recipe in all "
        f"clients of {path}"
    )
