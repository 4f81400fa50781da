"""Creates the staged znodes on running servers, with their data, ACLs and sequence counters.

A client cannot set versions, times or zxids.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from coord.migrate.compare import is_system
from coord.migrate.reporting import Reporter, counted, shown
from coord.migrate.scan import GET_CHILDREN2, NO_WATCH, Scope, created_of, read_stat
from coord.migrate.snapshots import packed_data
from coord.migrate.staging import SYSTEM_PATHS, Staging, Znode, is_within
from coord.migrate.wire import Connection, Request
from coord.model import requests as rq
from coord.model.errors import CoordError, NodeExistsError, NoNodeError, RequestError, from_code
from coord.protocol.zookeeper.jute import INT, OPEN_ON_WIRE, packed_buffer

_BATCH: Final = 100
_ANY_VERSION: Final = INT.pack(-1)
_MULTI_BYTES: Final = 256 * 1_024
_MULTI_PAIRS: Final = 400
_MULTI_END: Final = INT.pack(-1) + b"\1" + INT.pack(-1)
_SCRATCH: Final = b"/coord-migration-counter"


def push(connection: Connection, scope: Scope, staging: Staging, reporter: Reporter) -> int:
    """Create the subtree, its quotas and its missing ancestors, and return their number.

    Raises NodeExistsError if the target holds data there. After any other error, the znodes that
    were created are deleted again if that is possible.
    """
    root = staging.get(scope.root)
    assert root is not None, "the caller has checked the source"
    had_root = require_empty(connection, scope.root)
    created: list[bytes] = []
    try:
        znodes = (it for it in staging.by_path() if not is_system(it.path))
        _create(connection, scope, counted(znodes, "znodes created", reporter), created)
        for znode in counted(staging.by_path(), "sequence counters checked", reporter):
            if znode.created and is_within(znode.path, [scope.root]) and not is_system(znode.path):
                _raise_counter(connection, znode, reporter)
        # Last, so that no limit refuses the copy and the usage is counted once.
        _create(connection, scope, (it for it in staging.by_path() if is_system(it.path)), created)
        if had_root:
            _update_root(connection, root)
    except (CoordError, KeyboardInterrupt, OSError):  # OSError: the terminal has closed.
        _undo(connection, created, reporter)
        raise
    return len(created) + had_root


def require_empty(connection: Connection, root: bytes) -> bool:
    """Return whether ``root`` exists. Raises NodeExistsError if it has data or children."""
    connection.sync()
    arguments = packed_buffer(root) + NO_WATCH
    ((code, body),) = connection.call([(GET_CHILDREN2, arguments)])
    if code == NoNodeError.code:
        return False
    _check(code, "read", root)
    names = set(body.strings()) - ({"zookeeper"} if root == b"/" else set())
    if names or read_stat(body).data_length:
        raise NodeExistsError(f"{shown(root)} holds data on the target; nothing was written")
    return True


def _create(
    connection: Connection, scope: Scope, znodes: Iterable[Znode], created: list[bytes]
) -> None:
    remaining: Iterator[Znode] = (it for it in znodes if it.path not in SYSTEM_PATHS)
    while batch := list(islice(remaining, _BATCH)):
        replies = list(connection.call([_creation(it.path, it.data, it.acl) for it in batch]))
        codes = {znode.path: reply.code for znode, reply in zip(batch, replies, strict=True)}
        created += (path for path, code in codes.items() if not code)
        for path, code in codes.items():
            may_exist = any(is_within(root, [path]) for root in scope.roots)
            if code != NodeExistsError.code or not may_exist:
                _check(code, "create", path)


def _creation(path: bytes, data: bytes | None, acl: bytes) -> Request:
    return rq.CREATE, packed_buffer(path) + packed_data(data) + acl + INT.pack(0)


def _update_root(connection: Connection, root: Znode) -> None:
    path = packed_buffer(root.path)
    for request in (
        (rq.SET, path + packed_data(root.data) + _ANY_VERSION),
        (rq.SET_ACL, path + root.acl + _ANY_VERSION),
    ):
        ((code, _),) = connection.call([request])
        _check(code, "update", root.path)


def _raise_counter(connection: Connection, znode: Znode, reporter: Reporter) -> None:
    """Create and delete a child until sequential names continue where the source's do."""
    scratch = znode.path.rstrip(b"/") + _SCRATCH
    steps = (
        _creation(scratch, b"", OPEN_ON_WIRE),
        (rq.DELETE, packed_buffer(scratch) + _ANY_VERSION),
    )
    pair = b"".join(INT.pack(kind) + b"\0" + INT.pack(-1) + arguments for kind, arguments in steps)
    ((code, body),) = connection.call([(rq.EXISTS, packed_buffer(znode.path) + NO_WATCH)])
    _check(code, "read", znode.path)
    step = max(1, min(_MULTI_PAIRS, _MULTI_BYTES // len(pair)))
    for counter in range(created_of(read_stat(body)), znode.created, step):
        pairs = min(step, znode.created - counter)
        ((code, body),) = connection.call([(rq.MULTI, pair * pairs + _MULTI_END)])
        if not code and body.integer() == -1:  # The first result is an error: the multi failed.
            raise RequestError(
                f"cannot advance the sequence counter of {shown(znode.path)} on the target: it"
                " needs the CREATE and DELETE permissions"
            )
        _check(code, "advance the sequence counter of", znode.path)
        reporter.progress(f"of {znode.created:,} sequence numbers in {shown(znode.path)}", counter)


def _undo(connection: Connection, created: list[bytes], reporter: Reporter) -> None:
    left = len(created)
    with suppress(CoordError):
        requests = [(rq.DELETE, packed_buffer(path) + _ANY_VERSION) for path in reversed(created)]
        left -= sum(not reply.code for reply in connection.call(requests))
    if left:
        reporter.note(f"the target holds part of the copy; delete {shown(created[0])} and the rest")


def _check(code: int, verb: str, path: bytes) -> None:
    if code:
        reason = type(from_code(code, "")).__name__.removesuffix("Error")
        raise from_code(code, f"cannot {verb} {shown(path)} on the target: {reason} ({code})")
