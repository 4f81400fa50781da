"""Group membership for service discovery."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Iterable, Mapping
from types import MappingProxyType, TracebackType
from typing import Self

from coord.model.acl import Acl
from coord.model.errors import (
    OK,
    CoordError,
    MisuseError,
    NodeExistsError,
    NoNodeError,
    SessionExpiredError,
    TransactionError,
)
from coord.model.events import ChangeKind
from coord.model.paths import join, name_of, parent_of
from coord.model.recipe_steps import checked_member_name
from coord.model.recipes import ForeignPathError, is_drain_marker, kind_of, refuse_beside_members
from coord.model.znode import Stat
from coord_client.arguments import check_async_client, checked_acl, checked_data, checked_path
from coord_client.client import Client
from coord_client.log import log
from coord_client.recipes.hold import give_back, outcome_of, release_on_exit
from coord_client.recipes.sequence import claim, first_of, steps_of, wait_gone, wait_session_end
from coord_client.session import ConnectionState
from coord_client.values import WatchBatch
from coord_client.watches import WatchStream


class Group:
    """A set of named members with data, stored as ephemeral znodes under ``path``."""

    KIND = "group"
    _RESTORES_MEMBERS = False
    """Whether a member rejoins when another client deletes its znode."""

    def __init__(self, client: Client, path: str, *, acl: Iterable[Acl] | None = None) -> None:
        """``acl``: as for :class:`Lock`. It must grant WRITE for :meth:`Membership.update`."""
        self._acl = checked_acl(acl)
        check_async_client(client)
        self._client = client
        self._path = path

    async def join(
        self, name: str, data: bytes = b"", *, wait: bool = False, background: bool = False
    ) -> Membership:
        """Join the group. The member rejoins automatically after a session expiry.

        Raises NodeExistsError if the name is taken. With ``wait``, waits for the name instead, for
        example until the previous session of a restarted process expires.

        With ``background``, returns immediately and joins as soon as the cluster and the name are
        available. Refusals are logged and retried; see :attr:`Membership.is_member`.
        """
        path = checked_path(join(self._path, checked_member_name(name)))
        membership = Membership(
            self._client, path, checked_data(data), self._acl, restore=self._RESTORES_MEMBERS
        )
        if background:
            membership.keep_joined()
        else:
            await _prepare(self._client, self._path, self._acl)
            await membership.enter(wait=wait)
        return membership

    async def members(self) -> dict[str, bytes]:
        """Return each member's data by name, at one revision.

        Raises ForeignPathError if the path contains another recipe's znodes.
        """
        try:
            listing, stream = await self._client.list_and_watch(self._path)
        except NoNodeError:
            return {}
        stream.close()
        found = {
            name_of(node.path): node.data or b""
            for node in listing.nodes
            if node.path != self._path and not is_drain_marker(name_of(node.path), node.stat)
        }
        refuse_beside_members(self._path, found)
        return found

    def view(self, *, background: bool = False) -> GroupView:
        """A live view, to be used with ``async with``.

        With ``background``, entering does not wait: the view is empty until the cluster answers.
        """
        return GroupView(self._client, self._path, self._acl, background=background)


async def _prepare(client: Client, path: str, acl: tuple[Acl, ...] | None) -> None:
    """Create the group's znode if it is missing. Raises ForeignPathError."""
    await claim(client, path, Group.KIND, acl)
    refuse_beside_members(path, await client.children(path, timeout_s=math.inf))


