"""Works out the steps that make one side of a mirror match the other. No I/O.

Both sides name their entries like znodes, relative to the mirrored root, which is "/".
"""

from __future__ import annotations

import fnmatch
import posixpath
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, Literal, NamedTuple

from coord.cli.common import system_text
from coord.model.errors import BadArgumentsError
from coord.model.limits import DATA_BYTES_MAX
from coord.model.paths import ROOT, check_path, name_of, parent_of
from coord_client._runtime.files import BACKUP_SUFFIX

FILE_NAME_BYTES_MAX: Final = 255


class Special(Enum):
    """What a scan returns in place of contents. OTHER also covers regular files that it was not
    asked to read."""

    DIRECTORY = "a directory"
    OVERSIZED = "a file"
    LINK = "a symbolic link"
    OTHER = "a special file"
    EXCLUDED = "excluded"


Files = Mapping[str, bytes | Special]


class Step(NamedTuple):
    """One change. ``data`` is None for a directory and for a deletion."""

    action: Literal["create", "update", "delete"]
    name: str
    data: bytes | None = None
    is_public: bool = False
    """Whether this creates a file that everyone may read."""


@dataclass
class Plan:
    """Steps in order. Nothing may be written if there are ``problems``."""

    steps: list[Step] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    unreadable: list[str] = field(default_factory=list)
    """The paths of the znodes that cannot be copied. The steps copy the others."""
    hidden: list[str] = field(default_factory=list)
    """The hidden entries that have no znode, and do not get one."""
    reopening: dict[str, str] = field(default_factory=dict)
    """The entries that are left out because a znode would be more open than when it was deleted,
    each with the path of that znode."""


def below(root: str, name: str) -> str:
    return root if name == ROOT else root.rstrip("/") + name


def is_reserved(path: str) -> bool:
    """Whether a server path is in the subtree that the servers maintain."""
    return f"{path}/".startswith("/zookeeper/")


def is_excluded(name: str, patterns: Iterable[str]) -> bool:
    """Whether a pattern matches the entry or a directory above it. The root is never excluded.

    As in .gitignore, a pattern with a slash before its end starts at the root, any other matches a
    name at any depth, and only ``**`` matches across slashes.
    """
    parts = name.split("/")[1:] if name != ROOT else []
    for pattern in patterns:
        anchored = pattern if "/" in pattern.rstrip("/") else f"**/{pattern}"
        if _starts_with(parts, [each for each in anchored.split("/") if each not in {"", "."}]):
            return bool(parts)
    return False


def check_patterns(
    plan: Plan, patterns: Iterable[str], roots: Sequence[str], names: Sequence[str]
) -> None:
    """Report exclude patterns that were mistakenly written as full paths.

    A pattern is reported if it starts with one of ``roots``, the paths of the two sides, and
    matches none of the entries in ``names``. If ``plan`` would harm an entry that the pattern was
    meant to protect, the report goes in its ``problems``, otherwise in its ``warnings``.
    """
    prefixes = [f"{root}/" for root in roots if root]
    for pattern in patterns:
        path = pattern if pattern.startswith("/./") else posixpath.normpath(pattern)
        prefix = max(filter(path.startswith, prefixes), key=len, default=None)
        if prefix is None or any(is_excluded(name, [pattern]) for name in names):
            continue
        meant = "/" + path.removeprefix(prefix)
        actions = {step.action for step in plan.steps if is_excluded(step.name, [meant])}
        # If the root /app contains /app/app, a pattern /app/x may be right: refuse only deletions.
        is_nested = "/" + prefix.strip("/") in names
        is_harmful = "delete" in actions if is_nested else bool(actions)
        (plan.problems if is_harmful else plan.warnings).append(
            f"--exclude {pattern} matches nothing, because patterns start inside {prefix}: write"
            f" {meant}, or /./{path.lstrip('/')} if you mean {prefix}{path.lstrip('/')}"
        )


def _new_hidden(files: Files, znodes: Mapping[str, bytes]) -> dict[str, str]:
    """Map each file that is or lies below a hidden entry without a znode to the outermost such
    entry. Entries such as .env and .git often hold secrets, and a listing does not show them."""
    found = {}
    for name, entry in files.items():
        if "/." in name and (isinstance(entry, bytes) or entry is Special.OVERSIZED):
            new = (it for it in (name, *_ancestors([name])) if it not in znodes)
            if outermost := min((it for it in new if name_of(it).startswith(".")), default=""):
                found[name] = outermost
    return found


def _starts_with(parts: list[str], pattern: list[str]) -> bool:
    if not pattern or not parts:
        return not pattern
    if pattern[0] == "**":
        return _starts_with(parts, pattern[1:]) or _starts_with(parts[1:], pattern)
    return fnmatch.fnmatchcase(parts[0], pattern[0]) and _starts_with(parts[1:], pattern[1:])


def _ancestors(names: Iterable[str]) -> set[str]:
    found = {ROOT}
    for name in names:
        parent = name
        while (parent := parent_of(parent)) not in found:
            found.add(parent)
    return found


