"""Checks writes against this server's limits and the cluster's feature level.

The checks precede the log, and the one setting that only apply can check travels in the entry, so
servers with different settings still agree on every result. A refused operation is replaced by a
``Refuse``, as in ``quota_writes``.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Any, Final

import msgpack

from coord.model import requests as rq
from coord.model.acl import ALL
from coord.model.authorization import role_allows
from coord.model.errors import BadArgumentsError, CoordError, LimitError, TooLargeError
from coord.model.features import LEVEL_1, LEVEL_2, LIMITS_LEVEL
from coord.model.limits import (
    COMMAND_BYTES_MAX,
    MULTI_OPERATION_BYTES,
    TXN_HISTORY_BYTES_MAX,
    VALUE_BYTES_MAX,
    WRITE_BYTES_MAX,
)
from coord.model.null_data import NULL_DATA
from coord.model.znode import CreateMode
from coord.node.gateway.limit_hits import REFUSED_EARLIER
from coord.node.gateway.quota_writes import SINGLE
from coord.protocol.zookeeper.operations import foreign_prefix
from coord.store.apply.quotas import has_counted

if TYPE_CHECKING:
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.limit_hits import LimitHits
    from coord.store.store import MemberStore

_EPHEMERAL: Final = frozenset(int(mode) for mode in CreateMode if mode.is_ephemeral)
_PATH_CHECKED: Final = (rq.Set, rq.SetAcl, rq.Check)
"""Besides creates, the operations whose path ZooKeeper validates."""
_UPGRADE: Final = f"requires feature level {LIMITS_LEVEL}: upgrade and start every member"


class WriteLimits:
    """The checks of one gateway."""

    def __init__(
        self,
        store: MemberStore,
        hits: LimitHits,
        ephemerals_max: int,
        multi_bytes_max: int = TXN_HISTORY_BYTES_MAX,
    ) -> None:
        self._multi_bytes_max = multi_bytes_max
        self._store = store
        self._hits = hits
        self._ephemerals_max = ephemerals_max

    def checked(self, conn: Connection, request: Any) -> Any:
        """The write to propose in place of ``request``."""
        is_old = self._store.machine.feature_level < LIMITS_LEVEL
        kind = type(request)
        is_multi = kind is rq.Multi
        is_ephemeral = kind is rq.Create and request.mode in _EPHEMERAL
        if not (is_old or is_multi or is_ephemeral) and request.path.isascii():
            return request
        operations = list(request.operations) if is_multi else [request]
        try:
            check_operation_count(len(operations), self._multi_bytes_max)
            if is_old and is_multi:
                _check_quota_scans(operations)
        except (BadArgumentsError, TooLargeError) as error:
            return rq.Multi((self._refusal(conn, error, SINGLE),))
        # Writes in flight are not counted, so a session can pass the limit by one window of them.
        row = self._store.machine.sessions.get(conn.session)
        room = self._ephemerals_max - (row.ephemerals if row else 0)
        for at, operation in enumerate(operations):
            try:
                if is_old:
                    operations[at] = _at_level_1(operation)
                if creates_ephemeral(operation):
                    room -= 1
                    self._check_room(room)
                elif type(operation) in _PATH_CHECKED and not operation.path.isascii():
                    self._check_names(conn, operation.path)
            except (BadArgumentsError, LimitError) as error:
                refusal = self._refusal(conn, error, "" if is_multi else SINGLE)
                return rq.Multi(
                    (*operations[:at], refusal, *[_SKIPPED] * len(operations[at + 1 :]))
                )
        return rq.Multi(tuple(operations)) if is_multi else operations[0]

    def with_setting(self, multi: bytes) -> bytes:
        """An encoded multi, with ``limits.multi_bytes_max`` as its last field unless it is the
        default or a member could not read it."""
        is_default = self._multi_bytes_max == LEVEL_2.txn_history_bytes
        if is_default or self._store.machine.feature_level < LIMITS_LEVEL:
            return multi
        # The first byte of a short msgpack array holds its length.
        return bytes([multi[0] + 1]) + multi[1:] + bytes(msgpack.packb(self._multi_bytes_max))

    def _refusal(self, conn: Connection, error: CoordError, marker: str) -> rq.Refuse:
        self._hits.refused(conn, error)
        return rq.Refuse(error.code, f"{marker}{REFUSED_EARLIER if error.limit else ''}{error}")

    def _check_names(self, conn: Connection, path: str) -> None:
        """ZooKeeper refuses a character above U+FFFF. Names that other protocols created pass."""
        prefix = foreign_prefix(path) if conn.is_zookeeper else ""
        # Apply refuses a caller without a role, and does not reveal whether the znode exists.
        if prefix and role_allows(prefix, ALL, conn.identities_here):
            with closing(self._store.reader()) as reader:
                if reader.stat(prefix) is None:
                    raise BadArgumentsError(f"path {path!r} has a character that is not allowed")

    def _check_room(self, room: int) -> None:
        if room < 0:
            raise LimitError(
                f"a session can have at most {self._ephemerals_max} ephemeral znodes"
                " (limits.ephemerals_per_session_max)"
            ).at_limit("ephemerals")

    def size_refusal(self, request: Any, size: int) -> CoordError | None:
        """Why a write of ``size`` encoded bytes, more than one log entry holds, is refused."""
        if self._store.machine.feature_level < LIMITS_LEVEL:
            text = f"a write of more than {COMMAND_BYTES_MAX} bytes {_UPGRADE}"
            return TooLargeError(text).at_limit("feature_level")
        if size > WRITE_BYTES_MAX:
            text = f"write is too large: {size} bytes including ACLs; split it"
        elif len(getattr(request, "data", b"")) > VALUE_BYTES_MAX:
            text = f"data of {len(request.data)} bytes exceeds the limit of {VALUE_BYTES_MAX}"
        else:
            return None
        return TooLargeError(text).at_limit("write_size")


_SKIPPED: Final = rq.Refuse(BadArgumentsError.code, "")
"""Takes the place of the operations after a refused one, which are never tried."""


def creates_ephemeral(operation: Any) -> bool:
    """Whether an operation counts towards its session's limit on ephemeral znodes."""
    return type(operation) is rq.Create and operation.mode in _EPHEMERAL


