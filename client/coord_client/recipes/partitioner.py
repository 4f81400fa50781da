"""Divides a set of partitions among the members of a group.

The assignment only says who should own a partition. Ownership is an ephemeral znode in ``owners``,
so members that disagree about the group still cannot share a partition.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final
from weakref import WeakValueDictionary

from coord.model.acl import Acl
from coord.model.errors import (
    BadArgumentsError,
    ConnectionLostError,
    CoordError,
    MisuseError,
    NoAuthError,
    NodeExistsError,
    OperationTimeoutError,
    OverloadedError,
    TooLargeError,
)
from coord.model.partitioners import MEMBERS, OWNERS, decode_names, encode_names
from coord.model.paths import name_of
from coord.model.recipe_steps import cause_of, checked_member_name
from coord.model.recipes import MARKS
from coord_client._api.arguments import check_function, checked_data, checked_path, checked_seconds
from coord_client._api.client import Client
from coord_client._api.defaults import OFFER_AFTER_S
from coord_client._api.listeners import Progress
from coord_client._network.retry import STEADY_TERM_MS, TEMPORARY_ERRORS, failed_term_pause_ms
from coord_client._runtime.log import log, repr_of
from coord_client._runtime.loops import check_loop
from coord_client._session.values import Created
from coord_client.recipes.assignment import assign, may_stay
from coord_client.recipes.directory import Directory, checked_int
from coord_client.recipes.group import Group, GroupView, Membership
from coord_client.recipes.hold import Hold, release_on_exit
from coord_client.recipes.offers import OFFERS_OVER_S, Offers
from coord_client.recipes.repair import pause_before_repair, warn_once
from coord_client.recipes.sequence import wait_gone
from coord_client.recipes.supervision import StrayCancellationError, supervise

PARTITIONS_MAX: Final = 4_096
"""The most partitions that a member may list. One member may have to own them all, and a session
is limited in its znodes and requests."""
_NOTICE_S: Final = 1.0
"""How long to wait for notice of a lost partition after its work has raised CoordError."""
_AGREE_S: Final = 1.0
"""How long rebalancing waits for all members to publish the same new list."""
_HASHES_PER_TURN: Final = 4_096
"""How much of an assignment is computed in one turn of the event loop. A large assignment must not
delay heartbeats, but each yield waits for all the busy tasks of the process."""
_OUTAGE: Final = (ConnectionLostError, OperationTimeoutError, OverloadedError)
"""Errors that indicate an outage rather than faulty work."""


def checked_names(partitions: object) -> frozenset[str]:
    """Return the partition names as a set, or raise BadArgumentsError."""
    if isinstance(partitions, str) or not isinstance(partitions, Iterable):
        raise BadArgumentsError("partitions must be a list of names")
    names = list(partitions)
    checked_int("the number of partitions", len(names), 0, PARTITIONS_MAX)
    for name in names:
        if not isinstance(name, str) or not name or "/" in name:
            raise BadArgumentsError(f"invalid partition {name!r}: use a str without slashes")
    return frozenset(names)


def _decoded(members: Mapping[str, bytes]) -> dict[str, frozenset[str]]:
    lists = {data: frozenset(decode_names(data)) for data in set(members.values())}
    return {name: lists[data] for name, data in members.items()}


class Partition(Hold):
    """A hold on the partition ``name``."""

    def __init__(self, client: Client, record: Created) -> None:
        super().__init__(client, record, record.path)
        self.name: Final = name_of(record.path)
        """The partition's name."""
        self.defer_release()


Work = Callable[[Partition], Awaitable[object]]


class _Members(Group):
    """The group of a partitioner. If the partitioner's path is deleted, a plain Group would
    recreate that path without the data that identifies the recipe."""

    def __init__(self, directory: Directory) -> None:
        super().__init__(directory.client, directory / MEMBERS, acl=directory.acl)
        self._dir = directory

    async def _claim(self) -> None:
        await self._dir.run(self._create)

    async def _create(self) -> None:
        """Create the ``members`` znode. Unlike a plain Group, do not use ``default_acl``."""
        with contextlib.suppress(NodeExistsError):
            await self._dir.create(MEMBERS, MARKS[Group.KIND])


