"""A fair, exclusive lock with fencing tokens."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from types import TracebackType
from typing import NamedTuple

from coord.model.acl import Acl
from coord.model.errors import MisuseError, NoNodeError
from coord.model.paths import join
from coord.model.recipes import HOLDER
from coord_client.arguments import checked_acl
from coord_client.client import Client
from coord_client.recipes.hold import Hold
from coord_client.recipes.sequence import acquire, acquire_nowait


class Holder(NamedTuple):
    """The current owner of a lock or leadership."""

    data: bytes
    token: int
    session_id: int


class Lock:
    """A fair, exclusive lock: ``async with Lock(client, "/locks/report") as hold``.

    Use the path for nothing else. The lock is not reentrant. Tasks that share a Lock object must
    call :meth:`acquire` instead of using ``async with``.
    """

    KIND = "lock"

    def __init__(
        self, client: Client, path: str, data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> None:
        """``data`` identifies the holder. ``acl`` applies to every znode that the lock creates.

        By default its ephemeral znodes inherit the ACL of ``path``. A missing ``path`` gets the
        client's ``default_acl``, or inherits from its nearest existing ancestor.
        """
        self._client = client
        self._path = path
        self._data = data
        self._acl = checked_acl(acl)
        self._is_entered = False
        self._hold: Hold | None = None

    async def acquire(self, timeout_s: float | None = None) -> Hold:
        """Wait for the lock for up to ``timeout_s`` seconds (None: no limit).

        Raises OperationTimeoutError, or ForeignPathError if another library's contenders use the
        path. In both cases the client leaves the queue without the lock.
        """
        try:
            async with asyncio.timeout(None if timeout_s == math.inf else timeout_s):
                return await acquire(self._client, self._path, self.KIND, self._data, self._acl)
        except TimeoutError:
            raise self._client.timed_out(f"acquire {self._path}", timeout_s) from None

    async def acquire_nowait(self, timeout_s: float | None = None) -> Hold | None:
        """Acquire the lock if it has no holder or waiter; otherwise return None.

        Raises OperationTimeoutError, without the lock, if there is no reply within ``timeout_s``
        (None: the client's default).
        """
        limit_s = self._client.limit_s(timeout_s)
        try:
            async with asyncio.timeout(limit_s):
                return await acquire_nowait(
                    self._client, self._path, self.KIND, self._data, self._acl
                )
        except TimeoutError:
            raise self._client.timed_out(f"acquire {self._path}", limit_s) from None

    async def holder(self) -> Holder | None:
        """Return the current holder, or None."""
        try:
            node = await self._client.get(join(self._path, HOLDER))
        except NoNodeError:
            return None
        return Holder(node.data, node.stat.mzxid, node.stat.ephemeral_owner)

    async def __aenter__(self) -> Hold:
        if self._is_entered:
            raise MisuseError(f"this Lock object already holds or is waiting for {self._path}")
        self._is_entered = True
        try:
            self._hold = await self.acquire()
        except BaseException:
            self._is_entered = False
            raise
        return self._hold

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        hold, self._hold = self._hold, None
        self._is_entered = False
        if hold is not None:
            await hold.release()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._path}>"
