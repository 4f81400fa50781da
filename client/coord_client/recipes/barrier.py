"""Barriers: wait for a signal, or start and finish a computation together."""

from __future__ import annotations

import contextlib
import math
import re
from collections.abc import Iterable
from types import TracebackType
from typing import Final, NamedTuple

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import (
    BadVersionError,
    CompareError,
    GuardError,
    MisuseError,
    NodeExistsError,
    NoNodeError,
    SessionExpiredError,
)
from coord.model.paths import name_of
from coord.model.recipes import MARK_PREFIX, sequence_of, wrong_content
from coord.model.znode import CreateMode
from coord_client._api.client import Client
from coord_client._api.watches import WatchStream
from coord_client._runtime.log import repr_of
from coord_client._runtime.statements import ASYNC_ONLY, not_enterable
from coord_client._session.session import ConnectionState
from coord_client._session.values import Created, Node, WatchBatch
from coord_client.recipes.directory import Directory, checked_int
from coord_client.recipes.hold import Hold
from coord_client.recipes.repair import report_stray, warn_once
from coord_client.recipes.sequence import claim, steps_of

_MARK: Final = MARK_PREFIX + b"barrier"
_CLOSED: Final = "closed"
_ROUND: Final = "round"
"""The znode that holds the sequence number of the last admitted participant."""
_PARTICIPANT: Final = re.compile(r"p(\d+)-(\d+)")


class _Setting(NamedTuple):
    """One period in which a barrier is set."""

    czxids: tuple[int, ...]
    """The czxid of the znode that sets it, and then that of an empty path that it has adopted."""
    is_foreign: bool = False


class Barrier:
    """While the barrier is set, :meth:`wait` blocks. The barrier outlives its creator.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    """

    KIND = "barrier"

    def __init__(self, client: Client, path: str, *, acl: Iterable[Acl] | None = None) -> None:
        self._client = client
        self._dir = Directory(client, path, self.KIND, acl)

    def __repr__(self) -> str:
        return repr_of(self, self._dir.path)

    async def create(self, timeout_s: float | None = None) -> bool:
        """Set the barrier. Returns False if it was already set."""
        try:
            async with self._dir.timeout("create", timeout_s, definite=False):
                if self._dir.is_prepared or not await self._adopt():
                    await self._dir.run(lambda: self._dir.create(_CLOSED), at_most_once=True)
        except NodeExistsError:
            return False
        return True

    async def _adopt(self) -> bool:
        """If the path is an empty znode, mark it and set the barrier in one transaction, so that
        its waiters do not pass in between. Return whether it was one."""
        client, path = self._client, self._dir.path
        while True:
            node = await self._node()
            if node is None:
                # Save the read with which preparing the path would begin.
                steps = steps_of(client, path, self.KIND, self._dir.acl or client.default_acl)
                self._dir.is_prepared = await steps.try_create_path()
                return False
            if node.data or node.stat.num_children:
                self._dir.is_prepared = node.data == _MARK
                return False
            try:
                await self._dir.create(_CLOSED, before=[rq.Set(path, _MARK, node.stat.version)])
            except (BadVersionError, NoNodeError):
                continue
            except SessionExpiredError as error:
                if not error.definite:
                    raise
            else:
                return True

    async def _node(self) -> Node | None:
        while True:
            with contextlib.suppress(SessionExpiredError):
                try:
                    return await self._client.get(self._dir.path, timeout_s=math.inf)
                except NoNodeError:
                    return None

    async def remove(self, timeout_s: float | None = None) -> bool:
        """Release all waiters. Returns False if the barrier was not set."""
        async with self._dir.timeout("remove", timeout_s, definite=False):
            return await self._dir.run(self._remove, at_most_once=True)

    async def _remove(self) -> bool:
        try:
            await self._client.delete(self._dir / _CLOSED, timeout_s=math.inf)
        except NoNodeError:
            return False
        return True

    async def wait(self, timeout_s: float | None = None) -> None:
        """Wait until the barrier is removed, even if it is set again immediately.

        Raises OperationTimeoutError after ``timeout_s`` (None: no limit). With ``timeout_s=0``, a
        connected client passes a barrier that is not set.

        An empty znode at the path counts as a set barrier, because kazoo sets its barriers so.
        Curator stores its address in the znode, so its barrier raises ForeignPathError.
        """
        await self._client.yield_if_closing()
        if timeout_s == 0 and self._client.state is ConnectionState.CONNECTED:
            async with self._dir.timeout("wait for", None):
                if await self._set_by() is None:
                    return
        async with self._dir.timeout("wait for", timeout_s, waits=True):
            while True:
                with contextlib.suppress(SessionExpiredError):
                    await self._wait()
                    return

    async def _wait(self) -> None:
        with self._dir.watch(self._dir.path) as changed:
            first = current = await self._set_by()
            while first and current and first.czxids[0] in current.czxids:
                if current.is_foreign:
                    warn_once(
                        self._client,
                        f"waiting at {self._dir.path}: an empty znode is a barrier that kazoo has "
                        "set. If it is not, call remove() on the barrier once",
                    )
                await changed()
                first, current = current, await self._set_by()

    async def _set_by(self) -> _Setting | None:
        """What sets the barrier, if anything: ``closed``, or the path itself if it is empty.

        This never creates the path, because kazoo and Curator would take that for a set barrier.
        """
        while True:
            with contextlib.suppress(SessionExpiredError):
                if (node := await self._node()) is None:
                    return None
                if not (node.data or node.stat.num_children):
                    return _Setting((node.stat.czxid,), is_foreign=True)
                if node.data != _MARK:
                    await claim(self._client, self._dir.path, self.KIND, self._dir.acl)
                stat = await self._dir.stat(_CLOSED) if node.stat.num_children else None
                if stat is None:
                    return None
                is_adopted = stat.czxid == node.stat.mzxid
                return _Setting((stat.czxid, node.stat.czxid) if is_adopted else (stat.czxid,))


