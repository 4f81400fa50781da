"""Delivery counts, backoff and dead letters of a work queue.

Persistent znodes in ``claims`` describe a delivered item. ``<item>.attempts`` holds the attempt
count. The count is written together with each claim, so it includes attempts that end in a crash.
``<item>.after<time>`` marks a backoff. The end time is in the name, so that consumers learn it by
listing ``claims``. To update these znodes, a consumer deletes and recreates them, which needs no
WRITE permission.

An attempt that ends in an orderly way but without a backoff leaves ``<item>.after0``. A count with
neither a claim nor a backoff record therefore means that the consumer has died or lost its session.

These znodes can outlive their item, for example if it is deleted by hand. A consumer that finds no
work deletes such orphans.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
from collections.abc import Awaitable, Callable, Iterable
from itertools import islice
from typing import Final, TypeVar

from coord.model import requests as rq
from coord.model.errors import (
    BadArgumentsError,
    CompareError,
    NoAuthError,
    NoNodeError,
    TransactionError,
)
from coord.model.paths import parent_of
from coord.model.recipes import sequence_of
from coord.model.types import ReadLevel
from coord.model.work_queues import LETTER, DeadLetter, give_up, id_of, letter_of
from coord.model.znode import CreateMode
from coord_client._runtime.log import log
from coord_client._session.values import Created, Node
from coord_client.recipes.directory import Directory
from coord_client.recipes.repair import report_stray

T = TypeVar("T")

BACKOFF_S_MAX: Final = 60.0
_DOUBLINGS_MAX: Final = 32
_READS_IN_FLIGHT: Final = 32
_ORPHANS_PER_CALL: Final = 32
_INTERRUPTED_MAX: Final = 1_000
_RECORD: Final = re.compile(r"(?P<id>\d{3}-\w+-\d+)\.(?:attempts|after(?P<due>\d+))")


def attempts_of(count: Node) -> int:
    """The number in an ``.attempts`` znode, or 0 if it holds something else."""
    return int(count.data) if count.data.isdigit() else 0


class Claims:
    """The parsed children of a queue's ``claims`` znode."""

    def __init__(self, names: Iterable[str]) -> None:
        self.held: Final[set[str]] = set()
        self.records: Final[dict[str, list[str]]] = {}
        """The names of each item's ``.attempts`` and ``.after<time>`` znodes."""
        self.backoffs: Final[dict[str, int]] = {}
        """When each failed item's backoff ends, in milliseconds of cluster time. It is 0 for an
        item that was returned without a backoff."""
        for name in names:
            if (record := _RECORD.fullmatch(name)) is None:
                self.held.add(name)
                continue
            self.records.setdefault(record["id"], []).append(name)
            if record["due"]:
                self.backoffs[record["id"]] = int(record["due"])