def _deletions(names: Iterable[str]) -> list[Step]:
    return [Step("delete", name) for name in sorted(names, reverse=True)]


def push(
    files: Files,
    znodes: Mapping[str, bytes],
    spared: set[str],
    root: str,
    *,
    delete: bool,
    hidden: bool = False,
) -> Plan:
    """Plan the changes to the subtree at server path ``root``. Znodes in ``spared`` are not
    deleted. Hidden entries get new znodes only with ``hidden``."""
    left_out = {} if hidden else _new_hidden(files, znodes)
    plan = Plan(hidden=sorted({name[1:] for name in left_out.values()}))
    files = {name: entry for name, entry in files.items() if name not in left_out}
    contents = {name: entry for name, entry in files.items() if isinstance(entry, bytes)}
    directories = _ancestors([*contents, *left_out.values()])
    skipped = set()
    for name, entry in sorted(files.items()):
        if entry is Special.OVERSIZED:
            plan.problems.append(f"{name[1:]} exceeds the znode limit of {DATA_BYTES_MAX} bytes")
        elif entry is Special.LINK or entry is Special.OTHER:
            skipped.add(name)
            plan.warnings.append(f"skipping {name[1:]}: it is {entry.value}")
    wanted = directories | contents.keys()
    for name in sorted(wanted):
        try:
            check_path(below(root, name))
        except BadArgumentsError as error:
            plan.problems.append(f"{name[1:]}: {error}")
        if is_reserved(below(root, name)):
            plan.problems.append(f"{below(root, name)} is reserved for the servers")
        elif name not in znodes:
            plan.steps.append(Step("create", name, contents.get(name)))
        elif name in contents and contents[name] != znodes[name]:
            plan.steps.append(Step("update", name, contents[name]))
    if delete:
        kept = spared | skipped | {name for name in znodes if _ancestors([name]) & skipped}
        plan.steps += _deletions(znodes.keys() - wanted - kept - _ancestors(kept))
    return plan


def pull(
    znodes: Mapping[str, bytes],
    files: Files,
    directories: set[str],
    unread: set[str],
    *,
    delete: bool,
    backup: bool,
) -> Plan:
    """Plan the local changes. Znodes in ``directories`` become directories even if childless. Those
    in ``unread`` exist but were not read, so no file at or below their names is deleted."""
    plan = Plan()
    names = znodes.keys() | unread
    backups = {name + BACKUP_SUFFIX for name in names} if backup else set()
    for name in sorted(backups & names):
        plan.problems.append(f"{name[1:]} is a znode, so --backup would overwrite its file")
    if len(znodes) == 1 and znodes[ROOT] and not (directories or unread):
        plan.problems.append("PATH has a value and no children; pull its parent instead")
    spared = {name for name in files if unread & {name, *_ancestors([name])}} if unread else set()
    parents = _ancestors(znodes) | directories
    # A znode whose children are all unread stays what it is here, a directory or a file.
    parents |= {
        name
        for name in _ancestors(unread) | (unread & znodes.keys())
        if files.get(name) is Special.DIRECTORY or not (name in files or znodes.get(name))
    }
    replaced = set()
    for name, data in sorted(znodes.items()):
        entry = files.get(name)
        # An empty znode without children can stand for either a file or a directory.
        is_directory = name in parents or (entry is Special.DIRECTORY and not data)
        if is_directory and data:
            plan.warnings.append(f"skipping the value of {name[1:] or 'PATH'}: it is a directory")
        if len(name_of(name).encode()) > FILE_NAME_BYTES_MAX:
            plan.problems.append(f"{name[1:]}: the name exceeds {FILE_NAME_BYTES_MAX} bytes")
        if problem := system_text.problem_of(name_of(name)):
            plan.problems.append(f"{name[1:]}: {problem}")
        if entry == (Special.DIRECTORY if is_directory else data):
            continue
        if not is_directory and (isinstance(entry, bytes) or entry is Special.OVERSIZED):
            plan.steps.append(Step("update", name, data))
            continue
        plan.steps.append(Step("create", name, None if is_directory else data))
        if entry is not None:
            replaced.add(name)
            if entry != b"" and not delete:
                found = entry.value if isinstance(entry, Special) else "a file"
                needed = "a directory" if is_directory else "a file"
                plan.problems.append(f"{name[1:]} is {found}; --delete replaces it with {needed}")
    excluded = {name for name, entry in files.items() if entry is Special.EXCLUDED}
    kept = excluded | _ancestors(excluded) | backups | spared
    for name in sorted(replaced & _ancestors(excluded)):
        plan.problems.append(f"{name[1:]} must become a file, but it contains excluded entries")
    extra = files.keys() - znodes.keys() - kept if delete else set()
    first = replaced | {name for name in extra if _ancestors([name]) & replaced}
    plan.steps = _deletions(first) + plan.steps + _deletions(extra - first)
    return plan