class _SeenParticipants:
    """Remembers the participants that were present at any time during one attempt to enter.

    ``coord revert`` can restore an old ``round`` znode under a path whose sequence numbers have
    restarted. New participants could then have numbers below the one in ``round``, and seem to be
    admitted. The caller therefore trusts ``round`` only after seeing enough participants to fill
    that round. This check is skipped if the watch may have missed participants.
    """

    def __init__(self, stream: WatchStream, parties: int) -> None:
        self._stream = stream
        self._parties = parties
        self._seen: set[int] = set()
        self._is_complete = True
        self._has_news = False

    def confirms(self, last: int, present: Iterable[int]) -> bool:
        """Whether a round that ends with the number ``last`` can have taken place."""
        self._seen.update(present)
        self._catch_up()
        count = sum(1 for number in self._seen if number <= last)
        return not self._is_complete or (last in self._seen and count >= self._parties)

    async def wait(self) -> None:
        """Wait for a change that the caller's last reads may not have included."""
        if not self._has_news:
            self._note(await anext(self._stream))
        self._catch_up()
        self._has_news = False

    def _catch_up(self) -> None:
        for batch in iter(self._stream.next_nowait, None):
            self._note(batch)

    def _note(self, batch: WatchBatch) -> None:
        self._has_news = True
        self._is_complete &= batch.listing is None
        for change in batch.changes:
            if match := _PARTICIPANT.fullmatch(name_of(change.path)):
                self._seen.add(int(match[2]))