class Membership:
    """One member, until :meth:`leave` (or the end of ``async with``)."""

    def __init__(
        self,
        client: Client,
        path: str,
        data: bytes,
        acl: tuple[Acl, ...] | None = None,
        *,
        restore: bool = False,
    ) -> None:
        self._restores = restore
        self._acl = acl
        self._client = client
        self._path = path
        self._data = data
        self._told = data
        """What our node holds, as far as we know."""
        self._stat: Stat | None = None
        self._creating: asyncio.Task[Stat] | None = None
        self._keeper: asyncio.Task[None] | None = None

    @property
    def is_member(self) -> bool:
        """Whether the member is registered, according to the client's latest information."""
        return self._stat is not None and self._stat.ephemeral_owner == self._client.session_id

    async def enter(self, *, wait: bool) -> None:
        """Create the member's znode, and recreate it whenever it is lost."""
        await self._create(wait=wait)
        self.keep_joined()

    def keep_joined(self) -> None:
        """Join in the background, and again after each session expiry."""
        if self._keeper is None:
            self._keeper = self._client.spawn(self._keep(), "coord-group-keeper")

    async def _create(self, *, wait: bool) -> None:
        steps = steps_of(self._client, parent_of(self._path), Group.KIND, self._acl)
        while True:
            self._told = self._data
            create = steps.add_member(name_of(self._path), checked_data(self._told))
            creating = self._creating = self._client.spawn(create, "coord-group-enter")
            try:
                self._stat = await outcome_of(creating)
            except SessionExpiredError:
                continue
            except NodeExistsError:
                if not wait:
                    raise
                await wait_gone(self._client, self._path)
            except asyncio.CancelledError:
                self._client.clean_up(self._undo(creating))
                raise
            else:
                return
            finally:
                self._creating = None

    async def _undo(self, creating: asyncio.Task[Stat]) -> None:
        with contextlib.suppress(CoordError):
            await self._remove(await creating)

    async def _keep(self) -> None:
        """Join again after each end of the session, however often that is refused."""
        refusals = 0
        while True:
            try:
                await self._stay(is_refused=refusals > 0)
                refusals = 0
            except CoordError as error:
                refusals += 1
                if refusals == 1:
                    log.warning(
                        "member %s: %s refused, retrying: %s",
                        self._path,
                        "join" if self._stat is None else "rejoin",
                        error,
                    )
                await self._client.back_off(refusals)

    async def _stay(self, *, is_refused: bool) -> None:
        if self._stat is not None and self.is_member:
            if self._told is not self._data:  # Updated while it joined.
                await self._tell(self._stat)
            await self._wait_removed(self._stat)
        if self._stat is None:
            await _prepare(self._client, parent_of(self._path), self._acl)
        elif is_refused:  # Perhaps because the group's own node is gone.
            await claim(self._client, parent_of(self._path), Group.KIND, self._acl)
        await self._create(wait=True)

    async def _wait_removed(self, stat: Stat) -> None:
        if not self._restores:
            await wait_session_end(self._client, stat.ephemeral_owner)
            return
        with contextlib.suppress(SessionExpiredError):
            await first_of(
                wait_session_end(self._client, stat.ephemeral_owner),
                wait_gone(self._client, self._path),
            )
        self._stat = None

    async def update(self, data: bytes) -> None:
        """Change the member's data. If the session has ended, the member rejoins with this data."""
        self._data = checked_data(data)
        if self._stat is not None and self.is_member:
            await self._tell(self._stat)

    async def _tell(self, stat: Stat) -> None:
        """Write our data to our node, and only ours: the name may be another's by now."""
        data = self._data
        txn = self._client.transaction()
        txn.compare(self._path, "czxid", "=", stat.czxid).set(self._path, data)
        try:
            await txn.commit()
        except SessionExpiredError:
            return
        except TransactionError as error:
            if error.results[0] == OK:
                raise
        self._told = data

    async def leave(self, timeout_s: float | None = None) -> None:
        """Leave the group. Returns immediately if the session has ended.

        On a timeout, raises OperationTimeoutError and continues in the background.
        """
        if self._keeper is None:
            return
        self._keeper.cancel()
        self._keeper = None
        was_member = self.is_member
        stat, self._stat = self._stat, None
        if stat is not None and was_member and self._client.state is not ConnectionState.CLOSED:
            removal = self._remove(stat)
        elif self._creating is not None and self._client.state is ConnectionState.CONNECTED:
            removal = self._undo(self._creating)  # Others may already see the member.
        else:
            return
        work = self._client.spawn(removal, "coord-group-leave")
        await give_back(self._client, work, f"leaving {self._path}", timeout_s)

    async def _remove(self, stat: Stat) -> None:
        """Delete our node, and only ours: not one that another has created since."""
        txn = self._client.returning()
        txn.compare(self._path, "czxid", "=", stat.czxid).delete(self._path)
        with contextlib.suppress(TransactionError, SessionExpiredError):
            await txn.commit(math.inf)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await release_on_exit(self._client, self.leave())


