"""Checks writes against this server's limits and the cluster's feature level.

The checks run before a write enters the log. A write that fails ``check_size`` is not proposed. If
another check fails, a ``Refuse`` replaces the offending operation or the whole write, and the
result is proposed. Applying a ``Refuse`` fails with the error that it carries.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgpack

from coord.model import requests as rq
from coord.model.acl import ALL
from coord.model.authorization import role_allows
from coord.model.errors import BadArgumentsError, CoordError, LimitError, TooLargeError
from coord.model.features import HOW_TO_RAISE, LEVEL_1, LEVEL_2, LIMITS_LEVEL, LOCK_WAITER_LEVEL
from coord.model.limits import (
    COMMAND_BYTES_MAX,
    MULTI_OPERATION_BYTES,
    VALUE_BYTES_MAX,
    WRITE_BYTES_MAX,
)
from coord.model.null_data import NULL_DATA
from coord.model.znode import CreateMode
from coord.node.gateway.base.limit_hits import REFUSED_EARLIER, check_operation_count
from coord.node.gateway.writes.quota_writes import SINGLE
from coord.protocol.zookeeper.operations import foreign_prefix
from coord.store.apply.quotas import is_stats_path

if TYPE_CHECKING:
    from collections.abc import Sequence

    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context

_EPHEMERAL: Final = frozenset(int(it) for it in CreateMode if it.is_ephemeral) | {rq.LOCK_WAITER}
_PATH_CHECKED: Final = (rq.Set, rq.SetAcl, rq.Check)
"""Besides creates, the operations whose path ZooKeeper validates in full."""
_UPGRADE: Final = f"requires feature level {LIMITS_LEVEL}: {HOW_TO_RAISE}"


class WriteLimits:
    def __init__(self, context: Context) -> None:
        self._store = context.store
        self._tree = context.tree
        self._hits = context.traffic.limits
        self._multi_bytes_max = context.settings.multi_bytes_max
        self._ephemerals_max = context.settings.ephemerals_per_session_max

    def allows_multi(self, count: int) -> bool:
        """Whether a multi of ``count`` operations may skip ``checked``. The caller must also verify
        that the multi has only ASCII paths and creates no ephemeral znode."""
        is_old = self._store.machine.feature_level < LIMITS_LEVEL
        return not is_old and count * MULTI_OPERATION_BYTES <= self._multi_bytes_max

    def depends_on_tree(self, conn: Connection, request: Any) -> bool:
        """Whether ``checked`` might wrongly refuse or alter this write if this server lags. Such a
        write must wait until the server has caught up with the leader."""
        is_old = self._store.machine.feature_level < LIMITS_LEVEL
        kind = type(request)
        if not is_old and kind is not rq.Multi:
            if kind is rq.Create:
                return request.mode in _EPHEMERAL and self._room(conn) < 1
            if request.path.isascii():
                return False
        operations = request.operations if kind is rq.Multi else (request,)
        if is_old and self._needs_level_2(request, operations):
            return True
        paths = "".join([it.path for it in operations if type(it) in _PATH_CHECKED])
        if conn.is_zookeeper and not paths.isascii() and foreign_prefix(paths):
            return True
        created = len([it for it in operations if _creates_ephemeral(it)])
        return created > 0 and self._room(conn) < created

    def _needs_level_2(self, request: Any, operations: tuple[Any, ...]) -> bool:
        if type(request) is rq.Multi and self._multi_bytes_max != LEVEL_2.txn_history_bytes:
            return True
        try:
            _check_quota_scans(operations)
            return any([_at_level_1(it) is not it for it in operations])  # noqa: C419
        except BadArgumentsError:
            return True

    def _room(self, conn: Connection) -> int:
        """Return how many more ephemeral znodes the session may create. Writes in flight are not
        counted, so pipelined creates can exceed the limit."""
        row = self._store.machine.sessions.get(conn.session)
        return self._ephemerals_max - (row.ephemerals if row else 0)

    def checked(self, conn: Connection, request: Any) -> Any:
        """Return the write to propose: ``request``, or a replacement if a check requires one."""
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
        room = self._room(conn)
        for at, operation in enumerate(operations):
            try:
                if is_old:
                    operations[at] = _at_level_1(operation)
                if _creates_ephemeral(operation):
                    room -= 1
                    self._check_room(room)
                    self._check_mode(operation.mode)
                elif type(operation) in _PATH_CHECKED and not operation.path.isascii():
                    self._check_names(conn, operation.path)
            except (BadArgumentsError, LimitError) as error:
                refusal = self._refusal(conn, error, "" if is_multi else SINGLE)
                return rq.Multi(
                    (*operations[:at], refusal, *[_SKIPPED] * len(operations[at + 1 :]))
                )
        return rq.Multi(tuple(operations)) if is_multi else operations[0]

    def with_setting(self, multi: bytes) -> bytes:
        """Append the setting ``limits.multi_bytes_max`` to an encoded multi, so that every server
        applies the multi with the same limit. The setting is left out if it has its default value
        or the feature level is too low for the field."""
        is_default = self._multi_bytes_max == LEVEL_2.txn_history_bytes
        if is_default or self._store.machine.feature_level < LIMITS_LEVEL:
            return multi
        # The multi is a short msgpack array, whose first byte holds the number of elements.
        # Increment that number and append the new element.
        return bytes([multi[0] + 1]) + multi[1:] + bytes(msgpack.packb(self._multi_bytes_max))

    def _refusal(self, conn: Connection, error: CoordError, marker: str) -> rq.Refuse:
        self._hits.refused(conn, error)
        return rq.Refuse(error.code, f"{marker}{REFUSED_EARLIER if error.limit else ''}{error}")

    def _check_names(self, conn: Connection, path: str) -> None:
        """Refuse a ZooKeeper client's path that has a character above U+FFFF, as ZooKeeper does.
        Other protocols can create znodes with such names, so allow the character in the name of a
        znode that exists."""
        prefix = foreign_prefix(path) if conn.is_zookeeper else ""
        # Skip the check if the client's roles grant no access to ``prefix``, because the error
        # would reveal whether that znode exists. A write to a missing znode fails when applied.
        is_visible = bool(prefix) and role_allows(prefix, ALL, conn.identities_here)
        if is_visible and self._tree.reader.stat(prefix) is None:
            raise BadArgumentsError(f"path {path!r} has a character that is not allowed")

    def _check_mode(self, mode: int) -> None:
        """Refuse the create mode LOCK_WAITER if the cluster's feature level is too low for it.

        The check is correct even if this server lags. A client uses the mode only if this server
        offered it in the handshake, which the server does only after applying the required level.
        """
        if mode == rq.LOCK_WAITER and self._store.machine.feature_level < LOCK_WAITER_LEVEL:
            text = f"mode {mode} requires feature level {LOCK_WAITER_LEVEL}: {HOW_TO_RAISE}"
            raise BadArgumentsError(text).at_limit("feature_level")

    def _check_room(self, room: int) -> None:
        if room < 0:
            raise LimitError(
                f"a session can have at most {self._ephemerals_max} ephemeral znodes"
                " (limits.ephemerals_per_session_max)"
            ).at_limit("ephemerals")

    def check_size(self, request: Any, size: int) -> None:
        """Raise TooLargeError if a write that exceeds one log entry cannot be split over several.
        ``size`` is the write's encoded size in bytes."""
        if self._store.machine.feature_level < LIMITS_LEVEL:
            text = f"a write of more than {COMMAND_BYTES_MAX} bytes {_UPGRADE}"
            raise TooLargeError(text).at_limit("feature_level")
        if size > WRITE_BYTES_MAX:
            text = f"write is too large: {size} bytes including ACLs; split it"
        elif len(getattr(request, "data", b"")) > VALUE_BYTES_MAX:
            text = f"data of {len(request.data)} bytes exceeds the limit of {VALUE_BYTES_MAX}"
        else:
            return
        raise TooLargeError(text).at_limit("write_size")


_SKIPPED: Final = rq.Refuse(BadArgumentsError.code, "")
"""A placeholder for each operation after a refused one in a multi. It is never applied."""


def _creates_ephemeral(operation: Any) -> bool:
    return type(operation) is rq.Create and operation.mode in _EPHEMERAL


def _check_quota_scans(operations: Sequence[Any]) -> None:
    """Refuse a multi that creates several quota statistics znodes. Each such create counts the
    znodes of a subtree, and a member that runs release 0.1.0 serves no requests while it counts."""
    if sum(type(each) is rq.Create and is_stats_path(each.path) for each in operations) > 1:
        text = f"a transaction that creates several zookeeper_stats znodes {_UPGRADE}"
        raise BadArgumentsError(text).at_limit("feature_level")


def _at_level_1(operation: Any) -> Any:
    """Return the operation in a form that release 0.1.0 can apply. Raise BadArgumentsError if its
    path or a name is too long."""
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