class Deliveries:
    """The delivery records of one queue, and one consumer's policy for failed items."""

    def __init__(self, queue: Directory, max_attempts: int | None, backoff_s: float) -> None:
        self.queue: Final = queue
        self.max_attempts: Final = max_attempts or math.inf
        self._backoff_s = backoff_s
        self._counts: dict[str, tuple[int | None, Node]] = {}
        """The counts that were read for unclaimed items, each with the backoff that it had then."""
        self._reading_counts = asyncio.Lock()
        self._interrupted: dict[str, tuple[int, int]] = {}
        """Up to _INTERRUPTED_MAX interrupted attempts by item, as (attempt number, claim revision).

        Such an attempt is not counted at first, because the cause may be a shutdown. If this
        consumer gets a listed item again, it did not shut down, so it counts that attempt.
        Otherwise an item that always times out would never become a dead letter.
        """

    def note_interrupted(self, item: str, attempt: int, revision: int) -> None:
        """Remember an interrupted attempt."""
        self._interrupted[item] = attempt, revision
        if len(self._interrupted) > _INTERRUPTED_MAX:
            del self._interrupted[next(iter(self._interrupted))]

    def backoff_ms(self, attempt: int) -> int:
        """How long an item waits after this attempt has failed."""
        doubled_s = self._backoff_s * (1 << min(attempt - 1, _DOUBLINGS_MAX))
        return math.ceil(1_000 * min(doubled_s, max(self._backoff_s, BACKOFF_S_MAX)))

    async def counts(self, items: list[str], claims: Claims) -> dict[str, Node]:
        """Return the ``.attempts`` znodes of these unclaimed items, where they exist, and those
        of other items that were read earlier.

        A count is read again only once ``claims`` shows another delivery. A delivery that ended in
        a crash between two listings goes unnoticed, so :meth:`next_of` may find a higher count.
        """
        async with self._reading_counts:
            self._counts = {
                item: (backoff, count)
                for item, (backoff, count) in self._counts.items()
                if item in claims.records
                and item not in claims.held
                and backoff == claims.backoffs.get(item)
            }
            found = {item: count for item, (_, count) in self._counts.items()}

            async def read(item: str) -> None:
                path, get = self.queue / f"claims/{item}.attempts", self.queue.client.get
                with contextlib.suppress(NoNodeError):
                    found[item] = await get(path, level=ReadLevel.SESSION, timeout_s=math.inf)
                    self._counts[item] = claims.backoffs.get(item), found[item]

            unread = [it for it in items if it not in found]
            for start in range(0, len(unread), _READS_IN_FLIGHT):
                await asyncio.gather(*map(read, unread[start : start + _READS_IN_FLIGHT]))
            return found

    async def next_of(self, item: str, claims: Claims) -> Delivery | None:
        """Plan the item's next delivery.

        An item without attempts left becomes a dead letter, and None is returned. May raise
        NoNodeError or CompareError if another consumer was faster.
        """
        queue, records = self.queue, claims.records.get(item, [])
        previous, was_orderly = 0, item in claims.backoffs
        clearing: list[rq.Operation] = [rq.Delete(queue / f"claims/{n}", -1) for n in records]
        count = None
        if f"{item}.attempts" in records:
            count = await self._count_of(item, claims)
            clearing.insert(0, rq.Compare(count.path, "czxid", "=", count.stat.czxid))
            if item not in claims.backoffs:
                await self._check_no_backoff(item)
        if count is not None or item in self._interrupted:
            try:
                node = await queue.client.get(queue / f"items/{item}", timeout_s=math.inf)
            except NoNodeError:
                # Retries and suspects are found by their records, so each search would try again.
                await self._remove_records(item, records)
                raise
            # Ignore counts older than the item: they belong to a deleted item of the same name.
            if count is not None and count.stat.czxid > node.stat.czxid:
                previous = attempts_of(count)
            attempt, revision = self._interrupted.get(item, (0, 0))
            if revision > node.stat.czxid and attempt > previous:
                previous, was_orderly = attempt, True
            if previous >= self.max_attempts:
                unclaimed = rq.Compare(queue / f"claims/{item}", "exists", "=", False)
                await self.give_up(item, node, previous, (unclaimed, *clearing))
                return None
        return Delivery(self, item, previous + 1, clearing, was_orderly=was_orderly)

    async def _count_of(self, item: str, claims: Claims) -> Node:
        """Read an item's count, unless it was read during the same backoff."""
        backoff, count = self._counts.pop(item, (None, None))
        if count is not None and backoff and backoff == claims.backoffs.get(item):
            return count
        path = self.queue / f"claims/{item}.attempts"
        return await self.queue.client.get(path, timeout_s=math.inf)

    async def _check_no_backoff(self, item: str) -> None:
        """Raise CompareError if the item has a backoff, or a claim that could end in one.

        The count that was just read may belong to a delivery that began after ``claims`` was
        listed. If that listing showed a backoff, the attempt to delete it reveals such a delivery.
        Otherwise only a new listing does.
        """
        claims = Claims(await self.queue.client.children(self.queue / "claims", timeout_s=math.inf))
        if item in claims.held or item in claims.backoffs:
            raise CompareError(f"another consumer has taken {item}")

    async def give_up(
        self, item: str, node: Node, attempts: int, before: Iterable[rq.Operation]
    ) -> None:
        """Move an item to the dead letters, in one transaction with the operations ``before``."""
        queue, job = self.queue, id_of(item, node.stat)
        await give_up(queue.steps(), item, node.data, node.stat, attempts, queue.on_server(before))
        log.warning("job %s of %s is a dead letter after attempt %d", job, queue.path, attempts)

    async def remove_orphans(self, claims: Claims, items: set[str]) -> None:
        """Delete some attempt and backoff znodes whose item is gone. ``items`` are known to
        exist."""
        for item in sorted(claims.records.keys() - items)[:_ORPHANS_PER_CALL]:
            await self._remove_records(item, claims.records[item])

    async def _remove_records(self, item: str, records: list[str]) -> None:
        queue = self.queue
        txn = queue.client.transaction().compare(queue / f"items/{item}", "exists", "=", False)
        for name in records:
            txn.delete(queue / f"claims/{name}")
        with contextlib.suppress(TransactionError):
            await txn.commit(math.inf)

    async def dead_letters(self, limit: int | None) -> list[DeadLetter]:
        """Return the oldest readable dead letters, at most ``limit``."""
        client, names = self.queue.client, []
        with contextlib.suppress(NoNodeError):
            for name in await client.children(self.queue / "dead", timeout_s=math.inf):
                if LETTER.fullmatch(name):
                    names.append(name)
                else:
                    report_stray(client, self.queue / f"dead/{name}")
        unread = iter(sorted(names, key=sequence_of))
        wanted = len(names) if limit is None else limit
        letters: list[DeadLetter] = []
        while batch := list(islice(unread, min(wanted - len(letters), _READS_IN_FLIGHT))):
            letters += filter(None, await asyncio.gather(*map(self._read_letter, batch)))
        return letters

    async def _read_letter(self, name: str) -> DeadLetter | None:
        try:
            node = await self.queue.client.get(self.queue / f"dead/{name}", timeout_s=math.inf)
        except (NoNodeError, NoAuthError):
            return None
        return letter_of(node.path, node.data, node.stat)

    def check_letter(self, letter: object) -> None:
        """Raise BadArgumentsError unless ``letter`` belongs to this queue."""
        if not isinstance(letter, DeadLetter) or parent_of(letter.path) != self.queue / "dead":
            raise BadArgumentsError(f"expected one of the dead_letters() of {self.queue.path}")


