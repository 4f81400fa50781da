"""Operations that can take several requests, such as a recursive delete."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final, Protocol

from coord.model.errors import (
    CoordError,
    ListingExpiredError,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
    TooLargeError,
)
from coord.model.paths import ROOT, join, parent_of
from coord.model.requests import Children
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord.protocol.native.client import Reply
from coord.protocol.native.pages import names_in_pages
from coord_client._api.telemetry import handling
from coord_client._api.watches import RECURSIVE, Subscription
from coord_client._network.retry import backoff_ms
from coord_client._session.values import Created, ListedNode, Node

DELETES_IN_FLIGHT: Final = 128
RACES_MAX: Final = 16
"""A limit on retries, for example after conflicts with other clients."""
READS_IN_FLIGHT: Final = 256


class Deleter(Protocol):
    """The operations of Client that a recursive delete needs."""

    async def children(self, path: str, *, timeout_s: float | None) -> list[str]:
        """List child names."""

    async def delete(self, path: str, *, version: int = ..., timeout_s: float | None) -> None:
        """Delete a znode."""


class Tree(Deleter, Protocol):
    """The operations of Client that this module builds on."""

    async def get(self, path: str, *, level: ReadLevel, timeout_s: float | None) -> Node:
        """Read a znode."""

    async def exists(self, path: str, *, level: ReadLevel, timeout_s: float | None) -> Stat | None:
        """Read a znode's Stat."""

    async def children(
        self, path: str, *, level: ReadLevel = ..., timeout_s: float | None
    ) -> list[str]:
        """List child names."""

    async def create(
        self, path: str, data: bytes, *, make_parents: bool, timeout_s: float | None
    ) -> Created:
        """Create a znode."""

    async def set(self, path: str, data: bytes, *, timeout_s: float | None) -> Stat:
        """Replace a znode's data."""


async def all_names(
    ask: Callable[[Children], Awaitable[Reply]], request: Children, spread: Callable[[], float]
) -> list[str]:
    """Return the visible child names at one revision, paging if they exceed one reply."""
    with contextlib.suppress(TooLargeError), handling(TooLargeError):
        names: list[str] = (await ask(request._replace(limit=0))).body[0]
        return names
    for attempt in range(1, RACES_MAX):
        try:
            with handling(ListingExpiredError):
                return await names_in_pages(ask, request)
        except ListingExpiredError:
            await asyncio.sleep(backoff_ms(attempt, spread()) / 1_000)
    return await names_in_pages(ask, request)


async def create_above(create: Callable[[str], Awaitable[object]], path: str) -> None:
    """Create the missing ancestors of ``path``. ``path`` must include the chroot."""
    missing: list[str] = []
    while (path := parent_of(path)) != ROOT:
        try:
            with handling(NoNodeError, NodeExistsError):
                await create(path)
        except NoNodeError:
            missing.append(path)
        except NodeExistsError:
            break
        else:
            break
    for each in reversed(missing):
        with contextlib.suppress(NodeExistsError), handling(NodeExistsError):
            await create(each)


async def set_or_create(
    client: Tree, path: str, data: bytes, make_parents: bool, timeout_s: float | None
) -> Stat:
    """Set or create the znode, retrying after concurrent changes."""
    for _ in range(RACES_MAX):
        try:
            with handling(NoNodeError):
                return await client.set(path, data, timeout_s=timeout_s)
        except NoNodeError:
            with contextlib.suppress(NodeExistsError), handling(NodeExistsError):
                created = await client.create(
                    path, data, make_parents=make_parents, timeout_s=timeout_s
                )
                return created.stat
    return await client.set(path, data, timeout_s=timeout_s)


class RecursiveDelete:
    """Deletes a subtree. Its error is definite only if no znode can have been deleted."""

    def __init__(self, client: Deleter) -> None:
        self._client = client
        self._may_have_deleted = False

    async def run(self, path: str, version: int, timeout_s: float | None) -> None:
        """Delete the znode at ``path`` and its descendants."""
        try:
            await delete_with_all_below(self, path, version, timeout_s)
        except CoordError as error:
            if not (error.definite and self._may_have_deleted):
                raise
            partial = copy.copy(error)  # Other requests may share this error object.
            partial.definite = False
            raise partial from error

    async def children(self, path: str, *, timeout_s: float | None) -> list[str]:
        """List child names."""
        return await self._client.children(path, timeout_s=timeout_s)

    async def delete(self, path: str, *, version: int = -1, timeout_s: float | None) -> None:
        """Delete a znode, and record whether that may have had an effect."""
        try:
            await self._client.delete(path, version=version, timeout_s=timeout_s)
        except CoordError as error:
            self._may_have_deleted |= not error.definite
            raise
        self._may_have_deleted = True


