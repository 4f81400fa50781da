"""Pauses a copy of the program just before a write, which then carries a stale fencing token.

The copy is paused when it announces the write in an ``attempt`` report. Another copy then takes
over. If the first copy were simply resumed, three things could prevent its write or hide the
outcome, and so conceal that the program does not check the token:

- Writes to coord fail once the session has expired. The tester therefore forces the takeover by
  deleting a native session's ephemeral znodes, and leaves the session open. A ZooKeeper session is
  left to expire. If the outcome is then unknown, the tester tries again and resumes the writing
  thread last, so that the client can first open a new session.
- The client cancels the work when it learns that it has lost its lock. The tester therefore delays
  that notification, to deliver it with the reply to the write.
- A wrapper such as ``coord elect`` kills the writing process. The tester therefore resumes the
  wrapper later.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from jepsen_lite.app import sessions, threads
from jepsen_lite.app.copies import Copy
from jepsen_lite.app.processes import ProcessTree, status_of, threads_of
from jepsen_lite.app.reports import POLL_S, Reports
from jepsen_lite.app.tripwire import Tripwire
from jepsen_lite.checkers.exclusive_monitor import HARNESS, Work
from jepsen_lite.clusters.cluster import Cluster
from jepsen_lite.history import Op

OUTCOME_WITHIN_S: Final = 5.0
_LOOK_FOR_THREADS_S: Final = 0.25
_STOP_WITHIN_S: Final = 0.5
_QUICK_POLL_S: Final = 0.001
"""The polling interval while reports follow each other closely. Each of them stops the program."""
_BURST_S: Final = 1.0
_BURST_STOPS: Final = 30
"""If the program is stopped more than this often within _BURST_S, it then runs undisturbed for as
long. With many busy shards it would otherwise fall behind until its sessions expired."""
_SEND_S: Final = 0.15
"""How long a copy keeps running after it has sent a request. Replies are withheld meanwhile, so
the copy's connection would time out if this were much longer."""
_REPLY_S: Final = 0.5
_NEW_SESSION_S: Final = 5.0


class Held(NamedTuple):
    """A copy that is stopped after a report about ``work``, such as the ``attempt`` of a write."""

    copy: Copy
    tree: ProcessTree
    work: Work
    report: Op


_Find = Callable[[list[Copy]], Held | None]
"""A function that chooses the copy to keep stopped, or returns None. It is called while all copies
are stopped, with the list of those that have certainly not run since their latest report."""


async def hold_at_write(copies: list[Copy], reports: Reports, within_s: float) -> Held | None:
    """Pause a leader as it announces a write with a token. Return None if none is caught.

    A copy is held only if it certainly stopped before making the announced write. Otherwise a write
    made before the pause would wrongly look stale.
    """
    monitor, before = reports.monitor, reports.monitor.writes.attempts
    passed: list[Op | None] = []

    def find(caught: list[Copy]) -> Held | None:
        for copy in caught:
            for work in monitor.leading(copy.name):
                attempt = work.attempt
                if copy.tree and attempt and attempt.value is not None and attempt not in passed:
                    return Held(copy, copy.tree, work, attempt)
        passed[:] = [work.attempt for work in monitor.leading()]
        return None

    if held := await _stop_one(copies, reports, within_s, find):
        held.copy.pause()
        held.copy.mark("hold", held.report.key, held.report.value)
    elif not reports.is_decided:
        has_written = monitor.writes.attempts > before
        reports.mark(HARNESS, "miss", None, "slipped" if has_written else "no-write")
    return held


async def stop_at_work(copies: list[Copy], reports: Reports, within_s: float) -> Copy | None:
    """Wait until a copy leads, and return it with its processes stopped. A short item or scheduled
    run would otherwise be over before a fault could strike it."""

    def find(_: list[Copy]) -> Held | None:
        for copy in copies:
            if copy.tree and (works := reports.monitor.leading(copy.name)):
                return Held(copy, copy.tree, works[0], works[0].begin)
        return None

    held = await _stop_one(copies, reports, within_s, find)
    return held.copy if held else None


async def _stop_one(
    copies: list[Copy], reports: Reports, within_s: float, find: _Find
) -> Held | None:
    """Return what ``find`` selects. Only that copy is left stopped."""
    held = None
    try:
        with contextlib.closing(Tripwire(reports.path.parent)) as wire:
            held = await _catch(wire, copies, reports, time.monotonic() + within_s, find)
    finally:
        for copy in copies:
            if copy.tree and not (held and held.copy is copy):
                copy.tree.resume()
    return held