class Delivery:
    """One delivery of an item. The operations in ``clearing`` delete the item's old attempt and
    backoff znodes. ``was_orderly`` says that the previous attempt did not end in a crash."""

    def __init__(
        self,
        deliveries: Deliveries,
        item: str,
        attempt: int = 1,
        clearing: Iterable[rq.Operation] = (),
        *,
        was_orderly: bool = False,
    ) -> None:
        self._deliveries = deliveries
        self._queue = queue = deliveries.queue
        self._item = item
        self._count = f"claims/{item}.attempts"
        self._was_orderly = was_orderly
        self.attempt: Final = attempt
        self.is_limited: Final = deliveries.max_attempts < math.inf
        count = rq.Create(queue / self._count, b"%d" % attempt, (), CreateMode.PERSISTENT, 0)
        self.operations: Final = (rq.Check(queue / f"items/{item}", -1), *clearing, count)
        """The operations to add to the transaction that claims the item."""

    async def interrupt(self, claim: Created) -> None:
        """Do not count this attempt yet, because the consumer may be shutting down."""
        self._deliveries.note_interrupted(self._item, self.attempt, claim.stat.mzxid)
        await self.take_back(claim)

    async def take_back(self, claim: Created) -> None:
        """Restore the attempt count, as if the item had not been delivered. A retry gets a backoff
        record again, and a suspect stays a suspect."""
        queue = self._queue
        guard = rq.Guard(claim.path, claim.stat.mzxid)
        delete = rq.Delete(queue / self._count, -1)
        if self.attempt > 1:
            before: list[rq.Operation] = [guard, delete]
            if self._was_orderly:
                record = queue / f"claims/{self._item}.after0"
                before.append(rq.Create(record, b"", (), CreateMode.PERSISTENT, 0))
            await queue.create(self._count, b"%d" % (self.attempt - 1), before=before)
        else:
            await queue.client.returning().add(guard).add(delete).commit(math.inf)

    async def settle(self, remove: Callable[[tuple[rq.Operation, ...]], Awaitable[T]]) -> T:
        """Call ``remove`` to remove the item, passing it an operation that deletes the attempt
        count. If the count is already gone, call ``remove`` again without that operation."""
        try:
            return await remove((rq.Delete(self._queue / self._count, -1),))
        except (NoNodeError, TransactionError):
            if await self._queue.stat(self._count) is not None:
                raise
        return await remove(())

    async def fail(self, node: Node, now_ms: int, release: tuple[rq.Operation, ...]) -> None:
        """Record a backoff or a dead letter, in one transaction with ``release``, which ends the
        claim."""
        policy, item = self._deliveries, self._item
        if self.attempt >= policy.max_attempts:
            await self.settle(lambda more: policy.give_up(item, node, self.attempt, release + more))
        elif backoff_ms := policy.backoff_ms(self.attempt):
            await self._queue.create(f"claims/{item}.after{now_ms + backoff_ms}", before=release)
        else:
            await self.put_back(release)

    async def put_back(self, release: tuple[rq.Operation, ...]) -> None:
        """Commit ``release``, which ends the claim, and record that the consumer did not crash.
        The attempt counts, and the item is due at once in its place."""
        await self._queue.create(f"claims/{self._item}.after0", before=release)
