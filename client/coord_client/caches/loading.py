"""Reads the znodes of a cache from the cluster."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from enum import Enum

from coord.model.errors import NoNodeError
from coord.model.paths import parent_of
from coord_client._api.client import Client
from coord_client._api.subtree import walk_pages


class Scope(Enum):
    """What a cache holds in addition to the znode at its path."""

    NODE = 0
    CHILDREN = 1
    TREE = 2

    def includes(self, root: str, path: str) -> bool:
        """Whether ``path``, which is ``root`` or a descendant, is in scope."""
        if self is Scope.TREE or path == root:
            return True
        return self is Scope.CHILDREN and parent_of(path) == root

    def includes_children(self, root: str, path: str) -> bool:
        """Whether the children of ``path``, which is in scope, are in scope too."""
        return self is Scope.TREE or (self is Scope.CHILDREN and path == root)


async def pages(client: Client, path: str, scope: Scope) -> AsyncIterator[list[tuple[str, bytes]]]:
    """Yield pages of (path, packed Stat + data), parents first.

    The pages may reflect different revisions, none older than the call. Raises NoAuthError if
    ``path`` is unreadable.
    """
    try:
        root = await client.get(path, timeout_s=math.inf)
    except NoNodeError:
        return
    yield [(path, root.stat.pack() + root.data)]
    if scope is Scope.NODE or not root.stat.num_children:
        return
    async for nodes in walk_pages(client, path, recursive=scope is Scope.TREE, values=True):
        yield [(node.path, node.stat.pack() + (node.data or b"")) for node in nodes]
