"""Creates the staged znodes on running servers, with data, ACLs, versions and sequence counters.

A client cannot set times or zxids.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple

from coord.migrate import versions
from coord.migrate.compare import is_system
from coord.migrate.reporting import Reporter, counted, shown
from coord.migrate.scan import GET_CHILDREN2, NO_WATCH, Scope, created_of, read_stat
from coord.migrate.snapshots import packed_data
from coord.migrate.staging import SYSTEM_PATHS, Staging, Znode, decoded_acl, is_within
from coord.migrate.wire import Connection, Ensemble, Request, connected
from coord.migrate.writes import MULTI_BYTES, MULTI_OPERATIONS, check, code_of, multi
from coord.model import requests as rq
from coord.model.errors import CoordError, NodeExistsError, NoNodeError, RequestError
from coord.model.znode import Stat
from coord.protocol.zookeeper.jute import INT, OPEN_ON_WIRE, Body, packed_acl, packed_buffer

_BATCH: Final = 100
_ANY_VERSION: Final = INT.pack(-1)
_SCRATCH: Final = b"/coord-migration-counter"


class Pushed(NamedTuple):
    znodes: int
    not_kept: list[versions.NotKept]
    zxid: int
    """The target's newest zxid."""


def push(
    target: Ensemble, scope: Scope, staging: Staging, writes_max: int, reporter: Reporter
) -> Pushed:
    """Create the subtree, its quotas and its missing ancestors.

    Up to ``writes_max`` writes reproduce each version in the subtree. The result lists the versions
    that still differ. Raises NodeExistsError if the target's ``scope.root`` is not empty. On
    failure, tries to delete the partial copy, to allow a retry.
    """
    root = staging.get(scope.root)
    assert root is not None, "the caller has checked the source"
    created: list[bytes] = []
    restoring: list[Request] = []

    def everything() -> Iterator[Znode]:
        return connection.keeping_alive(staging.by_path())

    def subtree() -> Iterator[Znode]:
        inside = (it for it in everything() if is_within(it.path, [scope.root]))
        return (it for it in inside if not is_system(it.path))

    try:
        with connected(target) as connection:
            had_root = require_empty(connection, scope.root)
            znodes = (it for it in everything() if not is_system(it.path))
            znodes = (it for it in znodes if not had_root or it.path != root.path)
            _create(connection, scope, counted(znodes, "znodes created", reporter), created)
            for znode in counted(subtree(), "sequence counters checked", reporter):
                if znode.created:
                    _raise_counter(connection, znode, reporter)
            not_kept = []
            for counter in (versions.DATA, versions.ACL):
                new = ((it, 0) for it in subtree() if not had_root or it.path != root.path)
                not_kept += versions.raise_versions(connection, counter, new, writes_max, reporter)
            if had_root:  # Update the root late, because ``_undo`` cannot restore its version.
                _set_root_data(connection, root, restoring)
                not_kept += _raise_root(connection, versions.DATA, root, writes_max, reporter)
            # Create quotas after the data, so that no limit refuses the copy and the usage is
            # counted once.
            quotas = (it for it in everything() if is_system(it.path))
            _create(connection, scope, quotas, created)
            if had_root:  # Last, because the new ACL may forbid all of the above.
                _set_root_acl(connection, root, restoring)
                not_kept += _raise_root(connection, versions.ACL, root, writes_max, reporter)
            return Pushed(len(created) + had_root, not_kept, connection.zxid)
    except (CoordError, KeyboardInterrupt, OSError, sqlite3.Error):
        # OSError can come from reporting to a closed terminal, and sqlite3.Error from ``staging``.
        _undo(target, scope, created, restoring, reporter)
        raise


def require_empty(connection: Connection, root: bytes) -> bool:
    """Return whether ``root`` exists. Raises NodeExistsError if it has data, or a child other than
    /zookeeper."""
    connection.sync()
    arguments = packed_buffer(root) + NO_WATCH
    ((code, body),) = connection.call([(GET_CHILDREN2, arguments)])
    if code == NoNodeError.code:
        return False
    check(code, "read", root)
    names = set(body.strings()) - ({"zookeeper"} if root == b"/" else set())
    if names or read_stat(body).data_length:
        raise NodeExistsError(f"the target holds data at {shown(root)}; nothing was written")
    return True