async def _catch(
    wire: Tripwire, copies: list[Copy], reports: Reports, deadline_s: float, find: _Find
) -> Held | None:
    """Let ``wire`` stop the copies at each report, and resume them unless ``find`` selects one."""
    is_sure = has_tripped = False
    burst_ends_s, stops = time.monotonic() + _BURST_S, 0
    while time.monotonic() < deadline_s and not reports.is_decided:
        trees = {copy: copy.tree for copy in copies if copy.tree}
        are_stopped = await _stop(list(trees.values()))
        reports.read()
        caught = [copy for copy, tree in trees.items() if wire.covers(tree.known)]
        if held := find(caught if is_sure and has_tripped else []):
            return held
        # A thread that has not halted may be writing a report. Resuming the copies below could
        # cancel the SIGSTOP for that report, so the next stop may come after the write.
        is_sure = are_stopped
        wire.close()  # Free the file descriptors of threads that have ended.
        stops += 1
        is_burst_over = time.monotonic() > burst_ends_s
        must_rest = is_burst_over and stops > _BURST_STOPS
        if not must_rest:
            for tree in trees.values():
                wire.cover(tree.known)
        for tree in trees.values():
            tree.resume()
        if must_rest:
            is_sure = False
            await reports.sleep(_BURST_S)
        else:
            has_tripped = await _wait_tripped(wire, copies, deadline_s) or has_tripped
        if is_burst_over:
            burst_ends_s, stops = time.monotonic() + _BURST_S, 0
    return None


async def _stop(trees: list[ProcessTree]) -> bool:
    """Stop all processes, and return whether all their threads have come to a halt."""
    deadline_s = time.monotonic() + _STOP_WITHIN_S
    while True:
        for tree in trees:
            tree.pause()
        threads = [each for t in trees for pid in t.known for each in threads_of(pid).values()]
        are_stopped = all(thread.state in "Tt" for thread in threads)
        if are_stopped or time.monotonic() > deadline_s:
            return are_stopped
        await asyncio.sleep(_QUICK_POLL_S)


async def _wait_tripped(wire: Tripwire, copies: list[Copy], deadline_s: float) -> bool:
    """Return True once a process is stopped. Return False at the deadline, or on finding a thread
    that ``wire`` does not cover."""
    began_s = looked_s = time.monotonic()
    while time.monotonic() < deadline_s:
        await asyncio.sleep(_QUICK_POLL_S if time.monotonic() < began_s + POLL_S else POLL_S)
        trees = [copy.tree for copy in copies if copy.tree]
        statuses = (status_of(pid) for tree in trees for pid in tree.known)
        if any(status and status.state == "T" for status in statuses):
            return True
        if time.monotonic() > looked_s + _LOOK_FOR_THREADS_S:
            looked_s = time.monotonic()
            if not all(wire.covers(tree.known) for tree in trees):
                break
    return False


def needs_second_try(reports: Reports) -> bool:
    figures = reports.monitor.writes.aimed
    has_outcome = figures["stale_writes_refused"] or reports.is_decided
    return figures["stale_writes_tried"] == 1 and not has_outcome


async def write_late(held: Held, cluster: Cluster, reports: Reports, timeout_s: float) -> None:
    """Let another copy take over, and then let the held copy make its write and pause again."""
    copy, tree, work, attempt = held
    writers = tree.groups_writing(reports.path)
    writes = reports.monitor.writes
    is_second_try = needs_second_try(reports)

    def has_successor_written() -> bool:
        latest = writes.latest.get(attempt.key)
        return latest is not None and latest.complete_ns > attempt.complete_ns

    def is_over() -> bool:
        return work.attempt is not attempt or copy.tree is not tree or reports.is_decided

    async def run_until_request() -> None:
        """Run the copy until it sends a request, the write is over or time runs out, then pause it.
        The withheld replies are released during the pause, so the copy receives them together."""
        sent_bytes = copy.sent_bytes
        tree.resume(writers)
        await reports.wait_until(
            lambda: is_over() or copy.sent_bytes > sent_bytes, OUTCOME_WITHIN_S
        )
        await reports.wait_until(is_over, _SEND_S)
        tree.pause()
        await reports.wait_until(is_over, _REPLY_S)

    with copy.replies_delayed():
        if deposed := await sessions.depose(cluster, copy):
            copy.mark("depose")
        if await reports.wait_until(lambda: work.successors or has_successor_written(), timeout_s):
            await reports.wait_until(has_successor_written, timeout_s)
        copy.mark("proceed", attempt.key, attempt.value)
        deadline_s = time.monotonic() + OUTCOME_WITHIN_S
        is_writer_last = is_second_try and not deposed
        if not is_writer_last:
            await run_until_request()
    if is_writer_last:
        with threads.writer_held(writers, reports.path) as is_held:
            if is_held:
                tree.resume(writers)
                await reports.wait_until(is_over, _NEW_SESSION_S)
                tree.pause()
            else:
                reports.mark(HARNESS, "miss", None, "no-ptrace")
    # Repeat, because a client that was paused for seconds may reconnect and resend its write.
    while not is_over() and time.monotonic() < deadline_s:
        with copy.replies_delayed():
            await run_until_request()
    if not is_over():
        tree.resume(writers)
        await reports.wait_until(is_over, OUTCOME_WITHIN_S)
        tree.pause()
    # A correct program may not notice that its ephemeral znodes are gone until its session expires.
    if deposed and not (
        reports.is_decided or await sessions.wait_ended(cluster, deposed, timeout_s)
    ):
        reports.abandon(
            f"the session of the paused {copy.name} did not expire within {timeout_s:g} s;"
            " raise --app-timeout"
        )
