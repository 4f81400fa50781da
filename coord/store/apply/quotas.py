"""Enforces subtree quotas, stored in the znodes that ZooKeeper's tools use.

The subtree /p has a quota while /zookeeper/quota/p/zookeeper_limits exists. The sibling znode
zookeeper_stats holds the usage, which is counted when that znode is created. Later writes in the
subtree update the usage, without giving zookeeper_stats a new version, revision or event. Of nested
quotas, only the innermost is checked and updated. Both znodes have this format:

    count=COUNT,bytes=BYTES=;byteHardLimit=BYTES;countHardLimit=COUNT

A missing value or −1 means no limit. A write that exceeds a hard limit is refused; other limits
only produce a warning. Writes in /zookeeper are exempt from quotas. No limit is enforced while
zookeeper_stats is missing.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Generator, Iterator
from typing import Final, Protocol
from zlib import crc32

from coord.model.errors import QuotaExceededError
from coord.model.limits import INLINE_DATA_BYTES_MAX
from coord.model.paths import QUOTA
from coord.store.engine.kv import ReadTxn, WriteTxn
from coord.store.tables.records import Records
from coord.store.tables.schema import (
    CRC_BYTES,
    PathKeys,
    Tables,
    children_range,
    verify,
)
from coord.store.tables.write_behind import BehindWriter
from coord.store.tables.znode_record import Node, is_at, raw_path_of

COUNTED_AT_ONCE: Final = 200
_COUNTED_BYTES: Final = 1_024
"""``count_subtree`` yields after about COUNTED_AT_ONCE units of work. A znode costs one unit, plus
one for every _COUNTED_BYTES of its record."""
_COPY_WEIGHT: Final = 3
"""``Tree.limited``, the set of paths that have a quota, is copied when it changes. Each copied path
adds this much to ``Tree.acl_bytes``, a work counter that tells apply when to yield."""
_SHORT_PATH_BYTES: Final = 256
STATS_SUFFIX: Final = "/zookeeper_stats"
_QUOTA_ROOT: Final = QUOTA.encode()
_SYSTEM: Final = b"/zookeeper"
_LIMITS: Final = b"zookeeper_limits"
_STATS: Final = b"zookeeper_stats"
_UNITS: Final = (("count", "countHardLimit"), ("bytes", "byteHardLimit"))
_NUMBER: Final = re.compile(
    rb"(?:^|[,;])(count|bytes|countHardLimit|byteHardLimit)=(-?[0-9]{1,18})(?==?(?:[,;]|\Z))"
)

_counted: Final = struct.Struct(">I52xii").unpack_from
"""Reads the checksum, data length and child count from a znode record."""

_Child = tuple[bytes, int, int, int]
"""A child znode's (path, data length, child count, record size)."""
Numbers = dict[str, int]
"""The values in a limits or stats znode, by name. A missing value counts as −1."""


class QuotaTree(Protocol):
    """The attributes and methods of ``apply.tree.Tree`` that quota accounting needs."""

    txn: BehindWriter
    tables: Tables
    keys: PathKeys
    nodes: Records
    limited: frozenset[bytes]
    acl_bytes: int
    over_quota: dict[str, str]
    measured: tuple[bytes, int, int] | None

    def amend(self, key: bytes, record: bytes, data: bytes) -> None:
        """Replace a znode's data without a new version, history row or watch event."""


def check_room(tree: QuotaTree, raw: bytes, nodes: int, size: int) -> None:
    """Check the quota for a write that adds ``nodes`` znodes and ``size`` bytes at path ``raw``.

    Raises QuotaExceededError if the write changes the subtree's znode count or byte count, and the
    new count is above its hard limit. As in ZooKeeper, even a set that reduces the size can be
    refused. Deletes are not checked.
    """
    root = quota_of(tree.limited, raw)
    if root is None:
        return
    limits, stats = _read(tree, root, _LIMITS), _read(tree, root, _STATS)
    if limits is None or stats is None:
        return
    for (unit, hard), change in zip(_UNITS, (nodes, size), strict=True):
        is_hard = limits.get(hard, -1) > -1
        limit = limits.get(hard if is_hard else unit, -1)
        after = stats.get(unit, -1) + change
        if not change or limit < 0 or after <= limit:
            continue
        path = root.decode()
        message = f"{path} would hold {unit}={after}, its {'hard' if is_hard else 'soft'} "
        message += f"limit is {limit}"
        tree.over_quota[path] = message
        if is_hard:
            raise QuotaExceededError(message)