def _create(
    connection: Connection, scope: Scope, znodes: Iterable[Znode], created: list[bytes]
) -> None:
    def may_exist(path: bytes) -> bool:
        return path != scope.root and any(is_within(root, [path]) for root in scope.roots)

    remaining: Iterator[Znode] = (it for it in znodes if it.path not in SYSTEM_PATHS)
    while batch := list(islice(remaining, _BATCH)):
        # Record the paths for ``_undo`` before sending, in case the replies never arrive.
        known = len(created)
        created += (it.path for it in batch if not may_exist(it.path) and not is_system(it.path))
        replies = list(connection.call([_creation(it.path, it.data, it.acl) for it in batch]))
        codes = {znode.path: reply.code for znode, reply in zip(batch, replies, strict=True)}
        created[known:] = [path for path, code in codes.items() if not code]
        for path, code in codes.items():
            if code != NodeExistsError.code or not may_exist(path):
                check(code, "create", path)


def _creation(path: bytes, data: bytes | None, acl: bytes) -> Request:
    return rq.CREATE, packed_buffer(path) + packed_data(data) + acl + INT.pack(0)


def _call(connection: Connection, verb: str, kind: int, path: bytes, rest: bytes) -> Body:
    ((code, body),) = connection.call([(kind, packed_buffer(path) + rest)])
    check(code, verb, path)
    return body


def _stat(connection: Connection, path: bytes) -> Stat:
    return read_stat(_call(connection, "read", rq.EXISTS, path, NO_WATCH))


def _set_root_data(connection: Connection, root: Znode, restoring: list[Request]) -> None:
    """Set the root's data only if it differs, because each write raises its version."""
    data = _call(connection, "read", rq.GET, root.path, NO_WATCH).buffer()
    if data != root.data:
        restoring.append((rq.SET, packed_buffer(root.path) + packed_data(data) + _ANY_VERSION))
        _call(connection, "update", rq.SET, root.path, packed_data(root.data) + _ANY_VERSION)


def _set_root_acl(connection: Connection, root: Znode, restoring: list[Request]) -> None:
    acl = _call(connection, "read", rq.GET_ACL, root.path, b"").acl()
    if set(acl) != set(decoded_acl(root.acl)):
        restoring.append((rq.SET_ACL, packed_buffer(root.path) + packed_acl(acl) + _ANY_VERSION))
        _call(connection, "update", rq.SET_ACL, root.path, root.acl + _ANY_VERSION)


def _raise_root(
    connection: Connection,
    counter: versions.Counter,
    root: Znode,
    writes_max: int,
    reporter: Reporter,
) -> list[versions.NotKept]:
    found = getattr(_stat(connection, root.path), counter.field)
    return versions.raise_versions(connection, counter, [(root, found)], writes_max, reporter)


def _raise_counter(connection: Connection, znode: Znode, reporter: Reporter) -> None:
    """Create and delete a child until sequential names continue where the source's do."""
    scratch = znode.path.rstrip(b"/") + _SCRATCH
    pair = [
        _creation(scratch, b"", OPEN_ON_WIRE),
        (rq.DELETE, packed_buffer(scratch) + _ANY_VERSION),
    ]
    step = max(1, min(MULTI_OPERATIONS // 2, MULTI_BYTES // len(multi(pair)[1])))
    for counter in range(created_of(_stat(connection, znode.path)), znode.created, step):
        request = multi(pair * min(step, znode.created - counter))
        (reply,) = connection.call([request])
        if not reply.code and code_of(request, reply):
            raise RequestError(
                f"cannot advance the sequence counter of {shown(znode.path)} on the target: it"
                " needs the CREATE and DELETE permissions"
            )
        check(reply.code, "advance the sequence counter of", znode.path)
        reporter.progress(f"of {znode.created:,} sequence numbers in {shown(znode.path)}", counter)


def _undo(
    target: Ensemble,
    scope: Scope,
    created: list[bytes],
    restoring: list[Request],
    reporter: Reporter,
) -> None:
    """Delete the copy. An existing root is restored first, as its new ACL may forbid deletes.

    A new connection is opened, because the old one may be lost or have unread replies.
    """
    if not created and not restoring:
        return
    requests = [(rq.DELETE, packed_buffer(path) + _ANY_VERSION) for path in reversed(created)]
    is_gone = False
    with suppress(CoordError), connected(target) as connection:
        failed = [reply.code for reply in connection.call(restoring[::-1]) if reply.code]
        replies = connection.call(requests)
        for count, (path, reply) in enumerate(zip(reversed(created), replies, strict=True), 1):
            # Ignore a failure to delete one of the subtree's ancestors. It may have other children,
            # and does not hinder a retry.
            if reply.code not in (0, NoNodeError.code) and is_within(path, scope.roots):
                failed.append(reply.code)
            if not count % 1_000:
                with suppress(OSError):  # A closed terminal must not stop the deletes.
                    reporter.progress("znodes deleted again", count)
        is_gone = not failed
    if not is_gone:
        reporter.note(
            f"the target holds part of the copy of {shown(scope.root)}; delete that part before you"
            " repeat the command"
        )