class Partitioner:
    """Gives each partition to one member at a time, and rebalances as members join and leave.

    :param client: The client whose session is used.
    :param path: The recipe's znode. All participants give the same path.
    :param partitions: The names of the partitions that this member can take, at most 4,096. Members
        may give different lists, also empty ones. :meth:`set_partitions` changes the list.
    :param identity: The name by which others see this process.
    :param acl: The ACL of the recipe's znodes. By default they copy the ACL of its path.
    :param offer_after_s: For how many seconds a partition must keep failing before
        :meth:`run_forever` offers it to the other members. None means never. The time counts from
        the first failure, which is forgotten once a run returns or has lasted 30 seconds. Work that
        takes longer than that to fail is therefore never offered. Errors that indicate an outage of
        the coord cluster do not count.
    """

    KIND = "partitioner"

    def __init__(
        self,
        client: Client,
        path: str,
        partitions: Iterable[str],
        identity: str,
        *,
        acl: Iterable[Acl] | None = None,
        offer_after_s: float | None = OFFER_AFTER_S,
    ) -> None:
        """``identity`` must be unique among the members."""
        self._client = client
        self._dir = Directory(client, path, self.KIND, acl, OWNERS)
        self._group = _Members(self._dir)
        self._identity = checked_member_name(identity)
        self._owned: dict[str, Partition] = {}
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._assigned: set[str] = set()
        """This member's share according to the published lists, which can be out of date."""
        self._kept: set[str] = set()
        """Partitions that are assigned to another member, but keep running here; see may_stay."""
        self._errors: dict[str, Exception] = {}
        """The errors of the work, by partition, that are ending :meth:`run`."""
        self._partitions: frozenset[str] = frozenset()
        self._progress = Progress()
        after_s = math.inf if offer_after_s is None else offer_after_s
        if isinstance(after_s, bool):  # False would count as 0, and offer at the first failure.
            raise BadArgumentsError(f"offer_after_s must be a number or None, not {after_s}")
        checked_seconds("offer_after_s", after_s, 0)
        self._offers = Offers(after_s, client.clock_ms, self._progress.set)
        self._is_running = self._is_forever = False
        self.set_partitions(partitions)

    def __repr__(self) -> str:
        return repr_of(
            self,
            self._dir.path,
            identity=self._identity,
            partitions=len(self._partitions),
            running=self._is_running,
        )

    def set_partitions(self, partitions: Iterable[str]) -> None:
        """Replace this member's list, before or while it runs.

        This does not wait for the cluster, so a callback of a cache or LiveConfig can call it. A
        removed partition is stopped and released, and one that stays with this member is not
        interrupted. An invalid list raises BadArgumentsError or TooLargeError and changes nothing.

        A running member publishes the list in the background. Its ``acl``, if given, must grant
        WRITE for that, or :meth:`run` and :meth:`run_forever` raise NoAuthError.

        :param partitions: The partition names that this member can take. It may be empty.
        """
        self._client.check_process()
        if self._is_running:
            check_loop(self._client.loop)
        names = checked_names(partitions)
        for name in names:
            checked_path(self._dir / f"{OWNERS}/{name}")
        checked_data(encode_names(names))
        for name in self._partitions - names:
            self._offers.forget(name)
        self._partitions = names
        self._progress.set()

    def _listed(self) -> frozenset[str]:
        return self._partitions.difference(self._offers.names)

    @property
    def owned(self) -> dict[str, int]:
        """The fencing token of each partition that this member holds, by name."""
        return {name: each.token for name, each in self._owned.items() if each.is_held}

    @property
    def failing(self) -> frozenset[str]:
        """The names of the partitions whose work is failing under :meth:`run_forever`.

        A name is added when its work raises, and stays while the partition is offered to others. It
        is removed when a run returns or has lasted 30 seconds, or within a minute after rebalancing
        has moved the partition.

        Use it for an alert or a metric, and not for a liveness or readiness probe. A brief outage
        of a shared database would fail that probe on all members at once.
        """
        self._client.check_process()
        return self._offers.failing if self._is_running else frozenset()

    async def run(self, work: Work) -> None:
        """Join, and run ``work(partition)`` in a task for each partition that this member gets.

        When a partition must move or is lost, ``is_held`` turns False and its task is cancelled.
        The partition is released once the task has finished. The call continues through outages.

        If ``work`` raises OperationTimeoutError, ConnectionLostError or OverloadedError, it is
        started again. A CoordError after the partition's loss is ignored. Any other error stops
        all partitions and is raised. If there are several, the first is raised and the rest logged.
        """
        await self._run(work, is_forever=False)

    async def run_forever(self, work: Work) -> None:
        """Like :meth:`run`, but continue until cancelled or the client closes.

        If ``work`` returns or raises, its partition is released and started again after a pause,
        while other partitions go on. While ``work`` keeps failing, the failures are logged
        and the pause grows to 30 seconds. Permanent errors of the partitioner itself, such as
        NoAuthError and ForeignPathError, are raised.

        A partition that has kept failing for ``offer_after_s`` is left to the other members that
        list it, for a time that grows from one minute to eight. The partitioner's ``acl``, if
        given, must grant WRITE for that.
        """
        await self._run(work, is_forever=True)

    async def _run(self, work: Work, *, is_forever: bool) -> None:
        check_function("work", work, is_awaited=True)
        if self._is_running:
            raise MisuseError(f"this Partitioner object is already running on {self._dir.path}")

        def tracked(partition: Partition) -> Awaitable[object]:
            track(partition.work)
            return work(partition)

        async with self._client.work.recipe() as track:
            self._is_running, self._is_forever = True, is_forever
            try:
                await (self._keep_taking_part if is_forever else self._take_part)(tracked)
            finally:
                self._is_running = False

    async def _keep_taking_part(self, work: Work) -> None:
        attempt = 0
        while not self._client.is_closing():
            try:
                await self._take_part(work)
            except CoordError as error:
                if self._client.is_closing():
                    break
                if not isinstance(error, TEMPORARY_ERRORS):
                    raise
                if _is_cancelled():  # An error in leaving the group has masked the cancellation.
                    raise asyncio.CancelledError from error
                warn_once(self._client, f"joining {self._dir.path} failed, retrying: {error}")
            attempt += 1
            await self._client.back_off(attempt)
        if self._client.failure is not None:
            raise self._client.failure

    async def _take_part(self, work: Work) -> None:
        group, published = self._group, self._listed()
        self._assigned, self._kept = set(), set()
        member = await group.join(self._identity, encode_names(published), wait=True)
        async with member, group.view(background=True) as view:
            await self._follow(member, published, view, work)

    async def _follow(
        self, member: Membership, published: frozenset[str], view: GroupView, work: Work
    ) -> None:
        async def leave() -> None:
            await release_on_exit(self._client, member.leave())

        leaving = None
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._publish(member, published))
                tasks.create_task(self._start_and_stop(tasks, work))
                try:
                    await self._rebalance(view)
                except (asyncio.CancelledError, CoordError):
                    # Leave the group without waiting for the tasks. Otherwise the other members
                    # could take none of these partitions until the slowest task had ended.
                    leaving = asyncio.create_task(leave())
                    raise
        except ExceptionGroup as failures:
            error, *others = failures.exceptions
            self._log_unraised(others)
            raise error from error.__cause__
        finally:
            self._errors.clear()
            self._offers.end_all()
            if leaving is not None:
                await leaving

    def _log_unraised(self, errors: Iterable[Exception]) -> None:
        names = {id(error): name for name, error in self._errors.items()}
        for error in errors:
            if (name := names.get(id(error))) is not None:
                self._log_failure(name, error, " while stopping")
            elif not (isinstance(error, CoordError) and self._client.is_closing()):
                log.error("%r failed while stopping: %r", self, error)

    async def _publish(self, member: Membership, published: frozenset[str] | None) -> None:
        failures = 0
        while True:
            while (names := self._listed()) == published:
                await self._progress.next()
            has_offers = bool(self._offers.names)
            try:
                await member.update(encode_names(names))
                published, failures = names, 0
            except CoordError as error:
                cause = cause_of(error)
                if isinstance(cause, NoAuthError) and has_offers:
                    self._stop_offering(cause)
                    continue
                if isinstance(cause, NoAuthError | TooLargeError):
                    # Staying in the group with an outdated list could leave partitions unowned.
                    raise cause from None
                published, failures = None, failures + 1  # The write may have been applied.
                if failures == 1 and not self._client.is_closing():
                    log.warning("%r: publishing the new list failed, retrying: %s", self, error)
                await self._client.back_off(failures)

    def _stop_offering(self, cause: NoAuthError) -> None:
        log.warning("%r: cannot offer partitions, so they are retried here: %s", self, cause)
        self._offers.after_s = math.inf
        self._offers.end_all()

    async def _start_and_stop(self, tasks: asyncio.TaskGroup, work: Work) -> None:
        """Keep one task running for each partition of this member, even during an outage."""
        running: dict[str, asyncio.Task[None]] = {}
        while True:
            share = (self._assigned | self._kept) & self._listed()
            for name in sorted(running.keys() - share):
                running.pop(name).cancel()
            for name in sorted(share - running.keys()):
                running[name] = tasks.create_task(self._own(name, work))
            await self._progress.next()

    async def _rebalance(self, view: GroupView) -> None:
        members = view.members
        lists: Mapping[str, frozenset[str]] = {}
        while True:
            earlier, lists = lists, _decoded(members)
            await self._set_share(earlier, lists)
            limit_s = OFFERS_OVER_S if self._kept else None
            try:
                before, members = members, await view.wait_changed(limit_s)
            except OperationTimeoutError:
                # Stop waiting for offers to end: without earlier lists, _set_share empties _kept.
                lists = {}
                continue
            # Wait briefly for the members' lists to agree. The lists change one by one, and
            # rebalancing after each change would move partitions back and forth.
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_AGREE_S):
                    while members.keys() == before.keys() and len(set(members.values())) > 1:
                        members = await view.wait_changed()

    async def _set_share(
        self, earlier: Mapping[str, frozenset[str]], lists: Mapping[str, frozenset[str]]
    ) -> None:
        owners, hashes = {}, 0
        for partition, owner in assign(lists):
            owners[partition] = owner
            if (hashes := hashes + len(lists)) >= _HASHES_PER_TURN:
                hashes = 0
                await asyncio.sleep(0)
        self._assigned = {name for name, owner in owners.items() if owner == self._identity}
        moving = self.owned.keys() - self._assigned
        self._kept = moving & may_stay(self._partitions, owners, earlier, lists)
        others = {names for member, names in lists.items() if member != self._identity}
        self._offers.set_listed_elsewhere(frozenset[str]().union(*others))
        self._progress.set()

    async def _own(self, name: str, work: Work) -> None:
        # Wait for this member's previous work on the partition. That work can still be running
        # after the znode in ``owners`` is gone.
        turn, partition = self._turns.setdefault(name, asyncio.Lock()), None
        failures = 0
        await turn.acquire()
        try:
            while not self._client.work.is_closing:
                partition = self._owned[name] = await self._acquire(name)
                began_ms, pause_s = self._client.clock_ms(), 0.0
                self._offers.note_start(name)
                try:
                    await self._work_on(partition, work)
                    failures = 0
                    self._offers.forget(name)
                except Exception as error:
                    if not self._is_forever:
                        self._errors[name] = error
                        raise
                    is_steady = self._client.clock_ms() - began_ms >= STEADY_TERM_MS
                    failures = 1 if is_steady else failures + 1
                    pause_s = failed_term_pause_ms(failures, self._client.spread()) / 1_000
                    self._on_failure(name, error, pause_s)
                    if _is_cancelled():
                        raise asyncio.CancelledError from error
                finally:
                    del self._owned[name]
                    if name in self._kept:
                        self._kept.remove(name)
                        self._progress.set()
                await partition.work.wait_over()
                await (asyncio.sleep(pause_s) if pause_s else pause_before_repair(self._client))
        finally:
            if partition is None:
                turn.release()
            else:
                partition.work.after(turn.release)

    def _on_failure(self, name: str, error: Exception, pause_s: float) -> None:
        sequel = f", starting it again in {pause_s:.1f} s"
        if _is_cancelled() or self._client.is_closing():
            sequel = " while stopping"
        # An outage of the cluster affects every member, so moving the partition would not help.
        elif offer_s := self._offers.note_failure(name, may_offer=not isinstance(error, _OUTAGE)):
            sequel = f", offering it to the other members for {offer_s} s"
        self._log_failure(name, error, sequel)

    def _log_failure(self, name: str, error: Exception, sequel: str) -> None:
        is_ours = isinstance(error, CoordError)
        if is_ours and self._client.is_closing():
            return
        text = "the work for the partition %s of %s failed%s: %r"
        log.error(text, name, self._dir.path, sequel, error, exc_info=not is_ours and error)

    async def _work_on(self, partition: Partition, work: Work) -> None:
        if self._client.work.is_closing:
            partition.release_soon()
            return
        subject = f"the partition {partition.name} of {self._dir.path}"
        partition.work.is_supervised = True
        try:
            async with partition:
                if partition.is_held:
                    partition.log_as(subject)
                    await self._supervise(partition, work)
        except _OUTAGE as error:
            if self._is_forever:
                raise
            if _is_cancelled():
                self._log_failure(partition.name, error, " while stopping")
                raise asyncio.CancelledError from error
            log.warning("the work for %s failed, starting it again: %s", subject, error)

    async def _supervise(self, partition: Partition, work: Work) -> None:
        def absorbs(error: BaseException, _: bool) -> bool:
            """Ignore a CoordError after a loss or in a shutdown. It is usually a fenced write."""
            table = self._client.work
            is_shutdown = table.is_stopping or table.is_cancelled_to_stop(partition.work)
            return isinstance(error, CoordError) and (is_shutdown or not partition.is_valid)

        try:
            await supervise(work, partition, absorbs)
        except StrayCancellationError:
            if self._is_forever:
                raise
        except CoordError as error:
            if partition.work.is_cancelled_by_recipe:
                raise
            try:
                await partition.wait_lost(timeout_s=_NOTICE_S)
            finally:
                if partition.is_held:
                    raise error
        if not self._is_forever:
            await partition.wait_stop()

    async def _acquire(self, name: str) -> Partition:
        refusals = 0
        while True:
            try:
                return await self._dir.run(lambda: self._create_owner(name))
            except TEMPORARY_ERRORS as error:
                if self._client.is_closing() or not self._is_forever:
                    raise
                refusals += 1
                if refusals == 1:
                    log.warning("%r: taking %s failed, retrying: %s", self, name, error)
                await asyncio.sleep(failed_term_pause_ms(refusals, self._client.spread()) / 1_000)

    async def _create_owner(self, name: str) -> Partition:
        while True:
            with contextlib.suppress(NodeExistsError):
                async with self._dir.ephemeral(
                    f"{OWNERS}/{name}", self._identity.encode()
                ) as record:
                    await self._client.copies.wait_current()
                    return Partition(self._client, record)
            await wait_gone(self._client, self._dir / f"{OWNERS}/{name}")


def _is_cancelled() -> bool:
    return (task := asyncio.current_task()) is not None and task.cancelling() > 0
