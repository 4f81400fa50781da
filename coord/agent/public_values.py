"""Tells which cached values everyone may read, so that a new file with any other is private."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from typing import Final

from coord.model.acl import READ, Acl
from coord.model.errors import NoAuthError, NoNodeError, OperationTimeoutError
from coord.model.exposure import newly_granted
from coord.model.paths import parent_of
from coord.model.requests import GetAcl
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord_client import CachedNode, Client
from coord_client._runtime.files import Owner
from coord_client._session.operations import Kind

PRIVATE_MODE: Final = 0o600
_EVERYONE_READS: Final = (Acl(READ, "world", "anyone"),)
_AT_ONCE: Final = 256
"""The maximum number of concurrent reads."""


def private_mode(owner: Owner | None) -> int:
    """The mode of a new file with a protected value. A group that ``owner`` names may read it."""
    return PRIVATE_MODE if owner is None or owner[1] == -1 else 0o640


async def will_be_public(client: Client, absent: Iterable[str]) -> bool:
    """Whether everyone may read the nearest existing ancestor of each path, whose ACL a new znode
    inherits. Raises CoordError if the cluster does not answer."""
    seen = set()
    for path in map(client.server_path, absent):
        ancestor = parent_of(path)
        while ancestor not in seen:
            seen.add(ancestor)
            try:
                if newly_granted(_EVERYONE_READS, await _acl_of(client, ancestor)):
                    return False
            except NoAuthError:
                return False
            except NoNodeError:
                ancestor = parent_of(ancestor)
    return True


async def _acl_of(client: Client, server_path: str) -> list[Acl]:
    """Read an ACL with a raw request, which can reach znodes above the chroot."""
    try:
        async with asyncio.timeout(client.limit_s(None)):
            reply = await client.submit(GetAcl(server_path, ReadLevel.SESSION), Kind.READ)
    except TimeoutError:
        raise OperationTimeoutError(f"the request for {server_path} timed out") from None
    return [Acl(*entry) for entry in reply.body[0]]


class PublicValues:
    """Reads the ACLs of cached znodes. A value counts as protected unless it is known to be public.

    A cached value is older than the ACL that is read for it. In between, a secret may have been
    replaced and its znode opened, so an ACL counts only if it has applied to that value.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._public: dict[str, int] = {}
        """The mzxid of each value that was found to be public, by path."""
        self._undecided: dict[str, Stat] = {}
        """The Stat of each public znode whose cached value was too old in the last read."""

    def __contains__(self, node: CachedNode) -> bool:
        """Whether :meth:`read` has found this value to be public."""
        return self._public.get(node.path) == node.mzxid

    def forget(self, path: str) -> None:
        self._public.pop(path, None)

    async def read(self, nodes: Sequence[CachedNode]) -> bool:
        """Read the ACLs of ``nodes``. Raises CoordError if the cluster does not answer.

        Returns False if a znode has changed so that its ACL says nothing about the cached value. A
        second call with newer values then decides, even if the value keeps changing.
        """
        earlier, self._undecided = self._undecided, {}
        is_decided = True
        for at in range(0, len(nodes), _AT_ONCE):
            reads = (self._decide(it, earlier.get(it.path)) for it in nodes[at : at + _AT_ONCE])
            for result in await asyncio.gather(*reads, return_exceptions=True):
                if isinstance(result, BaseException):
                    raise result
                is_decided &= result
        return is_decided

    async def _decide(self, node: CachedNode, earlier: Stat | None) -> bool:
        self.forget(node.path)
        try:
            acl, stat = await self._client.get_acl(node.path)
        except NoAuthError:
            return True
        except NoNodeError:
            return False
        if newly_granted(_EVERYONE_READS, acl):
            return True
        if not _has_applied(stat, node, earlier):
            self._undecided[node.path] = stat
            return False
        self._public[node.path] = node.mzxid
        return True


def _has_applied(stat: Stat, node: CachedNode, earlier: Stat | None) -> bool:
    """Whether the ACL that was read with ``stat`` was in force while the znode had this value."""
    if stat.czxid != node.czxid:
        return False
    if stat.mzxid == node.mzxid or not stat.aversion:
        return True
    return (
        earlier is not None
        and (earlier.czxid, earlier.aversion) == (stat.czxid, stat.aversion)
        and earlier.mzxid <= node.mzxid
    )