def charge(tree: QuotaTree, raw: bytes, nodes: int, size: int) -> None:
    """Add ``nodes`` and ``size``, which may be negative, to the usage of the quota that covers the
    path ``raw``."""
    root = quota_of(tree.limited, raw)
    stats = None if root is None else _read(tree, root, _STATS)
    if root is None or stats is None:
        return
    stats["count"] = stats.get("count", -1) + nodes
    stats["bytes"] = stats.get("bytes", -1) + size
    _write_stats(tree, root, stats)


def after_create(tree: QuotaTree, raw: bytes) -> None:
    """Handle a create below /zookeeper/quota. A limits znode activates the quota, and a stats znode
    receives the subtree's current usage."""
    root, name = _split(raw)
    if root and name == _LIMITS:
        _set_limited(tree, tree.limited | {root})
    elif root and name == _STATS:
        if tree.measured is None or tree.measured[0] != root:
            for _ in _measure(tree, root):
                pass
        assert tree.measured is not None
        _, nodes, size = tree.measured
        tree.measured = None
        _write_stats(tree, root, {"count": nodes, "bytes": size})


def measure_ahead(tree: QuotaTree, path: str) -> Iterator[None]:
    """If ``path`` is the stats znode of a subtree outside /zookeeper, count its usage in steps and
    leave it in ``tree.measured``, so that the create need not count it all at once. The caller
    creates the znode next, and then resets ``measured``."""
    tree.measured = (b"", 0, 0)
    root, _ = _split(path.encode())
    # A subtree in /zookeeper cannot be counted in advance, because it may contain the stats znode
    # that is about to be created.
    if is_stats_path(path) and not (root + b"/").startswith(_SYSTEM + b"/"):
        yield from _measure(tree, root)


def is_stats_path(path: str) -> bool:
    root, name = _split(path.encode())
    return path.startswith(f"{QUOTA}/") and bool(root) and name == _STATS


def after_delete(tree: QuotaTree, raw: bytes) -> None:
    root, name = _split(raw)
    if name == _LIMITS:
        _set_limited(tree, tree.limited - {root})


def _set_limited(tree: QuotaTree, limited: frozenset[bytes]) -> None:
    """Replace the set of paths that have a quota.

    The caller has copied the set, which is slow if it is large. That work is added to
    ``acl_bytes``, although it involves no ACL, because apply already checks that counter after
    every write to decide when to yield. A second counter would slow down all writes.
    """
    tree.limited = limited
    tree.acl_bytes += _COPY_WEIGHT * len(limited)


def limited_paths(txn: ReadTxn, tables: Tables, keys: PathKeys) -> frozenset[bytes]:
    """The roots of all subtrees that have a quota in the stored tree. Raises CorruptionError."""
    found: set[bytes] = set()
    waiting = [_QUOTA_ROOT]
    while waiting:
        parent = waiting.pop()
        for path, _, children, _ in _stored_children(txn, tables, keys, parent):
            if children:
                waiting.append(path)
            root, name = _split(path)
            if root and name == _LIMITS:
                found.add(root)
    return frozenset(found)


def _split(raw: bytes) -> tuple[bytes, bytes]:
    """Split /zookeeper/quota/a/b/NAME into the path that the quota is for, /a/b, and NAME."""
    quota_path, _, name = raw.rpartition(b"/")
    return quota_path[len(_QUOTA_ROOT) :], name


