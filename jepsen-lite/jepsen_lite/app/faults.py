"""Faults on a copy of the user's program.

The program's session timeout may be unknown, and a fault shorter than that timeout tests nothing.
A fault on the leading copy therefore waits for a takeover.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

from jepsen_lite.app import aiming, lost_jobs, sessions
from jepsen_lite.app.copies import Copy
from jepsen_lite.app.reports import Reports
from jepsen_lite.app.shutdown import KILL_AFTER_S
from jepsen_lite.checkers import exclusive
from jepsen_lite.checkers.exclusive_monitor import PAUSE_GRACE_S, Monitor, Work
from jepsen_lite.clusters.cluster import Cluster
from jepsen_lite.faults.catalogue import UnknownFaultError
from jepsen_lite.recorder import now_ns

TARGETS: Final = ("leader", "any")
STANDBY: Final = exclusive.STANDBY
"""The fault that restarts standbys. It runs first, because restarting a copy after a partition or
pause could hide that the copy stopped campaigning."""
STANDBY_SUMMARY: Final = "restart each copy of --app that does not lead (SIGTERM)"
SERVERS: Final = "servers"
"""Stands for all the faults on servers, which are injected together."""
DEFAULT: Final = (STANDBY, "app-partition", "app-term", "app-kill", "app-pause", "kill:leader")
FIRST_EFFECT_S: Final = 1.0
"""Time for the successor to use its fencing token before the old leader's fault is healed."""
_STANDBY_EXIT_S: Final = 3.0
"""The time from SIGTERM to SIGKILL in the STANDBY fault. A standby has no work to finish, and many
programs ignore SIGTERM while they wait for their lock."""
_REACT_S: Final = 2.0
"""The time for a connected copy to join the lock's queue, or to react to a change in that queue."""
_IGNORED_SIGTERM: Final = (
    f"had not exited {KILL_AFTER_S:g} s {exclusive.KILLED_AFTER_SIGTERM}; on SIGTERM, the"
    " program must stop its work and exit (in Python, use coord_client's run() or"
    " exit_on_sigterm(), and do not swallow CancelledError), and a launcher must forward it"
)


class Kind(NamedTuple):
    """A fault on a copy. ``heal`` is None if the fault ends the copy, which is then restarted."""

    summary: str
    inject: Callable[[Copy], None]
    heal: Callable[[Copy], None] | None = None


KINDS: Final = {
    "app-partition": Kind(
        "cut a copy of --app off from the cluster", Copy.disconnect, Copy.reconnect
    ),
    "app-term": Kind("stop a copy of --app (SIGTERM), then restart it", Copy.terminate),
    "app-kill": Kind("kill a copy of --app (SIGKILL), then restart it", Copy.kill),
    "app-pause": Kind(
        "pause a copy of --app before a write, then resume it", Copy.pause, Copy.resume
    ),
}
"""The faults that hit a single copy, in order of injection. The pause is last, because the checker
excuses overlapping work for a while after a pause, and could miss an overlap from a later fault."""


def select(faults: tuple[str, ...]) -> list[str]:
    """Return the faults that act on a copy, in order of injection. Raises UnknownFaultError."""
    known = [name + target for name in KINDS for target in ("", *(f":{each}" for each in TARGETS))]
    known.insert(0, STANDBY)
    for text in faults:
        if text.startswith("app") and text not in known:
            raise UnknownFaultError(
                f"unknown fault {text!r}; choose from {', '.join(KINDS)},"
                f" with the target {' or '.join(TARGETS)}, or {STANDBY}"
            )
    return [text for text in known if text in faults]


def is_healed(text: str) -> bool:
    """Whether the fault is a partition or pause, which the copy's processes may survive."""
    return KINDS[text.partition(":")[0]].heal is not None


def aims(text: str, monitor: Monitor) -> list[str | None]:
    """The values of --app-work at which to aim a fault, one after another.

    Each kind of work has its own code for a lost session, a stale write and a shutdown. A kill aims
    at leaders, because each turn shows that all the work is taken over from killed copies. It also
    aims at queue jobs, because only a kill during a job shows whether that job is lost.
    """
    if text == SERVERS:
        return monitor.leaderships()[:1]
    name, leaderships = text.partition(":")[0], monitor.leaderships()
    if name == "app-kill":
        targets = monitor.targets()
        return [it for it in targets if it in leaderships or lost_jobs.has_jobs(monitor, it)]
    return leaderships if name == STANDBY else monitor.targets()


