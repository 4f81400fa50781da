"""Moves leadership or clients away from a server whose disk is full, stuck or failing.

A server whose log writes hang gives way only if the other voters can commit without it. Otherwise
it is *needed*, as when shared storage pauses for all servers. No other server could then serve its
clients better, and no election could finish, because a vote must reach the disk. A needed server
therefore keeps its leadership, its connections and its readiness, and lets writes wait.

The other voters' disks are judged by the test writes that they report in their pings. The commit
index is no evidence: under load, a shared pause can leave one server an entry behind the others.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.health.lag import SLACK_MS
from coord.model.limits import TICK_MS

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.health.lag import Lag
    from coord.node.core.driver import Driver
    from coord.node.core.space_tracker import SpaceTracker
    from coord.node.core.speed_monitor import SpeedMonitor
    from coord.node.core.watched_log import WatchedLog
    from coord.node.gateway.gateway import Gateway
    from coord.node.ports import Clock
    from coord.node.settings import NodeSettings

INQUIRY_SHARE: Final = 4
"""A server asks the voters to test their disks once its own has stalled for this fraction of the
time in which it needs a verdict. That leaves their tests time to show a pause."""


class DiskGuard:
    def __init__(
        self,
        settings: NodeSettings,
        driver: Driver,
        log: WatchedLog,
        spaces: SpaceTracker,
        speeds: SpeedMonitor,
        gateway: Gateway,
        clock: Clock,
        lag: Callable[[], Lag],
    ) -> None:
        self._stuck_ms = settings.raft.stuck_commit_ticks * TICK_MS
        self._verdict_ms = min(self._stuck_ms, SLACK_MS)
        """The length of a stall by which the verdict must be right. After SLACK_MS, the stall can
        make the server unready."""
        self._driver = driver
        self._log = log
        self._spaces = spaces
        self._speeds = speeds
        self._gateway = gateway
        self._clock = clock
        self._lag = lag
        self._is_needed = False
        """The verdict on the latest stall. It outlasts that stall, as do the results of the test
        writes, which would otherwise make this server unready just after a shared pause."""
        self._needed_until_ms = 0
        """A shared pause does not end on all disks at once. The last server to recover has the same
        time as one whose disk hangs alone, counted from when the others could commit again."""
        self._others_fast_ms = self._excused_until_ms = 0
        self.apply_stalls = 0

    @property
    def log_is_stuck(self) -> bool:
        """Whether a log write of any kind has hung for ``raft.stuck_commit_ms``."""
        return self._log.stalled_ms >= self._stuck_ms

    @property
    def is_needed(self) -> bool:
        """Whether this server carries on despite a stuck or slow log. A server that cannot write
        its tree never does, because it could not serve even if the others committed."""
        return self._is_needed and not self._driver.applier.is_stuck

    @property
    def excuses_lag(self) -> bool:
        """Whether this server is needed, and had caught up until its disk stalled."""
        return self.is_needed and self._clock.monotonic_ms() < self._excused_until_ms

    def tick(self, count: int) -> None:
        """Time the log's writes, and tell Raft whether they hang. Call this before Raft's ticks."""
        self._log.tick(count)
        self._driver.raft.set_disk_stuck(is_stuck=self.log_is_stuck)

    def check_space(self) -> None:
        """Transfer leadership if this disk is full, because a failed log write would stop the
        server.

        The successor must have space. Otherwise servers with full disks would keep passing
        leadership on, and sessions would never expire, because each new leader restarts all session
        timeouts.
        """
        if self._driver.is_leader and not self._spaces.has_space:
            self._driver.hand_over(self._spaces.unfit())

    def check_log(self) -> None:
        """Disconnect clients while log writes hang, unless this server is needed, so that they move
        to another server. This is called repeatedly, because some clients reconnect to this one."""
        stalled_ms, raft = self._log.stalled_ms, self._driver.raft
        if stalled_ms < self._verdict_ms // INQUIRY_SHARE:
            raft.set_disk_needed(is_needed=False)
            return
        now_ms = self._clock.monotonic_ms()
        self._judge(stalled_ms, now_ms)
        raft.set_disk_needed(is_needed=self._is_needed)
        if not self._is_needed:
            self._excused_until_ms = 0
            if self.log_is_stuck:
                self._gateway.end_all(
                    "draining", "this server's disk is not responding; reconnect to another"
                )
            return
        lag, is_long = self._lag(), stalled_ms >= SLACK_MS
        # A pause can be older than the stall, because a disk stalls only at its next write.
        is_paused = is_long or min(lag.ms, lag.still_ms) >= SLACK_MS
        if (is_paused and lag.is_caught_up) or (is_long and self.excuses_lag):
            self._excused_until_ms = now_ms + lag.limit_ms

    def _judge(self, stalled_ms: int, now_ms: int) -> None:
        """Decide whether this server is needed. A short stall is judged as if it had lasted
        ``_verdict_ms``, so that Raft has the verdict when it does."""
        can_commit, verdict_ms = self._speeds.others_can_commit, self._verdict_ms
        if can_commit(verdict_ms):
            self._others_fast_ms = now_ms
        # Compare only the time since the others were last fast. If their disks paused later than
        # this one, they would otherwise always seem faster.
        compared_ms = min(stalled_ms, now_ms - self._others_fast_ms)
        # The stall is shared if the verdict would still hold after twice that time. Voters that are
        # only somewhat slow do not extend the wait for a disk that hangs alone.
        is_shared = not can_commit(max(compared_ms, 2 * verdict_ms))
        if is_shared:
            self._needed_until_ms = now_ms + verdict_ms
        is_needed = not can_commit(max(compared_ms, verdict_ms))
        self._is_needed = is_needed or now_ms < self._needed_until_ms
        # Ask for new tests only to notice that the others have recovered, or to confirm that this
        # server should give way. On equally slow disks, constant tests would delay real writes.
        if self._is_needed if stalled_ms >= verdict_ms else not is_shared:
            self._speeds.inquire()

    def on_apply_stalled(self) -> None:
        """Transfer leadership and disconnect clients, because this server cannot apply the log."""
        self.apply_stalls += 1
        self._driver.hand_over()
        self._gateway.end_all("draining", "this server cannot write its tree; reconnect to another")