class DoubleBarrier:
    """Admits ``parties`` participants together. Each waits in :meth:`leave` until all have left.

    The path is reusable: further participants wait for the next round. Each participant needs its
    own DoubleBarrier object.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param parties: The number of participants in a round.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    """

    KIND = "double barrier"
    __enter__ = ASYNC_ONLY

    def __init__(
        self, client: Client, path: str, parties: int, *, acl: Iterable[Acl] | None = None
    ) -> None:
        self._client = client
        self._dir = Directory(client, path, self.KIND, acl)
        self._parties = checked_int("parties", parties, 1)
        self._is_entered = False
        self._admission: tuple[Hold, int] | None = None
        """The participant's hold, and the last sequence number of its round."""

    def __repr__(self) -> str:
        return repr_of(self, self._dir.path, parties=self._parties)

    @not_enterable("needs a matching leave(): write `async with barrier:`, or await both calls")
    async def enter(self, timeout_s: float | None = None) -> Hold:
        """Wait until the round is full. Others wait in ``leave`` while the returned hold is valid.

        Raises OperationTimeoutError after ``timeout_s`` (None: no limit), or SessionExpiredError
        if the round has started but this participant has lost its session or its znode.

        ``async with hold`` only releases the hold, so call :meth:`leave` afterwards.
        """
        await self._client.yield_if_closing()
        if self._is_entered:
            raise MisuseError(f"this DoubleBarrier object has already entered {self._dir.path}")
        self._is_entered = True
        try:
            async with self._dir.timeout("enter", timeout_s, waits=True):
                self._admission = await self._dir.run(self._enter)
        finally:
            self._is_entered = self._admission is not None
        if self._admission is None:
            raise SessionExpiredError(
                f"the round of {self._dir.path} started without this participant: "
                "its session ended or its znode was deleted"
            )
        hold, _ = self._admission
        hold.log_as(f"a place in the double barrier {self._dir.path}")
        hold.adopt()
        return hold

    async def _enter(self) -> tuple[Hold, int] | None:
        prefix, mode = f"p{self._parties}-", CreateMode.EPHEMERAL_SEQUENTIAL
        with contextlib.closing(self._client.watch(self._dir.path, recursive=True)) as stream:
            seen = _SeenParticipants(stream, self._parties)
            async with self._dir.ephemeral(prefix, mode=mode) as own:
                number = sequence_of(own.path)
                while True:
                    last, revision = await self._round()
                    present = await self._participants()
                    if number not in present or not await self._is_ours(own):
                        break
                    if number <= last and seen.confirms(last, present):
                        return Hold(self._client, own, own.path), last
                    await self._start_round(own, present, last if last < number else -1, revision)
                    await seen.wait()
                last, _ = await self._round()
                if number > last or not seen.confirms(last, ()):
                    raise NoNodeError(own.path)  # Directory.run then retries.
                return None

    async def _start_round(
        self, own: Created, present: dict[int, int], last: int, revision: int
    ) -> None:
        waiting = sorted(number for number in present if number > last)
        if (parties := present[waiting[0]]) != self._parties:
            raise MisuseError(f"{self._dir.path} waits for {parties} parties, not {self._parties}")
        if min(present) <= last:
            return  # The previous round has not finished.
        admitted = waiting[:parties]
        if len(admitted) < parties or any(present[number] != parties for number in admitted):
            return
        before: list[rq.Operation] = [rq.Guard(own.path, own.stat.mzxid)]
        if revision:
            # Recreate the znode, because a set would need WRITE and would not fire child watches.
            record = self._dir / _ROUND
            before += [rq.Compare(record, "czxid", "=", revision), rq.Delete(record, -1)]
        with contextlib.suppress(CompareError, GuardError, NodeExistsError, SessionExpiredError):
            await self._dir.create(_ROUND, b"%d" % admitted[-1], before=before)

    async def _is_ours(self, own: Created) -> bool:
        """Whether ``own`` still exists in this session. If the barrier's path was recreated,
        another znode may have its name."""
        stat = await self._client.exists(own.path, timeout_s=math.inf)
        is_same = stat is not None and stat.czxid == own.stat.czxid
        return is_same and own.stat.ephemeral_owner == self._client.session_id

    async def _round(self) -> tuple[int, int]:
        """The ``round`` znode's value and czxid, or (-1, 0) if it is missing."""
        try:
            node = await self._client.get(self._dir / _ROUND, timeout_s=math.inf)
        except NoNodeError:
            return -1, 0
        if not node.data.isdigit():
            raise wrong_content(node.path, self.KIND, node.data, ())
        return int(node.data), node.stat.czxid

    async def _participants(self) -> dict[int, int]:
        """Each participant's ``parties`` by sequence number."""
        found = {}
        for name in await self._client.children(self._dir.path, timeout_s=math.inf):
            if match := _PARTICIPANT.fullmatch(name):
                found[int(match[2])] = int(match[1])
            elif name != _ROUND:
                report_stray(self._client, self._dir / name)
        return found

    async def leave(self, timeout_s: float | None = None) -> None:
        """Leave, and wait until the round's other participants have left or lost their sessions.

        Raises OperationTimeoutError after ``timeout_s`` (None: no limit); the participant still
        leaves.
        """
        if self._admission is None:
            return
        _, last = self._admission
        self.abort()
        async with self._dir.timeout("leave", timeout_s, waits=True):
            with contextlib.suppress(NoNodeError), self._dir.watch(self._dir.path) as changed:
                while any(number <= last for number in await self._participants()):
                    await changed()

    def abort(self) -> None:
        """Leave in the background, without waiting for the others."""
        if self._admission is not None:
            self._client.clean_up(self._admission[0].release(math.inf))
            self._admission, self._is_entered = None, False

    async def __aenter__(self) -> Hold:
        hold = await self.enter()
        hold.enter_block()
        return hold

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            if self._admission is not None:
                self._admission[0].leave(error)
            if kind is None:
                await self.leave()
        finally:
            self.abort()