def is_aimed(text: str, reports: Reports) -> bool:
    """Whether to delay this fault until the leader is about to write, to test fencing tokens."""
    monitor = reports.monitor
    return text in {"app-pause", "app-pause:leader"} and monitor.has_tokens(monitor.aim)


async def choose(
    text: str, copies: list[Copy], reports: Reports, rng: random.Random, timeout_s: float
) -> Copy | None:
    """Choose the target of a fault, or return None if no copy leads in time. The target may be
    stopped, so pass it to :func:`inject` or :func:`let_run`."""
    monitor = reports.monitor
    running = [copy for copy in copies if copy.tree]
    if text.endswith(":any") and running:
        # Avoid copies that have not resumed since a pause or partition: a restart would hide that
        # they stopped campaigning, or cannot write.
        return rng.choice([it for it in running if monitor.has_resumed(it.name)] or running)
    if leaders := [copy for copy in copies if monitor.leading(copy.name)]:
        return rng.choice(leaders)
    return await aiming.stop_at_work(copies, reports, timeout_s)


def let_run(copy: Copy) -> None:
    if copy.tree:
        copy.tree.resume()


async def inject(text: str, copy: Copy, reports: Reports, timeout_s: float) -> str:
    """Inject and heal a fault, and return a description of its effect. Return "" if ``copy`` was
    leading and no copy took over."""
    kind, exits = KINDS[text.partition(":")[0]], copy.exits
    forced_exits, since_ns = copy.forced_exits, now_ns()
    kind.inject(copy)
    works = reports.monitor.leading(copy.name)
    was_at_work, takeover = bool(works), _Takeover(copy, works, reports.monitor)
    if kind.inject is not Copy.pause:
        let_run(copy)
    if kind.heal is None:
        await reports.wait_until(lambda: copy.exits > exits, 2 * KILL_AFTER_S)
    if was_at_work:
        # After SIGTERM, a consumer may have finished its item, which then has no successor.
        is_over = takeover.of_any_work if kind.inject is Copy.terminate else takeover.of_same_work
        await reports.wait_until(is_over, timeout_s)
    evidence = takeover.of_any_work() if was_at_work else f"{copy.name} was not at work"
    # As in the STANDBY fault, a copy without work may ignore SIGTERM.
    if copy.forced_exits > forced_exits and takeover.has_worked():
        stalled_s, stall = reports.monitor.longest_stall({copy.name}, since_ns)
        cause = f"{stall}, {exclusive.MAY_BE_WHY} " if stalled_s > KILL_AFTER_S / 3 else ""
        reports.problem(f"{cause}{copy.name} {_IGNORED_SIGTERM}")
        evidence = evidence and f"{copy.name} had to be killed, and {evidence}"
    if kind.heal:
        await reports.sleep(FIRST_EFFECT_S if was_at_work else timeout_s / 2)
        if kind.inject is Copy.disconnect:
            await wait_alone(reports)
        kind.heal(copy)
    await wait_alone(reports)
    return evidence


def standbys(copies: list[Copy], reports: Reports) -> list[Copy]:
    """Return the waiting copies, except those that have not resumed since a pause or partition."""
    monitor = reports.monitor
    return [it for it in copies if monitor.has_resumed(it.name) and not monitor.leading(it.name)]


async def restart_standbys(
    copies: list[Copy], cluster: Cluster, reports: Reports, timeout_s: float, startup_s: float
) -> str:
    """Restart the standbys among ``copies`` one by one, and wait for their old sessions to end."""
    old = await sessions.holding(cluster, copies)
    # The aim is to make a standby see its predecessor in the lock's queue vanish. One copy that
    # rejoins in time is enough for that, so the restarts share a deadline to keep the run short.
    deadline_s = time.monotonic() + timeout_s

    async def restart(copy: Copy) -> None:
        exits = copy.exits
        copy.terminate(_STANDBY_EXIT_S)
        await reports.wait_until(lambda: copy.exits > exits, KILL_AFTER_S)
        if await reports.wait_until(lambda: copy.is_up, deadline_s - time.monotonic()):
            await reports.sleep(_REACT_S)
        await wait_alone(reports)

    restarted = []
    for copy in copies:
        if copy.tree and standbys([copy], reports) and not reports.is_decided:
            await restart(copy)
            restarted.append(copy.name)
    await wait_restarted(copies, old, cluster, reports, timeout_s, startup_s)
    return f"restarted {', '.join(restarted)}" if restarted else ""


