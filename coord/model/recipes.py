"""The znode layout of recipes, and detection of other libraries' recipes by znode name.

kazoo, Curator and coord name their lock znodes differently, so two libraries could grant the same
lock at once. coord's locks, elections and groups therefore check for foreign znodes.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from itertools import chain
from typing import Final

from coord.model.errors import ForeignPathError as ForeignPathError  # noqa: PLC0414
from coord.model.instances import checked_drain_name
from coord.model.limits import TTL_MS_MAX
from coord.model.paths import SEQUENCE_WIDTH, check_path, join
from coord.model.znode import Stat

CONTENDER: Final = "c-"
READER: Final = "r-"
HOLDER: Final = "holder"
LEASES: Final = "leases"
"""The child in which Curator's semaphore keeps its leases."""
MARK_PREFIX: Final = b"coord recipe "
MARKS: Final = {kind: MARK_PREFIX + kind.encode() for kind in ("lock", "election", "group")}
"""The data that marks a znode as a lock, an election or a group."""
READ_WRITE_LOCK: Final = "read-write lock"
SEMAPHORE: Final = "semaphore"
LOCK_PATH_TTL_MS: Final = TTL_MS_MAX
"""The TTL of a lock's path, about 35 years.

The TTL puts the path in the TTL index, which the leader scans for unused lock paths to delete. With
a short TTL, or as a container, the path would be deleted even if it held a user's data or ACL.
"""

DRAIN_PREFIX: Final = ".drain-"
"""The name prefix of a drain marker, a persistent child of a service's znode. The rest of the name
identifies the instance to drain (see ``drain_names``)."""

_NUMBER: Final = rf"-?\d{{{SEQUENCE_WIDTH - 1},}}"
_CONTENDER: Final = re.compile(rf"({CONTENDER}|{READER}){_NUMBER}")
_SUSPECT: Final = re.compile(rf"\d{{{SEQUENCE_WIDTH - 1}}}$|^[0-9a-f]{{32}}$")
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
        (rf"{LEASES}/(_c_[0-9a-f-]{{32,36}}-)?lease-{_NUMBER}", "a semaphore of Curator"),
        (r"_c_[0-9a-f-]{32,36}-.*", "a recipe of Curator"),
    )
)
_KAZOO_DIRECTORIES: Final = {"queue": {"entries", "taken"}, "partitioner": {"locks", "party"}}
"""The children that kazoo's recipes leave behind when their clients stop."""
_KAZOO_ITEM: Final = re.compile(rf"entry-\d{{3}}-{_NUMBER}")
_KAZOO_COUNT: Final = re.compile(rb"-?\d+(\.\d+)?")
_MOVE_GUIDE: Final = "see `coord docs move-from-kazoo`"


def sequence_of(name: str) -> int:
    return int(name[-SEQUENCE_WIDTH:])


def is_lock_mark(data: bytes) -> bool:
    kinds = rf"lock|{READ_WRITE_LOCK}|{SEMAPHORE} of \d+".encode()
    return re.fullmatch(b"%b(%b)" % (MARK_PREFIX, kinds), data) is not None


def queue_of(names: Iterable[str]) -> list[str]:
    return sorted(filter(_CONTENDER.fullmatch, names), key=sequence_of)


def blockers_of(contender: str, ahead: list[str], permits: int) -> list[str]:
    """The nearest contenders that ``contender`` must wait for in a read-write lock or semaphore.

    A read-write lock has one permit, and its readers do not block each other.
    """
    if contender.startswith(READER):
        ahead = [name for name in ahead if not name.startswith(READER)]
    return ahead[-permits:] if len(ahead) >= permits else []


def is_reserved(name: str) -> bool:
    """Whether locks use this name for a child of their path."""
    return name == HOLDER or _CONTENDER.fullmatch(name) is not None


def drain_marker_of(service: str, instance_id: str) -> str:
    path = join(service, DRAIN_PREFIX + checked_drain_name(instance_id))
    check_path(path)
    return path


def is_drain_marker(name: str, stat: Stat) -> bool:
    """Whether a child of a group is a drain marker, rather than a similarly named member."""
    return name.startswith(DRAIN_PREFIX) and not stat.ephemeral_owner


def may_be_foreign_contender(name: str) -> bool:
    """Whether the name is not a coord contender's, but ends in a sequence number or is a UUID,
    like a lease of kazoo's semaphore."""
    return not is_reserved(name) and _SUSPECT.search(name) is not None


def kind_of(name: str) -> str | None:
    """Describe the other library's recipe that uses names like this; None if unknown."""
    return next((kind for pattern, kind in _KNOWN if pattern.fullmatch(name)), None)


def refuse_beside_line(path: str, recipe: str, names: Iterable[str]) -> None:
    """Raise ForeignPathError if a child is named like another library's recipe znode."""
    for name in names:
        if not is_reserved(name) and kind_of(name):
            raise _refusal(path, recipe, name)


def refuse_beside_members(path: str, names: Iterable[str]) -> None:
    for name in names:
        if kind_of(name):
            raise _refusal(path, "group", name)


def wrong_content(path: str, recipe: str, data: bytes, names: Collection[str]) -> ForeignPathError:
    """Build the error for a path that is used for something else.

    ``data`` is quoted only if it is a recipe's marker, because other values may be secrets.
    """
    if left := _left_by_kazoo(recipe, data, names):
        return ForeignPathError(
            f"{path} holds {left}, which this {recipe} cannot use. Give the {recipe} a new path, "
            f"or delete {path} once its clients have stopped and you have carried over what it "
            f"holds; {_MOVE_GUIDE}"
        )
    if names:
        telling = chain(filter(kind_of, names), filter(may_be_foreign_contender, names), names)
        return _refusal(path, recipe, next(telling))
    article = "an" if recipe[0] in "aeiou" else "a"
    held = repr(data[:40]) if data.startswith(MARK_PREFIX) else "a value"
    return ForeignPathError(
        f"{path} holds {held}, not {article} {recipe}: use a separate path for the {recipe}"
    )


def _left_by_kazoo(recipe: str, data: bytes, names: Collection[str]) -> str | None:
    """Describe the persistent state of a kazoo recipe; None if this does not look like one."""
    if recipe == "counter" and _KAZOO_COUNT.fullmatch(data):
        return "a number, like a counter of kazoo"
    if names and all(map(_KAZOO_ITEM.fullmatch, names)):
        return "a queue of kazoo"
    for kind, directories in _KAZOO_DIRECTORIES.items():
        if all(name in names for name in directories):
            return f"a {kind} of kazoo"
    return None


def _refusal(path: str, recipe: str, name: str) -> ForeignPathError:
    error = ForeignPathError(
        f"{path} holds {name!r}, {kind_of(name) or 'an unrelated znode'}, which this "
        f"{recipe} cannot exclude. Use separate paths, or use the same recipe in all "
        f"clients of {path}"
    )
    error.child = name
    return error
