"""Locks with several holders: the read-write lock and the semaphore.

A contender holds the lock once few enough conflicting contenders are ahead of it. Later contenders
queue behind it and cannot take the lock away (unless the sequence counter wraps), so no separate
``holder`` znode is needed.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable
from typing import Final, NamedTuple

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, NoAuthError, NoNodeError
from coord.model.paths import join
from coord.model.recipe_steps import Contender, PlaceLostError
from coord.model.recipes import CONTENDER, READ_WRITE_LOCK, READER, SEMAPHORE, blockers_of
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord_client._api.arguments import checked_acl
from coord_client._api.client import Client
from coord_client._runtime.log import repr_of
from coord_client._session.operations import Kind
from coord_client._session.values import Created
from coord_client.recipes.hold import Hold, first_of
from coord_client.recipes.lock import BaseLock
from coord_client.recipes.mistakes import NEEDS_SIDE, READ_WRITE_ADVICE, Advised
from coord_client.recipes.sequence import QueueEntry, wait_session_end

_WATCHES_MAX: Final = 8
"""The most contenders that a waiter watches individually. With more, it watches their parent."""


class _Admission(NamedTuple):
    """The rule for contenders whose names start with ``prefix``: each holds the lock once fewer
    than ``permits`` conflicting contenders are ahead of it."""

    kind: str
    prefix: str
    permits: int

    @property
    def subject(self) -> str:
        """The name of a hold in log messages."""
        if self.kind != READ_WRITE_LOCK:
            return "a permit of the semaphore"
        return "the read lock" if self.prefix == READER else "the write lock"


class _SharedQueueEntry(QueueEntry):
    def __init__(
        self, client: Client, path: str, rule: _Admission, data: bytes, acl: tuple[Acl, ...] | None
    ) -> None:
        super().__init__(client, path, rule.kind, data, acl)
        self._rule = rule

    async def take(self, *, wait: bool) -> Hold | None:
        contender = await self._join(take_if_free=False, prefix=self._rule.prefix)
        while blockers := await self._checked_blockers(contender):
            is_watched = wait and len(blockers) <= _WATCHES_MAX
            if not is_watched and await self._find_strays(blockers[:_WATCHES_MAX]):
                continue
            if not wait:
                return None
            if is_watched:
                await first_of(*map(self._wait_gone, blockers))
            else:
                await first_of(self._admitted(), wait_session_end(self._client, self._session_id))
                self._check_session()
        path = join(self._parent, contender.name)
        return Hold(self._client, Created(path, contender.stat), path)

    async def _checked_blockers(self, contender: Contender) -> list[str]:
        """List the blockers and check the contender in one round trip. Raises PlaceLostError.

        The check proves that the listed name was ours only if it is answered after the listing. A
        listing that is retried or paged can finish later, and then the check is repeated.
        """
        check = asyncio.ensure_future(self._is_ours(contender))  # It starts after the listing.
        try:
            blockers = await self._blockers()
            is_outdated = check.done() and not blockers
            if not await check or (is_outdated and not await self._is_ours(contender)):
                raise PlaceLostError
        finally:
            check.cancel()
        return blockers

    async def _is_ours(self, contender: Contender) -> bool:
        # A resent Exists can return an older state than the listing before it. GetAcl cannot.
        request = rq.GetAcl(join(self._steps.path, contender.name), ReadLevel.SESSION)
        try:
            # The client's queue has accepted the listing, so its limit must not refuse the check.
            reply = await self._client.submit(request, Kind.READ, bounded=False)
        except NoNodeError:
            return False
        except NoAuthError:
            return True
        # Compare czxid: if the path was recreated, the name may be another client's.
        return Stat.unpack(reply.body[1]).czxid == contender.stat.czxid

    async def _blockers(self) -> list[str]:
        return blockers_of(self._rule.prefix, (await self._position()).ahead, self._rule.permits)

    async def _admitted(self) -> None:
        with contextlib.closing(self._client.watch(self._parent)) as stream:
            while await self._blockers():
                await anext(stream)
                while stream.next_nowait() is not None:
                    pass  # One listing covers all buffered changes.


class _SharedLock(BaseLock[Hold]):
    _RECIPE = "read_write_lock"

    def __init__(
        self, client: Client, path: str, rule: _Admission, data: bytes, acl: Iterable[Acl] | None
    ) -> None:
        super().__init__(client, path)
        checked = checked_acl(acl)
        self._rule = rule
        self._new_entry = lambda: _SharedQueueEntry(client, path, rule, data, checked)

    def __repr__(self) -> str:
        return repr_of(self, self._path, side="read" if self._rule.prefix == READER else "write")

    async def _take(self, *, wait: bool) -> Hold | None:
        rule = self._rule
        return await self._queue_up(self._new_entry, rule.subject, wait=wait, permits=rule.permits)


class Semaphore(_SharedLock):
    """Admits up to ``permits`` holders, in request order: ``async with semaphore as hold``.

    Each hold has its own token. Tasks can share the object.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param permits: How many holders there can be at once. All clients must give the same number. To
        change it, delete the path while it is unused.
    :param data: Describes this contender to other clients, for example by its host name.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    """

    _RECIPE = "semaphore"

    def __init__(
        self,
        client: Client,
        path: str,
        permits: int,
        data: bytes = b"",
        *,
        acl: Iterable[Acl] | None = None,
    ) -> None:
        """Acquiring raises ForeignPathError if ``path`` has a different number of permits."""
        if type(permits) is not int or permits < 1:
            raise BadArgumentsError(f"permits must be a positive integer, not {permits!r}")
        rule = _Admission(f"{SEMAPHORE} of {permits}", CONTENDER, permits)
        super().__init__(client, path, rule, data, acl)

    def __repr__(self) -> str:
        return repr_of(self, self._path, permits=self._rule.permits)


class ReadWriteLock(Advised):
    """Admits many readers or one writer, in request order: ``async with lock.read as hold``.

    Tasks can share the object. It is not reentrant, and a reader cannot upgrade to a writer.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param data: Describes this contender to other clients, for example by its host name.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    """

    _ADVICE = READ_WRITE_ADVICE
    __enter__ = __exit__ = __aenter__ = __aexit__ = NEEDS_SIDE

    def __init__(
        self, client: Client, path: str, data: bytes = b"", *, acl: Iterable[Acl] | None = None
    ) -> None:
        self._path = path
        acl = checked_acl(acl)
        reader, writer = (_Admission(READ_WRITE_LOCK, name, 1) for name in (READER, CONTENDER))
        self.read: BaseLock[Hold] = _SharedLock(client, path, reader, data, acl)
        """The shared side."""
        self.write: BaseLock[Hold] = _SharedLock(client, path, writer, data, acl)
        """The exclusive side."""

    def __repr__(self) -> str:
        return repr_of(self, self._path)
