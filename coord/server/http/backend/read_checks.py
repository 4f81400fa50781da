"""Precomputes read permissions for znodes that have long ACLs or were deleted.

A later step can then check more of them than the reader's caches hold, without blocking.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from coord.model.acl import UNPACED_BYTES_MAX
from coord.model.authorization import HistoryAccess, Who, may_read
from coord.model.znode import Stat

if TYPE_CHECKING:
    from collections.abc import Generator

    from coord.node.access import NodeAccess


class _Version(NamedTuple):
    """Identifies an ACL by its znode's creation or, without ``aversion``, its deletion."""

    reader: object
    revision: int
    aversion: int | None


class ReadChecks:
    """READ decisions under the latest ACL. Each is used only while that ACL stays in place."""

    def __init__(self, node: NodeAccess) -> None:
        self._node = node
        self._made: dict[tuple[str, Who], tuple[_Version, bool]] = {}

    def prepare(self, path: str, who: Who) -> Generator[None, None, None]:
        """Do the slow part of a permission check in steps, so that ``may_read`` is quick."""
        if self._known(path, who) is not None:
            return
        yield from self._node.reader.find_last_acl(path)
        packed = self._node.reader.last_packed_acl(path) or b""
        if len(packed) > UNPACED_BYTES_MAX or self._node.reader.stat(path) is None:
            yield from self._node.reader.acl_loader.load(packed)
            self._made[path, who] = self._version(path), self.may_read(path, who)

    def may_read(self, path: str, who: Who) -> bool:
        """As ``HistoryAccess.may_read``, at the current revision."""
        known = self._known(path, who)
        return HistoryAccess(self._node.reader).may_read(path, who) if known is None else known

    def may_read_now(self, path: str, who: Who) -> bool:
        """As ``authorization.may_read``: only roles protect a missing znode."""
        known = self._known(path, who)
        if known is None or self._made[path, who][0].aversion is None:
            return may_read(self._node.reader, path, who)
        return known

    def _known(self, path: str, who: Who) -> bool | None:
        made = self._made.get((path, who))
        return made[1] if made and made[0] == self._version(path) else None

    def _version(self, path: str) -> _Version:
        reader = self._node.reader
        packed = reader.stat(path)
        if packed is None:
            return _Version(reader, reader.last_revision(path), None)
        stat = Stat.unpack(packed)
        return _Version(reader, stat.czxid, stat.aversion)
