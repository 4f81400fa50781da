"""The rule that keeps ZooKeeper clients out of coord's locks, elections and semaphores."""

from __future__ import annotations

import re
from typing import Final

from jepsen_lite.replay.znode import ModelNode, name_of, parent_path

REFUSING_LEVEL: Final = 8
_MARK: Final = re.compile(rb"coord recipe (lock|election|read-write lock|semaphore of [0-9]+)")
_CONTENDER: Final = re.compile(r"holder|[cr]-[0-9]{10}")


def intrudes(nodes: dict[str, ModelNode], path: str) -> bool:
    """Whether an ephemeral znode at ``path`` could be another library's contender in a recipe that
    is in use. Curator's semaphore creates its leases one level further down."""
    name, parent = name_of(path), parent_path(path)
    if _CONTENDER.fullmatch(name):
        return False
    is_lease = name_of(parent) == "leases" and "lease-" in name
    return _is_in_use(nodes, parent) or (is_lease and _is_in_use(nodes, parent_path(parent)))


def _is_in_use(nodes: dict[str, ModelNode], path: str) -> bool:
    if not _MARK.fullmatch(nodes[path].data or b""):
        return False
    contenders = filter(_CONTENDER.fullmatch, nodes[path].names)
    return any(nodes[f"{path.rstrip('/')}/{name}"].owner for name in contenders)
