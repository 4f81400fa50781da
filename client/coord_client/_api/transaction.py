"""Transactions: several operations applied atomically at one revision."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from types import TracebackType
from typing import Any, Self

from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, MisuseError, TooLargeError
from coord.model.inherit_rules import INHERITED
from coord.model.limits import TXN_OPERATIONS_MAX
from coord.model.requests import (
    Check,
    Compare,
    Create,
    Delete,
    Guard,
    Multi,
    Operation,
    Set,
    SetAcl,
)
from coord.model.znode import CreateMode, Stat
from coord.protocol.native.client import Reply
from coord_client._api.arguments import checked_data, checked_path, ttl_ms_of
from coord_client._api.puts import Put, PutWithParents
from coord_client._runtime.log import log
from coord_client._runtime.statements import ASYNC_ONLY
from coord_client._session.values import Created

Result = Created | Stat | None
"""An operation's result: ``Created`` (create), ``Stat`` (set, put, set_acl) or None (others)."""


def checked_mode(mode: object) -> CreateMode:
    """Validate and return ``mode``. Raises BadArgumentsError."""
    if not isinstance(mode, CreateMode):
        raise BadArgumentsError(f"mode must be a coord_client.CreateMode, not {mode!r}")
    return mode


class Operations:
    """A transaction builder. Calls that add operations can be chained."""

    def __init__(
        self,
        full: Callable[[str], str],
        strip: Callable[[str], str],
        default_acl: tuple[Acl, ...] = INHERITED,
    ) -> None:
        """``full`` and ``strip`` add and remove the chroot."""
        self.full = full
        self.strip = strip
        self.default_acl = default_acl
        self._operations: list[Operation] = []
        self.results: list[Result] | None = None
        """The result of each operation, once a commit succeeds."""
        self.was_tried = False
        """Whether a commit, a job's ``ack`` or a queue's ``put_all`` was attempted."""
        self._has_raised = False

    def __del__(self) -> None:
        # _operations is missing if a subclass's constructor has failed.
        if getattr(self, "_operations", None) and not self.was_tried and not self._has_raised:
            log.warning(
                "a transaction on %s was never committed; call commit(), or use it as a block",
                self.strip(self._operations[-1].path),
            )

    def add(self, operation: Operation) -> Self:
        """Add an operation object to the transaction.

        :param operation: The operation, such as the result of :meth:`Hold.guard`.
        """
        given: object = operation
        if not isinstance(given, Operation):
            kind = type(given).__name__
            raise MisuseError(f"add needs one operation, such as hold.guard(), not a {kind}")
        if self.results is not None:
            raise MisuseError("this transaction has been committed")
        if len(self._operations) >= TXN_OPERATIONS_MAX:
            raise TooLargeError(f"a transaction can have at most {TXN_OPERATIONS_MAX} operations")
        self._operations.append(operation._replace(path=self.full(operation.path)))
        return self

    def check(self, path: str, version: int = -1) -> Self:
        """Require that the znode exists with this data version.

        :param path: The absolute path of the znode.
        :param version: The expected :attr:`Stat.version`, or -1 for any.
        """
        return self.add(Check(checked_path(path), version))

    def compare(self, path: str, field: str, relation: str, operand: int | bool | bytes) -> Self:
        """Require that a comparison of the znode's ``field`` with ``operand`` is true.

        For a missing znode, only a comparison of "exists" can be true.

        :param path: The absolute path of the znode.
        :param field: "exists" (bool), "value" (bytes), "version", "mzxid", "czxid" or "children".
        :param relation: "=", "!=", "<" or ">".
        :param operand: The value on the right side of the comparison.
        """
        return self.add(Compare(checked_path(path), field, relation, operand))

    def guard(self, path: str, token: int) -> Self:
        """Require that the znode's mzxid is ``token`` and that an open session owns the znode."""
        return self.add(Guard(checked_path(path), token))

    def create(
        self,
        path: str,
        data: bytes = b"",
        *,
        mode: CreateMode = CreateMode.PERSISTENT,
        acl: Sequence[Acl] | None = None,
        ttl_s: float | None = None,
    ) -> Self:
        """Create a znode. The result is a Created.

        :param path: The absolute path. A sequential mode appends a number to it.
        :param data: The znode's value.
        :param mode: The type of the znode, such as ephemeral or sequential; see
            :class:`CreateMode`.
        :param acl: The znode's ACL. The default is as for :meth:`Client.create`.
        :param ttl_s: The time to live in seconds. The TTL modes require it, and the others refuse
            it.
        """
        checked_path(path, sequential=checked_mode(mode).is_sequential)
        acl = self.default_acl if acl is None else tuple(acl)
        create = Create(path, checked_data(data), acl, mode, ttl_ms_of(mode, ttl_s))
        return self.add(create)

    def set(self, path: str, data: bytes, *, version: int = -1) -> Self:
        """Replace a znode's data. The result is a Stat.

        :param path: The absolute path of the znode.
        :param data: The znode's new value.
        :param version: The expected :attr:`Stat.version`, or -1 for any.
        """
        return self.add(Set(checked_path(path), checked_data(data), version))

    def put(self, path: str, data: bytes, *, make_parents: bool = False) -> Self:
        """Set a znode's data, creating the znode if it does not exist. The result is a Stat.

        If a znode is missing, the commit may take several requests, and later requests can overtake
        it. Await the commit first if the order matters.

        :param path: The absolute path of the znode.
        :param data: The znode's new value.
        :param make_parents: Whether the transaction also creates missing ancestors.
        """
        kind = PutWithParents if make_parents else Put
        return self.add(kind(checked_path(path), checked_data(data), -1))

    def set_acl(self, path: str, acl: Sequence[Acl], *, version: int = -1) -> Self:
        """Replace a znode's ACL. The result is a Stat.

        :param path: The absolute path of the znode.
        :param acl: The entries of the new ACL.
        :param version: The expected :attr:`Stat.aversion`, or -1 for any.
        """
        return self.add(SetAcl(checked_path(path), tuple(acl), version))

    def delete(self, path: str, *, version: int = -1) -> Self:
        """Delete a znode that has no children. The result is None.

        :param path: The absolute path of the znode.
        :param version: The expected :attr:`Stat.version`, or -1 for any.
        """
        return self.add(Delete(checked_path(path), version))

    def request(self) -> Multi:
        """Build the request. Raises MisuseError after a successful commit."""
        if self.results is not None:
            raise MisuseError("this transaction has been committed")
        self.was_tried = True
        return Multi(tuple(self._operations))

    def committed(self, reply: Reply) -> list[Result]:
        """Store and return the results in ``reply``."""
        self.results = [
            self._result(operation, body)
            for operation, body in zip(self._operations, reply.body, strict=True)
        ]
        return self.results

    def _result(self, operation: Operation, body: Any) -> Result:
        if isinstance(operation, Create):
            return Created(self.strip(body[1]), Stat.unpack(body[2]))
        if isinstance(operation, Set | SetAcl):
            return Stat.unpack(body[1])
        return None


class Transaction(Operations):
    """A list of operations that :meth:`commit` applies atomically.

    As a context manager it commits when the block ends, unless the block raised or already
    attempted a commit.
    """

    def __init__(
        self,
        send: Callable[[Multi, float | None], Awaitable[Reply]],
        full: Callable[[str], str],
        strip: Callable[[str], str],
        default_acl: tuple[Acl, ...] = INHERITED,
    ) -> None:
        super().__init__(full, strip, default_acl)
        self.send = send

    async def commit(self, timeout_s: float | None = None) -> list[Result]:
        """Apply all operations. If one fails, applies none and raises TransactionError.

        Malformed operations raise BadArgumentsError or InvalidAclError instead.
        """
        return self.committed(await self.send(self.request(), timeout_s))

    __enter__ = ASYNC_ONLY

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._has_raised = kind is not None
        if kind is None and not self.was_tried:
            await self.commit()
