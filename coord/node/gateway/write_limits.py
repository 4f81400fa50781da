"""Checks writes against this server's limits and the cluster's feature level.

The checks precede the log, so servers with different settings still agree on every result. A
refused operation is replaced by a ``Refuse``, as in ``quota_writes``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from coord.model import requests as rq
from coord.model.errors import BadArgumentsError, CoordError, LimitError, TooLargeError
from coord.model.features import LEVEL_1, LIMITS_LEVEL
from coord.model.limits import COMMAND_BYTES_MAX, VALUE_BYTES_MAX, WRITE_BYTES_MAX
from coord.model.null_data import NULL_DATA
from coord.model.znode import CreateMode
from coord.node.gateway.limit_hits import REFUSED_EARLIER
from coord.node.gateway.quota_writes import SINGLE

if TYPE_CHECKING:
    from coord.node.gateway.connection import Connection
    from coord.node.gateway.limit_hits import LimitHits
    from coord.store.store import MemberStore

_EPHEMERAL: Final = frozenset(int(mode) for mode in CreateMode if mode.is_ephemeral)
_UPGRADE: Final = f"requires feature level {LIMITS_LEVEL}: upgrade and start every member"


class WriteLimits:
    """The checks of one gateway."""

    def __init__(self, store: MemberStore, hits: LimitHits, ephemerals_max: int) -> None:
        self._store = store
        self._hits = hits
        self._ephemerals_max = ephemerals_max

    def checked(self, conn: Connection, request: Any) -> Any:
        """The write to propose in place of ``request``."""
        is_old = self._store.machine.feature_level < LIMITS_LEVEL
        kind = type(request)
        is_multi = kind is rq.Multi
        if not (is_old or is_multi or (kind is rq.Create and request.mode in _EPHEMERAL)):
            return request
        operations = list(request.operations) if is_multi else [request]
        # Writes in flight are not counted, so a session can pass the limit by one window of them.
        row = self._store.machine.sessions.get(conn.session)
        room = self._ephemerals_max - (row.ephemerals if row else 0)
        for at, operation in enumerate(operations):
            try:
                if is_old:
                    operations[at] = _at_level_1(operation)
                if type(operation) is rq.Create and operation.mode in _EPHEMERAL:
                    room -= 1
                    self._check_room(room)
            except (BadArgumentsError, LimitError) as error:
                self._hits.refused(conn, error)
                why = f"{'' if is_multi else SINGLE}{REFUSED_EARLIER}{error}"
                operations[at:] = [rq.Refuse(error.code, why)] + [_SKIPPED] * len(
                    operations[at + 1 :]
                )
                return rq.Multi(tuple(operations))
        return rq.Multi(tuple(operations)) if is_multi else operations[0]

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
