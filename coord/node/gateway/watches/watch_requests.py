"""Serves ZooKeeper's addWatch, removeWatches, checkWatches and setWatches requests."""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.acl import READ
from coord.model.authorization import role_allows
from coord.model.events import Change, ChangeKind, WatchEvent
from coord.model.znode import Stat
from coord.watch import kinds

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from coord.model.steps import Steps
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.node.gateway.reads.short_reads import ShortReads

REARMED_AT_ONCE: Final = 100
_ONE_SHOTS: Final = ("data", "exist", "child")
NO_REVISION: Final = -1
"""The placeholder revision in the events that setWatches sends for missed changes."""


class WatchRequests:
    KINDS: ClassVar[tuple[type, ...]] = (
        rq.AddWatch,
        rq.RemoveWatches,
        rq.CheckWatches,
        rq.SetWatches,
    )

    def __init__(self, context: Context, reads: ShortReads) -> None:
        self._registry = context.registry
        self._tree = context.tree
        self._replies = context.replies
        self._jobs = context.jobs
        self._reads = reads
        self._rearm: dict[str, Callable[[Connection, str, int], int | None]] = {
            "data": self._data,
            "exist": self._exist,
            "child": self._child,
            "persistent": self._persistent,
            "recursive": self._recursive,
        }

    def serve(self, conn: Connection, xid: int, request: Any) -> None:
        if type(request) is rq.SetWatches:
            self._jobs.start(conn, xid, request, self._set(conn, xid, request))
            return
        if type(request) is rq.AddWatch:
            self._registry.add_standing(conn, request.path, recursive=request.mode == 1)
        elif type(request) is rq.RemoveWatches:
            kinds.remove(self._registry, conn, request.path, request.kind)
        else:
            kinds.check(self._registry, conn, request.path, request.kind)
        self._replies.reply(conn, xid)

    def _set(self, conn: Connection, xid: int, request: rq.SetWatches) -> Steps[None]:
        """Restore a reconnected client's watches, in steps.

        A one-shot watch on a readable znode fires at once if the znode's state shows that the watch
        has missed a change. This includes changes applied between two steps.
        """
        for count, (kind, path) in enumerate(_armed_in(request)):
            if count and not count % REARMED_AT_ONCE:
                yield
            event = self._restore(conn, kind, path, request.revision)
            if kind in _ONE_SHOTS and (acl := self._tree.reader.packed_acl(path)):
                # Load the ACL that ``_tell`` checks. The call is needed even without an event:
                # ``_restore`` has just read the znode's record, which is slow if its ACL is long.
                # The loader adds up such costs and yields when they are high.
                yield from self._tree.reader.acl_loader.load(acl)
                if event is not None:  # Check again: the znode may have changed during the load.
                    event = self._restore(conn, kind, path, request.revision)
            if event is not None:
                self._tell(conn, event, path)
        self._replies.reply(conn, xid)

    def _restore(self, conn: Connection, kind: str, path: str, revision: int) -> int | None:
        """Return the kind of event that a watch has missed, or else arm the watch if allowed."""
        # Drop a one-shot watch on a path that the client's roles do not let it read. The watch
        # would reveal whether the znode exists.
        if kind in _ONE_SHOTS and not role_allows(path, READ, conn.identities_here):
            return None
        return self._rearm[kind](conn, path, revision)

    def _tell(self, conn: Connection, kind: int, path: str) -> None:
        if kind != ChangeKind.DELETED and not self._reads.may_read(conn, path):
            return
        change = Change(kind, path, NO_REVISION, None, None, None, None)
        event = WatchEvent(kind, path, NO_REVISION, change)
        self._replies.send(conn, conn.codec.one_shot(event))

    def _data(self, conn: Connection, path: str, revision: int) -> int | None:
        stat = self._tree.reader.stat(path)
        if stat is None:
            return ChangeKind.DELETED
        if Stat.unpack(stat).mzxid > revision:
            return ChangeKind.DATA
        self._registry.add_once(conn, path, "data")
        return None

    def _exist(self, conn: Connection, path: str, revision: int) -> int | None:
        del revision
        if self._tree.reader.stat(path) is not None:
            return ChangeKind.CREATED
        self._registry.add_once(conn, path, "exist")
        return None

    def _child(self, conn: Connection, path: str, revision: int) -> int | None:
        stat = self._tree.reader.stat(path)
        if stat is None:
            return ChangeKind.DELETED
        if Stat.unpack(stat).pzxid > revision:
            return ChangeKind.CHILDREN
        self._registry.add_once(conn, path, "child")
        return None

    def _persistent(self, conn: Connection, path: str, revision: int) -> None:
        del revision
        self._registry.add_standing(conn, path, recursive=False)

    def _recursive(self, conn: Connection, path: str, revision: int) -> None:
        del revision
        self._registry.add_standing(conn, path, recursive=True)


def _armed_in(request: rq.SetWatches) -> Iterator[tuple[str, str]]:
    """Return (kind, path) for each watch in the request, in the order that ZooKeeper uses."""
    lists = zip(request._fields[1:], request[1:], strict=True)
    return chain.from_iterable(((kind, path) for path in paths) for kind, paths in lists)
