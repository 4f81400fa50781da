"""Finds an available item of a work queue and claims it."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Generic, TypeVar

from coord.model import requests as rq
from coord.model.acl import READ_ONLY
from coord.model.errors import (
    NoAuthError,
    TransactionError,
)
from coord.model.limits import PAGE_CHILDREN_MAX
from coord.model.recipe_steps import cause_of
from coord.model.types import ReadLevel
from coord.model.work_queues import (
    ITEM,
)
from coord_client._session.operations import Kind
from coord_client._session.values import Created, Node
from coord_client.recipes.claim_order import ClaimOrder, Overlapping
from coord_client.recipes.deliveries import Claims, Deliveries, Delivery, attempts_of
from coord_client.recipes.directory import Directory
from coord_client.recipes.hold import Hold, first_of, outcome_of
from coord_client.recipes.repair import report_stray, warn_once
from coord_client.recipes.retry_order import Retry, RetryOrder, is_new, retries_of
from coord_client.recipes.suspects import SuspectGate, is_suspect

J = TypeVar("J", bound=Hold)

_BEFORE_ITEMS: Final = "!"
"""A name that sorts before all items. For a listing that begins after a name, the server keeps no
view of the tree, which it would have to copy and the client would have to close."""
_LOOKAHEAD: Final = 32
"""The place of a retry depends on the first new item, so a search lists further pages to find it.
It stops at this many available items, so that it does not list a whole backlog of delayed ones."""
_COUNTS_READ: Final = 32
"""For how many failed items a search reads the attempt count, and for how many crashed ones."""
_UNREADABLE_S: Final = 60
"""How often a consumer tries the items that it may not read. No watch reports a change of that."""
_UNREADABLE_MAX: Final = 1_000
"""How many such items a consumer skips before it raises. Each try costs a claim, so a consumer that
may read nothing would otherwise go through a long backlog for ever."""


async def cluster_time_ms(queue: Directory) -> int:
    """Read the Raft leader's clock, so that delays do not depend on the clients' clocks."""
    probe = queue / "clock"
    txn = queue.client.transaction().create(probe, acl=READ_ONLY).delete(probe)
    try:
        created, _ = await txn.commit(math.inf)
    except TransactionError as error:
        raise cause_of(error) from None
    assert isinstance(created, Created)
    return created.stat.ctime_ms


class JobSearch(Generic[J]):
    """The searches of one queue object. ``job_of`` makes the hold for a claim and its item."""

    def __init__(
        self, deliveries: Deliveries, job_of: Callable[[Created, Node, Delivery], J]
    ) -> None:
        self._dir = queue = deliveries.queue
        self._client = queue.client
        self._deliveries = deliveries
        self._job_of = job_of
        self._order = ClaimOrder(queue.client.spread)
        self._retry_order = RetryOrder(queue)
        self._taken = 0
        """How many items were claimed, in a backoff or suspects at the latest search."""
        self._time_ms = 0
        """The latest reading of the cluster's clock."""
        self._offset_ms = math.inf
        """How far the cluster's clock was ahead of the client's when last read, at most."""
        self._reading_clock = asyncio.Lock()
        """Lets concurrent searches share a reading of the clock, because each costs a write."""
        self._unreadable: set[str] = set()
        """The items that searches skip until the client's clock reaches ``_forget_at_ms``."""
        self._forget_at_ms = 0.0

    async def wait_job(self, gate: SuspectGate | None = None) -> J:
        """Claim an item, and wait for one if none is available. ``gate`` limits the suspects."""
        if isinstance(found := await self.take(gate), Hold):
            return found
        with self._dir.watch(self._dir / "items", self._dir / "claims") as changed:
            while True:
                # Take this first: the gate may open after the search has skipped a suspect.
                opening = gate.next_opening if gate else None
                if isinstance(found := await self.take(gate), Hold):
                    return found
                wait_s = math.inf if found is None else self._wait_s(found)
                if self._unreadable:
                    wait_s = min(wait_s, _UNREADABLE_S)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(None if wait_s == math.inf else wait_s):
                        await (first_of(changed(), opening.wait()) if opening else changed())
                await self._order.wait_turn(partial(changed, self._dir / "items"))

    async def take(self, gate: SuspectGate | None = None) -> J | int | None:
        """Claim an available item, or return the next due time (cluster clock, ms), if any."""
        if (now_ms := self._client.clock_ms()) >= self._forget_at_ms:
            self._unreadable, self._forget_at_ms = set(), now_ms + 1_000 * _UNREADABLE_S
        while True:
            known = len(self._unreadable)
            with self._order.search() as overlapping:
                found = await self._search(overlapping, gate)
            # A suspect that has turned out to be unreadable was chosen instead of all others.
            if isinstance(found, Hold) or len(self._unreadable) <= known:
                return found

    async def _search(self, overlapping: Overlapping, gate: SuspectGate | None) -> J | int | None:
        after = _BEFORE_ITEMS
        listed, (names, more) = await asyncio.gather(
            self._client.children(self._dir / "claims", timeout_s=math.inf), self._page(after)
        )
        claims = Claims(listed)
        now_ms = await self._now_ms(claims)
        retries, suspects = await self._failed_items(claims, now_ms, gate)
        self._taken = len(claims.held) + len(claims.backoffs) + len(suspects)
        skipped = claims.held | self._unreadable | {it.name for it in retries}
        claim = partial(self._claim_if_readable, claims=claims, gate=gate)
        delayed: list[int] = []
        seen: set[str] = set()
        available: list[str] = []
        while True:
            seen.update(names)
            for name in names:
                if name <= after:
                    continue
                after = name
                if (item := ITEM.fullmatch(name)) is None:
                    report_stray(self._client, self._dir / f"items/{name}")
                elif name in skipped:
                    continue
                elif not await self._is_due(due_ms := int(item["due"] or 0)):
                    delayed.append(due_ms)
                    after = f"{item['priority']}-now"  # Skip this priority's later delayed items.
                elif (due_ms := claims.backoffs.get(name, 0)) > now_ms:
                    delayed.append(due_ms)
                elif not (name in suspects and gate and gate.is_closed):
                    available.append(name)
            is_enough = len(available) >= _LOOKAHEAD or any(is_new(it, claims) for it in available)
            if is_enough or not (retries and more):
                ordered = await self._retry_order.merge(available, retries, claims)
                if not more:
                    ordered += (it.name for it in retries)
                if gate:
                    ordered = gate.select(ordered, suspects)
                if job := await self._order.claim_any(ordered, overlapping, claim):
                    return job
                available = []
            if not more:
                break
            names, more = await self._page(after)
        await self._deliveries.remove_orphans(claims, seen)
        return min(delayed, default=None)

    async def _now_ms(self, claims: Claims) -> int:
        """Return a reading of the cluster's clock that shows which backoffs have ended."""
        ends_ms = (it for it in claims.backoffs.values() if it > self._time_ms)
        await self._is_due(min(ends_ms, default=0))
        return self._time_ms

    async def _failed_items(
        self, claims: Claims, now_ms: int, gate: SuspectGate | None
    ) -> tuple[deque[Retry], dict[str, int]]:
        """Return the due items that have lost their place, and the attempts of each suspect.
        Without a gate, no item counts as a suspect.

        Only the counts of the first items that may have kept their place are read. Until a later
        search reaches it, any other failed item is placed by the end of its backoff.
        """
        read, limit = self._deliveries.counts, self._deliveries.max_attempts
        items = claims.records.keys() - self._unreadable
        failed = sorted(it for it in items if 0 < claims.backoffs.get(it, 0) <= now_ms)
        crashed = sorted(items - claims.backoffs.keys() - claims.held if gate else ())
        counts = await read([], claims)

        def used(item: str) -> int:
            return attempts_of(counts[item]) if item in counts else 0

        first = [it for it in failed if used(it) < 2][:_COUNTS_READ]
        counts = await read([*first, *crashed[:_COUNTS_READ]], claims)
        if any(is_suspect(used(it), limit) for it in crashed):
            counts |= await read(crashed, claims)  # Any of them may have the fewest attempts.
        suspects = {it: used(it) for it in crashed if is_suspect(used(it), limit)}
        in_place = {it for it in first if used(it) < 2}
        moved = (it for it in failed if it not in in_place)
        return retries_of(moved, counts, claims, suspects), suspects

    async def _page(self, after: str) -> tuple[list[str], bool]:
        # A session-level read is fresh enough, because it follows a linearizable read of the
        # claims.
        path = self._client.server_path(self._dir / "items")
        wanted = self._taken + len(self._unreadable) + self._order.names_wanted
        limit = min(wanted, PAGE_CHILDREN_MAX)
        request = rq.Children(path, False, ReadLevel.SESSION, after, limit, 0)
        names, _, more, _ = (await self._client.submit(request, Kind.READ)).body
        return names, more

    async def _claim_if_readable(
        self, name: str, claims: Claims, gate: SuspectGate | None
    ) -> J | None:
        """Like ``_claim``, but leave an item that this client may not read to other consumers.
        A retry or requeue by a consumer without ADMIN can create one."""
        try:
            return await self._claim(name, claims, gate)
        except NoAuthError:
            try:
                await self._client.get(self._dir / f"items/{name}", timeout_s=math.inf)
            except NoAuthError:
                if len(self._unreadable) >= _UNREADABLE_MAX:
                    raise
                self._unreadable.add(name)
                text = f"skipping the jobs of {self._dir.path} that this client may not read"
                warn_once(self._client, f"{text}; give all participants the same acl")
                return None
            raise

    async def _claim(self, name: str, claims: Claims, gate: SuspectGate | None) -> J | None:
        """Claim an item. Return None if it has become a dead letter instead, or is a suspect that
        must wait. Raises CompareError, NodeExistsError or NoNodeError if another consumer was
        faster."""
        if (delivery := await self._deliveries.next_of(name, claims)) is None:
            return None
        has_crashed = name in claims.records and name not in claims.backoffs
        if gate and has_crashed and is_suspect(delivery.attempt - 1, self._deliveries.max_attempts):
            return await gate.admit(partial(self._deliver, name, delivery), delivery.attempt - 1)
        return await self._deliver(name, delivery)

    async def _deliver(self, name: str, delivery: Delivery) -> J:
        claiming = self._dir.ephemeral(
            f"claims/{name}", before=delivery.operations, undo=delivery.take_back
        )
        reading = self._client.spawn(self._read_behind_claim(name), "coord-read-item")
        try:
            with self._client.work.cleanups.expected():
                async with claiming as claim:
                    node = await outcome_of(reading)
                    if node.revision < claim.stat.czxid:
                        # The read came first, and may show an earlier item of the same name.
                        node = await self._read_behind_claim(name)
                    await self._client.copies.wait_current()
                    return self._job_of(claim, node, delivery)
        finally:
            reading.cancel()

    async def _read_behind_claim(self, name: str) -> Node:
        await asyncio.sleep(0)  # The claim's task starts after this one, and must send first.
        item = self._dir / f"items/{name}"
        return await self._client.get(item, level=ReadLevel.SESSION, timeout_s=math.inf)

    async def _is_due(self, due_ms: int) -> bool:
        if due_ms > self._time_ms and self._wait_s(due_ms) == 0:
            async with self._reading_clock:
                if due_ms > self._time_ms and self._wait_s(due_ms) == 0:
                    sent_ms = self._client.clock_ms()
                    self._time_ms = await cluster_time_ms(self._dir)
                    self._offset_ms = self._time_ms - sent_ms
        return due_ms <= self._time_ms

    def _wait_s(self, due_ms: int) -> float:
        return max(0.0, due_ms - self._client.clock_ms() - self._offset_ms) / 1_000
