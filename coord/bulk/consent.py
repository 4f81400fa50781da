"""Describes exposures: znodes to which a change gives, or leaves, an ACL that is too open.

Some exposures open a protected value. They need the user's consent, which is either the argument
``allow_open`` or the answer to a question that names the znodes. Agreeing to a plan in advance, as
``--yes`` does, is no consent. ``needing_consent`` decides this for every command and endpoint.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal

from coord.model.acl import ADMIN, CREATE, DELETE, READ, WRITE, Acl, without_hash
from coord.model.exposure import for_everyone
from coord.model.text import listed as joined
from coord.model.text import shown_path

Kind = Literal[
    "opened",
    "reopened",
    "below_protected",
    "open_parent",
    "public_value",
    "stays_open",
    "as_before",
    "other_readers",
]
KINDS: Final[dict[Kind, tuple[str, str]]] = {
    "opened": ("becomes more open than it is now", "become more open than they are now"),
    "reopened": (
        "is created more open than it was when it was deleted",
        "are created more open than they were when they were deleted",
    ),
    "below_protected": (
        "is created more open than its parent",
        "are created more open than the znode above them",
    ),
    "open_parent": (
        "gets children back, but its ACL differs and stays more open than it was",
        "get children back, but their ACLs differ and stay more open than they were",
    ),
    "public_value": (
        "gets a value that is protected in the source",
        "get values that are protected in the source",
    ),
    "stays_open": (
        "keeps an ACL that is more open than it was",
        "keep more open ACLs than they had",
    ),
    "as_before": (
        "is more open than its parent, as in the original",
        "are more open than their parents, as in the original",
    ),
    "other_readers": (
        "has more readers than in the source",
        "have more readers than in the source",
    ),
}
"""The singular and plural message for each kind of exposure."""
_OPENING: Final = frozenset[Kind]({"opened", "reopened", "below_protected", "public_value"})
PATHS_MAX: Final = 3
_IDENTITIES_MAX: Final = 3
_ID_CHARACTERS_MAX: Final = 100
_VERBS: Final = {
    READ: "read",
    WRITE: "write",
    CREATE: "create children",
    DELETE: "delete children",
    ADMIN: "change the ACL",
}


@dataclass(slots=True)
class Exposure:
    """The znodes that have one kind of exposure."""

    kind: Kind
    protect: dict[str, bool] | None = None
    """The suggested arguments of ``plan_revert`` to avoid the exposure, if any."""
    paths: list[str] = field(default_factory=list)
    granted: list[Acl] = field(default_factory=list)
    """The permissions that make the znodes too open, for a few identities, ``world`` first."""
    has_more_identities: bool = False

    @property
    def count(self) -> int:
        return len(self.paths)

    @property
    def is_warning(self) -> bool:
        return self.kind in _OPENING or self.kind == "open_parent"

    def add(self, path: str, granted: Iterable[Acl]) -> None:
        self.paths.append(path)
        merged: dict[tuple[str, str], int] = {}
        entries = [*self.granted, *map(without_hash, granted)]
        for permissions, scheme, name in (*for_everyone(entries), *entries):
            merged[scheme, name] = merged.get((scheme, name), 0) | permissions
        self.has_more_identities |= len(merged) > _IDENTITIES_MAX
        self.granted = [Acl(merged[who], *who) for who in list(merged)[:_IDENTITIES_MAX]]


def needing_consent(exposures: Iterable[Exposure], *, allow_open: bool) -> list[Exposure]:
    """Return the exposures that must not be written until the user has seen and accepted them."""
    return [it for it in exposures if it.paths and it.kind in _OPENING and not allow_open]


def paths_of(exposures: Iterable[Exposure]) -> list[str]:
    return [path for it in exposures for path in it.paths]


def refusal(
    opening: Sequence[Exposure],
    root: str,
    spell: Callable[[str], str] = str,
    name: Callable[[str], str] = str,
) -> str:
    """Name the znodes that lack consent, and the choices. ``spell`` turns the name of an argument
    into the user's word for it, and ``name`` strips a path's chroot."""
    choices = [f"{spell('allow_open')} accepts this"]
    if all(len(path) > len(root) for it in opening for path in it.paths[:PATHS_MAX]):
        choices.append(f"{spell('exclude')} leaves a znode out")
    if any(it.kind == "public_value" for it in opening):
        choices.append("a stricter ACL on the target keeps the value protected")
    problems = ". Also, ".join(describe(it, name) for it in opening)
    return f"{problems}. Choose: {'; '.join(choices)}"


def describe(exposure: Exposure, name: Callable[[str], str] = str) -> str:
    """Describe an exposure in a sentence without a full stop. ``name`` strips a path's chroot."""
    one, several = KINDS[exposure.kind]
    subject = listed(map(name, exposure.paths), exposure.count)
    rights = [rights_of(entry) for entry in exposure.granted]
    rights += ["others gain permissions too"] * exposure.has_more_identities
    return f"{subject} {one if exposure.count == 1 else several}: {'; '.join(rights)}"


def listed(paths: Iterable[str], count: int) -> str:
    words = [shown_path(path) for path, _ in zip(paths, range(PATHS_MAX), strict=False)]
    return joined(words + [f"{count - len(words):,} more"] * (count > len(words)))


def rights_of(entry: Acl) -> str:
    permissions, scheme, name = entry
    name = name.partition(":")[0] if scheme == "digest" else name
    who = "anyone" if for_everyone([entry]) else f"{scheme}:{name[:_ID_CHARACTERS_MAX]}"
    return f"{who} can {joined([verb for bit, verb in _VERBS.items() if permissions & bit])}"
