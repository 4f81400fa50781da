"""A shared integer with atomic updates."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable, Iterable
from typing import Final

from coord.model.acl import WRITE, Acl
from coord.model.errors import NodeExistsError, NoNodeError
from coord.model.recipes import wrong_content
from coord_client._api.client import Client
from coord_client._runtime.log import repr_of
from coord_client.recipes.directory import Directory, checked_int

_VALUE: Final = "value"


class Counter:
    """An integer that starts at 0. A change that returns was applied exactly once.

    A change that is cancelled, or whose error is not ``definite``, is applied at most once.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    """

    KIND = "counter"

    def __init__(self, client: Client, path: str, *, acl: Iterable[Acl] | None = None) -> None:
        """An ``acl`` must grant WRITE."""
        self._client = client
        self._dir = Directory(client, path, self.KIND, acl)
        self._updating = asyncio.Lock()
        """Serializes the updates of tasks that share this object, so that they do not conflict."""

    def __repr__(self) -> str:
        return repr_of(self, self._dir.path)

    async def get(self, timeout_s: float | None = None) -> int:
        """Return the current value."""
        async with self._dir.timeout("get", timeout_s):
            return await self._dir.run(self._get)

    async def add(self, amount: int = 1, *, timeout_s: float | None = None) -> int:
        """Add ``amount``, which may be negative, and return the new value."""
        checked_int("amount", amount)
        return await self._change(lambda value: value + amount, timeout_s) + amount

    async def set(self, value: int, *, timeout_s: float | None = None) -> int:
        """Replace the value and return the previous one.

        :param value: The new value.
        :param timeout_s: The time limit in seconds. None means the client's default.
        """
        checked_int("value", value)
        return await self._change(lambda _: value, timeout_s)

    async def _get(self) -> int:
        try:
            node = await self._client.get(self._dir / _VALUE, timeout_s=math.inf)
        except NoNodeError:
            return 0
        return self._decode(node.data)

    async def _change(self, change: Callable[[int], int], timeout_s: float | None) -> int:
        previous = 0

        def replace(data: bytes) -> bytes:
            nonlocal previous
            previous = self._decode(data)
            return b"%d" % change(previous)

        async def update() -> None:
            try:
                await self._client.update(self._dir / _VALUE, replace, timeout_s=math.inf)
            except NoNodeError:
                with contextlib.suppress(NodeExistsError):
                    await self._dir.create(_VALUE, b"0", needs=WRITE)
                await self._client.update(self._dir / _VALUE, replace, timeout_s=math.inf)

        async with self._dir.timeout("update", timeout_s, definite=False), self._updating:
            await self._dir.run(update, at_most_once=True)
        return previous

    def _decode(self, data: bytes) -> int:
        try:
            return int(data)
        except ValueError:
            raise wrong_content(self._dir / _VALUE, self.KIND, data, ()) from None