def quota_of(limited: frozenset[bytes], raw: bytes) -> bytes | None:
    """Return the path ``raw`` or its nearest ancestor that has a quota. Returns None if there is no
    such path, or if ``raw`` is in /zookeeper."""
    if raw.startswith(_SYSTEM) and raw[len(_SYSTEM) :][:1] in (b"", b"/"):
        return None
    end = len(raw)
    scan_cost = _SHORT_PATH_BYTES * len(limited)
    if end > scan_cost or (end > _SHORT_PATH_BYTES and end * raw.count(b"/") > scan_cost):
        # For a long path, test each quota instead. Looking up every ancestor, as below, would take
        # time quadratic in the depth.
        around = [it for it in limited if raw.startswith(it) and raw[len(it) : len(it) + 1] in b"/"]
        return max(around, key=len) if around else None
    while end > 0:
        if raw[:end] in limited:
            return raw[:end]
        end = raw.rfind(b"/", 0, end)
    return None


def _find(tree: QuotaTree, root: bytes, name: bytes) -> tuple[bytes, bytes | None]:
    raw = _QUOTA_ROOT + root + b"/" + name
    key = tree.keys.key(raw)
    record = tree.nodes.load(key)
    return key, record if record is not None and is_at(record, raw) else None


def _read(tree: QuotaTree, root: bytes, name: bytes) -> Numbers | None:
    """Parse a subtree's limits or stats znode, skipping malformed values. None if it is missing."""
    _, record = _find(tree, root, name)
    if record is None:
        return None
    node = Node.of(record)
    if node.data_length > INLINE_DATA_BYTES_MAX:
        return {}
    return {key.decode(): int(value) for key, value in _NUMBER.findall(record[node.data_at :])}


def _write_stats(tree: QuotaTree, root: bytes, stats: Numbers) -> None:
    key, record = _find(tree, root, _STATS)
    assert record is not None, "it was read a moment ago"
    text = f"count={stats['count']},bytes={stats['bytes']}"
    others = [f";{hard}={stats[hard]}" for hard in sorted(stats) if hard.endswith("HardLimit")]
    tree.amend(key, record, (text + ("=" if others else "") + "".join(others)).encode())


def _measure(tree: QuotaTree, root: bytes) -> Iterator[None]:
    nodes, size = yield from count_subtree(tree.txn, tree.tables, tree.keys, root)
    tree.measured = (root, nodes, size)


def count_subtree(
    txn: ReadTxn | WriteTxn, tables: Tables, keys: PathKeys, root: bytes
) -> Generator[None, None, tuple[int, int]]:
    """Count (znodes, bytes of data) of a subtree in steps. Raises CorruptionError."""
    key = keys.key(root)
    record = txn.get(key, None, tables.nodes)
    if record is not None:
        verify("nodes", key, record)
    if record is None or not is_at(record, root):
        return 0, 0
    count, size, waiting, work = 1, Node.of(record).data_length, [(root, b"")], 0
    while waiting:
        parent, after = waiting.pop()
        found = _stored_children(txn, tables, keys, parent, after)
        below = len(waiting)
        for path, length, children, record_bytes in found:
            count += 1
            size += length
            work += 1 + record_bytes // _COUNTED_BYTES
            if children:
                waiting.append((path, b""))
            if work >= COUNTED_AT_ONCE:
                # Put this parent back on the stack, below the children just pushed. Counting their
                # subtrees before its remaining children keeps ``waiting`` short.
                waiting.insert(below, (parent, path[len(parent) + 1 :]))
                break
        del found  # The scan's cursor must not stay open across a yield.
        work += 10
        if work >= COUNTED_AT_ONCE:
            work = 0
            yield
    return count, size


def _stored_children(
    txn: ReadTxn | WriteTxn, tables: Tables, keys: PathKeys, parent: bytes, after: bytes = b""
) -> Iterator[_Child]:
    """The children of ``parent`` after the name ``after``, in key order. Raises CorruptionError."""
    stem = parent + b"/"
    for key, record in txn.scan(tables.nodes, *children_range(keys.prefix(parent), after)):
        crc, size, children = _counted(record)
        if crc32(record[CRC_BYTES:], crc32(key)) != crc:
            verify("nodes", key, record)
        path = raw_path_of(record)
        if path.startswith(stem) and path.rfind(b"/") == len(parent):
            yield path, size, children, len(record)
