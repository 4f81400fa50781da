"""Lists the differences between a source and its copy."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from coord.migrate.staging import SYSTEM_PATHS, Staging, Znode, decoded_acl, is_within
from coord.model.paths import QUOTA

_VERSIONS: Final = ("version", "aversion")
_METADATA: Final = ("ctime_ms", "mtime_ms", "czxid", "mzxid")
_QUOTAS: Final = [QUOTA.encode()]


class Difference(NamedTuple):
    path: bytes
    text: str
    in_version: bool = False


def differences(
    source: Staging, copy: Staging, roots: Sequence[bytes], *, with_metadata: bool
) -> Iterator[Difference]:
    """The znodes within ``roots`` that differ. ``with_metadata`` also compares times and zxids."""
    for znode in source.by_path():
        if not is_within(znode.path, roots):
            continue
        other = copy.get(znode.path)
        if other is None:
            yield Difference(znode.path, "missing from coord")
        elif names := _differing(znode, other, with_metadata=with_metadata):
            in_version = not set(names).isdisjoint(_VERSIONS)
            yield Difference(znode.path, f"different {', '.join(names)}", in_version)
    for znode in copy.by_path():
        is_surplus = znode.path not in SYSTEM_PATHS and source.get(znode.path) is None
        if is_surplus and is_within(znode.path, roots):
            yield Difference(znode.path, "only in coord")


def _differing(znode: Znode, other: Znode, *, with_metadata: bool) -> list[str]:
    names = []
    # Ignore a quota's usage: it includes ephemeral znodes, which may not have been copied.
    is_usage = znode.path.endswith(b"/zookeeper_stats") and is_within(znode.path, _QUOTAS)
    if znode.data != other.data and not is_usage:
        names.append("data")
    if set(decoded_acl(znode.acl)) != set(decoded_acl(other.acl)):
        names.append("ACL")
    if with_metadata or not is_system(znode.path):
        if znode.created > other.created:
            names.append("sequence counter")
        names += [name for name in _VERSIONS if getattr(znode, name) != getattr(other, name)]
    if with_metadata:
        names += [name for name in _METADATA if getattr(znode, name) != getattr(other, name)]
    return names


def is_system(path: bytes) -> bool:
    return is_within(path, [b"/zookeeper"])