async def wait_restarted(
    copies: list[Copy],
    old: list[dict[str, Any]] | None,
    cluster: Cluster,
    reports: Reports,
    timeout_s: float,
    startup_s: float,
) -> None:
    """Wait until the ``old`` sessions of ``copies`` own no znodes, and their new processes are up.
    Then allow ``startup_s`` more, because an old session may have held up a copy's start.

    A copy that does not campaign yet, or an old session in a lock's queue, would delay the next
    takeover until a paused copy's session has expired too. Its stale write would then fail even
    without a guard.
    """
    deadline_s = time.monotonic() + timeout_s
    if old is None:
        await reports.sleep(timeout_s / 2)
    elif not reports.is_decided:
        await sessions.wait_released(cluster, {each["session"] for each in old}, timeout_s)
    await reports.wait_until(lambda: all(it.is_up for it in copies), deadline_s - time.monotonic())
    await reports.sleep(startup_s + _REACT_S)
    await wait_alone(reports)


async def finish_aimed(
    held: aiming.Held, cluster: Cluster, reports: Reports, timeout_s: float
) -> str:
    takeover = _Takeover(held.copy, reports.monitor.leading(held.copy.name), reports.monitor)
    await aiming.write_late(held, cluster, reports, timeout_s)
    evidence = takeover.of_any_work()
    held.copy.resume()
    await wait_alone(reports)
    return evidence


class _Takeover:
    """Finds the copy that takes over ``works`` from ``copy``. The methods return "" if none has."""

    def __init__(self, copy: Copy, works: list[Work], monitor: Monitor) -> None:
        self._copy, self._exits = copy, copy.exits
        self._names = {work.begin.key for work in works}
        self._monitor, self._before = monitor, len(monitor.works)
        self._since_ns = now_ns()

    def has_worked(self) -> bool:
        """Whether the copy had any work when the fault began, or has begun some since."""
        works = (it for it in self._monitor.works if it.begin.process == self._copy.name)
        return any(it.end_ns > self._since_ns for it in works)

    def of_same_work(self) -> str:
        return self._first(lambda name: name in self._names)

    def of_any_work(self) -> str:
        """For a pattern, any matching name will do, because the copy may have finished its item."""
        matches = partial(self._monitor.matches, self._monitor.aim)
        return self.of_same_work() or self._first(matches)

    def _first(self, is_wanted: Callable[[object], bool]) -> str:
        has_restarted = self._copy.exits > self._exits
        for begin in (work.begin for work in self._monitor.works[self._before :]):
            if is_wanted(begin.key) and (begin.process != self._copy.name or has_restarted):
                return f"{begin.process} took over"
        return ""


async def wait_writes(text: str, reports: Reports, timeout_s: float) -> None:
    """Wait for the writes whose absence the fault ``text`` would hide.

    Work that writes once in a term need not write after a server fault, so a slow writer first gets
    the time for its second write. A restart would cure a leader that cannot write in its new term.
    """
    monitor = reports.monitor
    if text == SERVERS:
        works = set(monitor.written_once())
        await reports.wait_until(lambda: works.isdisjoint(monitor.written_once()), timeout_s)
    elif text != STANDBY and not is_healed(text) and len(monitor.named) < 2:  # Else it gets a turn.

        def unwritten() -> list[str]:
            leaders = (str(it.begin.process) for it in monitor.leading())
            return [it for it in leaders if monitor.must_write_again(it)]

        has_failed_before = monitor.aim in reports.overdue
        if not await reports.wait_until(lambda: has_failed_before or not unwritten(), timeout_s):
            reports.give_up(unwritten()[0], "unwritten", monitor.aim, timeout_s)


async def wait_alone(reports: Reports) -> None:
    """Wait a limited time for any overlap between copies to end, so that the next fault cannot hide
    it."""
    active = reports.monitor.active.values()
    await reports.wait_until(lambda: not any(it.successors for it in active), 2 * PAUSE_GRACE_S)
