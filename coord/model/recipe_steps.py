"""The algorithm of locks, elections and groups, shared by the client library and the HTTP API.

Contenders are ephemeral sequential znodes, ``c-0000000007``, and each waits for the one before it.
The first creates the ephemeral znode ``holder`` in a transaction that checks its own contender.
That znode alone decides who owns the lock, and its revision is the fencing token.

Requests go through a :class:`Channel`. Waiting and cancellation are left to the caller.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, Protocol

from coord.model import inheritance
from coord.model import requests as rq
from coord.model.acl import CREATE, DELETE, READ, WRITE, Acl
from coord.model.errors import (
    OK,
    BadArgumentsError,
    BadVersionError,
    GuardError,
    InvalidAclError,
    LimitError,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
    RequestError,
    TransactionError,
)
from coord.model.paths import join, name_of, parent_of
from coord.model.recipes import (
    CONTENDER,
    HOLDER,
    MARKS,
    kind_of,
    refuse_beside_line,
    sequence_of,
    wrong_content,
)
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode, Stat

_PATH_ACL: Final = Acl(READ | CREATE | DELETE, inheritance.SCHEME, inheritance.CREATORS)
"""An identity that could have created the recipe must be able to use it, and to release."""
_LOCK_ACL: Final = Acl(READ, inheritance.SCHEME, inheritance.CALLER)
_MEMBER_ACL: Final = Acl(WRITE, inheritance.SCHEME, inheritance.CALLER)
"""A member updates its own data, even without WRITE on the group."""
_SCHEME_UNKNOWN: Final = "the ACL scheme is one of auth, digest, ip, world, x509"
"""The answer of the first release. No other refusal may lead to a more open ACL."""


class Channel(Protocol):
    """Sends the requests of one session. Paths include any chroot. Methods raise CoordError."""

    async def read(self, request: rq.Get | rq.GetAcl) -> tuple[Any, ...]:
        """The body of the reply."""

    async def write(self, request: rq.Write) -> tuple[Any, ...]:
        """The body of the reply."""

    async def children(self, path: str, level: ReadLevel) -> list[str]:
        """The names of all children."""


class PlaceLostError(Exception):
    """The contender was deleted, or its session ended: join the queue again."""


class Position(NamedTuple):
    """The number of contenders ahead, and the name of the znode to wait for, if any."""

    ahead: int
    blocker: str | None


class RecipeSteps:
    """The operations on one recipe path. With ``acl`` None, new znodes inherit their ACL."""

    def __init__(
        self, channel: Channel, path: str, kind: str, acl: tuple[Acl, ...] | None = None
    ) -> None:
        self.channel = channel
        self.path = path
        self._kind = kind
        self._acl = acl

    async def claim(self, parents_max: float = math.inf) -> None:
        """Create or mark the recipe path. Raises ForeignPathError if it has another use.

        Reading comes first, so an existing recipe needs no permission on its parent.
        """
        path, mark, level = self.path, MARKS[self._kind], ReadLevel.LINEARIZABLE
        while True:
            with contextlib.suppress(NodeExistsError, BadVersionError):
                try:
                    data, packed = await self.channel.read(rq.Get(path, False, int(level)))
                    if data == mark:
                        return
                    stat = Stat.unpack(packed)
                    if data or stat.num_children:
                        names = [] if data else await self.channel.children(path, level)
                        raise wrong_content(path, self._kind, data, names)
                    await self.channel.write(rq.Set(path, mark, stat.version))
                except NoNodeError:
                    await self._create_path(mark, parents_max)
                return

    async def _create_path(self, mark: bytes, parents_max: float) -> None:
        missing = [(self.path, mark)]
        while missing:
            path, data = missing[-1]
            try:
                await self._create(path, data, CreateMode.PERSISTENT, _PATH_ACL)
            except NoNodeError:
                if len(missing) > parents_max:
                    text = f"more than {parents_max} parents of {self.path[:200]} are missing"
                    raise LimitError(text) from None
                missing.append((parent_of(path), b""))
            else:
                missing.pop()

    async def enqueue(self, data: bytes) -> tuple[str, Stat]:
        """Create a contender at the end of the queue; its name and stat."""
        prefix = join(self.path, CONTENDER)
        path, stat = await self._create(prefix, data, CreateMode.EPHEMERAL_SEQUENTIAL, _LOCK_ACL)
        return name_of(path), Stat.unpack(stat)

    async def position(self, contender: str) -> Position:
        """Where the contender is in the queue. Raises PlaceLostError, ForeignPathError."""
        names = await self._names(ReadLevel.LINEARIZABLE)
        queue = sorted((name for name in names if name.startswith(CONTENDER)), key=sequence_of)
        if contender not in queue:
            raise PlaceLostError
        if ahead := queue.index(contender):
            return Position(ahead, queue[ahead - 1])
        return Position(0, HOLDER if HOLDER in names else None)

    async def grant(self, contender: str, data: bytes) -> Stat | None:
        """Create the holder znode; None if it exists. Raises PlaceLostError.

        Call :meth:`confirm` before using the grant.
        """
        record, own = join(self.path, HOLDER), rq.Check(join(self.path, contender), -1)
        try:
            _, created = await self._create(record, data, CreateMode.EPHEMERAL, _LOCK_ACL, own)
        except TransactionError as error:
            if error.results[0] == NoNodeError.code:
                raise PlaceLostError from error
            if error.results == (OK, NodeExistsError.code):
                return None  # Only its owner may delete it.
            raise
        return Stat.unpack(created[2])

    async def confirm(self) -> None:
        """Raise ForeignPathError if another library's contender arrived before the grant."""
        await self._names(ReadLevel.SESSION)  # A session's reads include its own writes.

    async def _names(self, level: ReadLevel) -> list[str]:
        names = await self.channel.children(self.path, level)
        refuse_beside_line(self.path, self._kind, names)
        return names

    async def add_member(self, name: str, data: bytes) -> Stat:
        """Create a group member. Raises NodeExistsError."""
        _, stat = await self._create(join(self.path, name), data, CreateMode.EPHEMERAL, _MEMBER_ACL)
        return Stat.unpack(stat)

    async def _create(
        self, path: str, data: bytes, mode: CreateMode, rule: Acl, check: rq.Check | None = None
    ) -> tuple[Any, ...]:
        def send(acl: tuple[Acl, ...]) -> Awaitable[tuple[Any, ...]]:
            create = rq.Create(path, data, acl, int(mode), 0)
            return self.channel.write(create if check is None else rq.Multi((check, create)))

        if self._acl is not None:
            return await send(self._acl)
        try:
            return await send(await self._inherited(parent_of(path), rule))
        except (InvalidAclError, TransactionError) as error:
            if _SCHEME_UNKNOWN not in str(error):
                raise
        # A server that predates the scheme. The other participants cannot be named without their
        # hashes, so grant everyone the least that keeps the recipe working.
        return await send((Acl(READ | rule.perms, "world", "anyone"),))

    async def _inherited(self, parent: str, rule: Acl) -> tuple[Acl, ...]:
        """Copy the ACL here where possible: that works with servers of every release."""
        try:
            entries, _ = await self.channel.read(rq.GetAcl(parent, int(ReadLevel.SESSION)))
        except NoAuthError:
            return (rule,)
        visible = tuple(Acl(*entry) for entry in entries)
        return visible if inheritance.is_exact_copy(visible, rule) else (rule,)


async def release(
    commit: Callable[[tuple[rq.Operation, ...]], Awaitable[object]],
    grant: rq.Guard | None,
    contenders: list[str],
) -> None:
    """Delete the holder znode, if it is still ``grant``, and the contenders at these paths.

    Znodes that are already gone are skipped. Raises CoordError for any other failure.
    """
    parts: list[tuple[rq.Operation, ...]] = [(rq.Delete(path, -1),) for path in contenders]
    if grant is not None:
        parts.insert(0, (grant, rq.Delete(grant.path, -1)))
    if len(parts) > 1:
        with contextlib.suppress(RequestError):
            await commit(tuple(operation for part in parts for operation in part))
            return
    for part in parts:
        try:
            await commit(part)
        except TransactionError as error:
            if error.results[0] not in (NoNodeError.code, GuardError.code):
                raise


def checked_member_name(name: str) -> str:
    """``name``, if a group member can have it. Raises BadArgumentsError."""
    if not name or "/" in name:
        raise BadArgumentsError(f"invalid member name {name[:64]!r}: use one path segment")
    if kind := kind_of(name):
        raise BadArgumentsError(f"invalid member name {name[:64]!r}: reserved for {kind}")
    return name