class GroupView:
    """The members, kept up to date in the background; see ``members`` and ``wait_changed``."""

    def __init__(
        self,
        client: Client,
        path: str,
        acl: tuple[Acl, ...] | None = None,
        *,
        background: bool = False,
    ) -> None:
        self._opens_in_background = background
        self._failure: CoordError | None = None
        self._acl = acl
        self._client = client
        self._path = path
        self._members: dict[str, bytes] = {}
        self._told: Mapping[str, bytes] = {}
        """Those that the caller has been shown."""
        self._is_told = True
        self._foreign: set[str] = set()
        """Those of the members that are not ours."""
        self._stream: WatchStream | None = None
        self._follower: asyncio.Task[None] | None = None
        """Takes what arrives, however seldom anybody looks."""
        self._changed = asyncio.Event()

    @property
    def members(self) -> Mapping[str, bytes]:
        """Each member's data by name, including all changes received so far.

        Raises ForeignPathError if the path contains another recipe's znodes. If the view has
        failed, for example because the client was closed, raises that error.
        """
        if self._failure is not None:
            raise self._failure.with_traceback(None)
        while self._stream is not None and (batch := self._stream.next_nowait()) is not None:
            self._apply(batch)
        refuse_beside_members(self._path, self._foreign)
        if not self._is_told:
            self._told, self._is_told = MappingProxyType(dict(self._members)), True
        return self._told

    async def wait_changed(self) -> Mapping[str, bytes]:
        """Wait for a change that ``members`` has not yet returned; return the members.

        Raises MisuseError if the view is closed.
        """
        assert self._follower is not None, "use `async with group.view() as view`"
        before = self._told
        while self.members == before:
            if self._follower.done():
                raise MisuseError(f"the view of {self._path} is closed")
            self._changed.clear()
            await self._changed.wait()
        return self.members

    async def _follow(self) -> None:
        try:
            stream = self._stream or await self._open(math.inf)
        except CoordError as error:
            self._failure = error
            return
        async for batch in stream:
            self._apply(batch)

    async def _open(self, timeout_s: float | None) -> WatchStream:
        await claim(self._client, self._path, Group.KIND, self._acl)
        listing, self._stream = await self._client.list_and_watch(self._path, timeout_s=timeout_s)
        self._apply(WatchBatch(listing.revision, (), listing.nodes))
        return self._stream

    async def __aenter__(self) -> Self:
        checked_path(self._path)
        self._stream = self._failure = None
        if not self._opens_in_background:
            stream = await self._open(None)
            try:
                _ = self.members
            except ForeignPathError:
                stream.close()
                raise
        self._follower = self._client.spawn(self._follow(), "coord-group-view")
        self._follower.add_done_callback(lambda _: self._changed.set())
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._follower is not None:
            self._follower.cancel()
        if self._stream is not None:
            self._stream.close()

    def _apply(self, batch: WatchBatch) -> None:
        self._is_told = False
        self._changed.set()
        if batch.listing is not None:
            self._members = {
                name_of(node.path): node.data or b""
                for node in batch.listing
                if parent_of(node.path) == self._path
                and node.path != self._path
                and not is_drain_marker(name_of(node.path), node.stat)
            }
            self._foreign = {name for name in self._members if kind_of(name)}
        for change in batch.changes:
            if parent_of(change.path) != self._path or change.path == self._path:
                continue
            name = name_of(change.path)
            if change.kind is ChangeKind.DELETED:
                self._members.pop(name, None)
                self._foreign.discard(name)
            elif change.stat is None or not is_drain_marker(name, change.stat):
                self._members[name] = change.data or b""
                if kind_of(name):
                    self._foreign.add(name)
