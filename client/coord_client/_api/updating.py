"""Read-modify-write of one znode, retried after conflicts."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import math
from collections.abc import Awaitable, Callable
from typing import Protocol

from coord.model.errors import (
    OK,
    CompareError,
    MisuseError,
    NodeExistsError,
    NoNodeError,
    OperationTimeoutError,
    TransactionError,
    from_code,
)
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord_client._api.arguments import checked_data
from coord_client._api.subtree import Tree
from coord_client._api.telemetry import handling
from coord_client._api.transaction import Transaction
from coord_client._session.values import Node

Modify = Callable[[bytes], bytes | Awaitable[bytes]]


class Writer(Tree, Protocol):
    """The Client methods that this module uses."""

    def transaction(self) -> Transaction:
        """Start building a transaction."""

    async def back_off(self, attempt: int) -> None:
        """Sleep before a retry."""


async def compare_and_set(
    client: Writer, path: str, fn: Modify, default: bytes | None, limit_s: float | None
) -> Node:
    """Replace a znode's data with ``fn(data)`` atomically, retrying after conflicts."""
    given: object = fn
    if not callable(given):
        raise MisuseError("update needs a function of the old data; to write a value, use put")
    if default is not None:
        default = checked_data(default)
    now_s = asyncio.get_running_loop().time
    deadline_s = now_s() + (math.inf if limit_s is None else limit_s)
    conflicts, in_fn_s = 0, 0.0

    def remaining_s() -> float:
        # Give each request the remaining time as its timeout. Unlike one timeout around the loop,
        # a request's timeout error tells whether a write may have happened.
        if (left_s := deadline_s - now_s()) <= 0:
            text = f"update {path}: timed out after {limit_s:g} s and {conflicts} conflicts"
            if in_fn_s > (limit_s or 0) / 2:
                text += f"; its function ran for {in_fn_s:.3g} s: speed it up or raise timeout_s"
            raise OperationTimeoutError(text, definite=True)
        return left_s

    while True:
        try:
            with handling() if default is None else handling(NoNodeError):
                node = await client.get(path, level=ReadLevel.LINEARIZABLE, timeout_s=remaining_s())
            old, mzxid = node.data, node.stat.mzxid
        except NoNodeError:
            if default is None:
                raise
            old, mzxid = default, None
        called_s, result = now_s(), fn(old)
        data = checked_data(await result if inspect.isawaitable(result) else result)
        in_fn_s += now_s() - called_s
        if (stat := await _write(client, path, data, mzxid, remaining_s())) is not None:
            return Node(path, data, stat, stat.mzxid)
        conflicts += 1
        await client.back_off(min(conflicts, 3))  # Longer pauses would starve this caller.


async def _write(
    client: Writer, path: str, data: bytes, mzxid: int | None, timeout_s: float
) -> Stat | None:
    """Set the znode if it still has ``mzxid``, or create it if ``mzxid`` is None. Return its stat,
    or None on conflict."""
    if mzxid is None:
        with contextlib.suppress(NodeExistsError), handling(NodeExistsError):
            return (await client.create(path, data, make_parents=True, timeout_s=timeout_s)).stat
        return None
    # Compare mzxid, because a recreated znode could have the same version.
    txn = client.transaction().compare(path, "mzxid", "=", mzxid).set(path, data)
    try:
        with handling(CompareError):
            _, stat = await txn.commit(timeout_s)
    except TransactionError as error:
        code = next(code for code in error.results if code != OK)
        if code == CompareError.code:
            return None
        raise from_code(code, f"update {path}: {error}") from None
    assert isinstance(stat, Stat)
    return stat