def check_operation_count(count: int, multi_bytes_max: int) -> None:
    """Raise TooLargeError if a multi or multiRead has too many operations."""
    most = multi_bytes_max // MULTI_OPERATION_BYTES
    if count > most:
        text = f"a multi can have at most {most} operations (limits.multi_bytes_max)"
        raise TooLargeError(text).at_limit("multi_bytes")


def _check_quota_scans(operations: list[Any]) -> None:
    """Release 0.1.0 serves nobody while it counts a subtree."""
    if sum(type(each) is rq.Create and has_counted(each.path) for each in operations) > 1:
        text = f"a transaction that creates several zookeeper_stats znodes {_UPGRADE}"
        raise BadArgumentsError(text).at_limit("feature_level")


def _at_level_1(operation: Any) -> Any:
    """The operation as release 0.1.0 can apply it. Raises BadArgumentsError."""
    kind = type(operation)
    if kind is rq.Refuse:
        return operation
    if len(operation.path) * 4 > LEVEL_1.name_bytes:
        path = operation.path.removesuffix(rq.INVALID_NAME).encode()
        if len(path) > LEVEL_1.path_bytes or max(map(len, path.split(b"/"))) > LEVEL_1.name_bytes:
            raise BadArgumentsError(
                f"a name of more than {LEVEL_1.name_bytes} bytes or a path of more than"
                f" {LEVEL_1.path_bytes} {_UPGRADE}"
            ).at_limit("feature_level")
    if kind is rq.Create and operation.mode == rq.SEQUENTIAL_CONTAINER:
        operation = operation._replace(mode=int(CreateMode.PERSISTENT_SEQUENTIAL))
    return operation._replace(data=b"") if operation[1] is NULL_DATA else operation