async def delete_with_all_below(
    client: Deleter, path: str, version: int, timeout_s: float | None
) -> None:
    """Delete the subtree at ``path``, which has been seen to exist. Retry if children are added
    concurrently."""
    # Recursion would overflow on deep trees. The stack holds (path, times it was listed).
    stack = [(path, 0)]
    while stack:
        current, listings = stack.pop()
        if listings:
            try:
                expected = version if current == path else -1
                await client.delete(current, version=expected, timeout_s=timeout_s)
                continue
            except NoNodeError:
                continue  # For example, the server has deleted an emptied container.
            except NotEmptyError:
                if listings == RACES_MAX:
                    raise
        stack.append((current, listings + 1))
        remaining = await _delete_leaves(client, current, timeout_s)
        stack += [(child, 0) for child in reversed(remaining)]


async def _delete_leaves(client: Deleter, path: str, timeout_s: float | None) -> list[str]:
    """Delete the leaf children of ``path``, and return the other children's paths."""
    try:
        names = await client.children(path, timeout_s=timeout_s)
    except NoNodeError:
        return []
    remaining: list[str] = []
    for start in range(0, len(names), DELETES_IN_FLIGHT):
        below = [join(path, name) for name in names[start : start + DELETES_IN_FLIGHT]]
        deletes = (client.delete(child, timeout_s=timeout_s) for child in below)
        results = await asyncio.gather(*deletes, return_exceptions=True)
        for child, result in zip(below, results, strict=True):
            if isinstance(result, NotEmptyError):
                remaining.append(child)
            elif isinstance(result, BaseException) and not isinstance(result, NoNodeError):
                raise result
    return remaining


async def list_in_pages(client: Tree, subscription: Subscription, path: str) -> None:
    """Read a watch stream's listing when it is too large for one reply."""
    revision = subscription.listing_revision
    try:
        with handling(NoNodeError, NoAuthError):
            found = await walk(
                client, path, recursive=subscription.mode == RECURSIVE, values=subscription.values
            )
    except CoordError as error:
        subscription.close()
        subscription.fail(error)
    else:
        subscription.walked(revision, found)


async def walk(client: Tree, path: str, *, recursive: bool, values: bool) -> list[ListedNode]:
    """List the znode at ``path`` and its readable children or, with ``recursive``, descendants.

    Entries may come from different revisions. Each is at least as new as the session's earlier
    reads.
    """
    pages = walk_pages(client, path, recursive=recursive, values=values)
    return [node async for page in pages for node in page]


async def walk_pages(
    client: Tree, path: str, *, recursive: bool, values: bool
) -> AsyncIterator[list[ListedNode]]:
    """Yield the entries of :func:`walk` as they arrive, parents first."""
    paths, depth = [path], 0
    while paths:
        below: list[str] = []
        for start in range(0, len(paths), READS_IN_FLIGHT):
            batch = paths[start : start + READS_IN_FLIGHT]
            nodes = await asyncio.gather(*(_look(client, each, values=values) for each in batch))
            yield [node for node in nodes if node is not None]
            parents = [node.path for node in nodes if node is not None and node.stat.num_children]
            if recursive or not depth:
                lists = await asyncio.gather(*(_names(client, each) for each in parents))
                for parent, names in zip(parents, lists, strict=True):
                    below += [join(parent, name) for name in names]
        paths, depth = below, depth + 1


async def _look(client: Tree, path: str, *, values: bool) -> ListedNode | None:
    try:
        if not values:
            stat = await client.exists(path, level=ReadLevel.SESSION, timeout_s=math.inf)
            return None if stat is None else ListedNode(path, None, stat)
        node = await client.get(path, level=ReadLevel.SESSION, timeout_s=math.inf)
    except (NoNodeError, NoAuthError):  # Omit unreadable znodes, as watch listings do.
        return None
    return ListedNode(path, node.data, node.stat)


async def _names(client: Tree, path: str) -> list[str]:
    try:
        return await client.children(path, level=ReadLevel.SESSION, timeout_s=math.inf)
    except (NoNodeError, NoAuthError):
        return []
