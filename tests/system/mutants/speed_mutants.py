"""Bugs that only a slow server shows. The scenarios of ``tests.system.sim.slow_servers``,
``regions`` and ``shared_pauses`` notice them."""

from __future__ import annotations

from typing import Final

from tests.system.mutants.mutant import Edit, Mutant

_GUARD: Final = "coord.node.core.speed_guard"
_MONITOR: Final = "coord.node.core.speed_monitor"
_SPEEDS: Final = "coord.health.speeds"
_EXPIRY: Final = "coord.session.expiry"
_TRACKER: Final = "coord.session.tracker"

_MAJORITY_WORKS: Final = "return len(working) > len(self.voters) // 2"
_AGES_UNCONFIRMED: Final = Edit(_EXPIRY, " or not self.is_confirmed:", ":")
_NO_EXCUSE: Final = Edit(_EXPIRY, "self._tracker.excuse(server, now_ms)", "pass")
_REFUSAL_IS_SILENCE: Final = Edit(
    "coord.node.gateway.sessions.attach",
    "self._count_as_heartbeat(request)\n                self._without_quorum(",
    "self._without_quorum(",
)

_PLANTED: Final[tuple[tuple[str, str, str, tuple[Edit, ...]], ...]] = (
    (
        "slow-leader-stays",
        "a leader that is much slower than another voter hands over",
        "leader-cpu",
        (Edit(_GUARD, "elif self._may_transfer:", "elif False:"),),
    ),
    (
        "clogged-leader-stays",
        "a leader that cannot commit leaves if another voter could",
        "handover-off-stuck",
        (Edit(_GUARD, "not self._is_replaceable(led))", "True)"),),
    ),
    (
        "clogged-links-kept",
        "a leader that resigns discards the data for which its followers wait",
        "leader-narrow-uplink",
        (Edit(_MONITOR, "self._transport.reset(node)", "pass"),),
    ),
    (
        "unheard-follower-not-excused",
        "a leader that doubts its links spares the sessions of a silent follower",
        "unheard-follower",
        (Edit("coord.node.node", "if self.speed_guard.has_rival:", "if False:"),),
    ),
    (
        "one-slow-link-ignored",
        "a leader hands over to a voter that serves more of the others well",
        "one-link-latency",
        (Edit(_SPEEDS, "if len(lost) < len(missed) else", "if False else"),),
    ),
    (
        "slow-follower-campaigns-first",
        "a slow leader is not succeeded by another slow voter",
        "slow-successor",
        (Edit("coord.raft.election", "len(others) if is_slow else 0", "0"),),
    ),
    (
        "election-timeout-fixed",
        "the election timeout grows after failed elections",
        "dead-leader-slow-disk",
        (Edit("coord.raft.state", "max(0, self.leaderless_terms - 1)", "0"),),
    ),
    (
        "busy-leader-leaves",
        "a leader is compared with what the others would do under its load",
        "all-uplinks",
        (Edit(_SPEEDS, "max(it.load_bytes for it in self._ends(self.leader, follower))", "0"),),
    ),
    (
        "no-back-off",
        "a handover that did not help is not repeated soon",
        "slow-role",
        (Edit(_GUARD, "self._clock.monotonic_ms() + TRIAL_MS", "0"),),
    ),
    (
        "back-off-after-every-handover",
        "a handover that helped does not delay the next",
        "two-faults",
        (Edit(_GUARD, "monotonic_ms() + TRIAL_MS", "monotonic_ms() + BACKOFF_MS"),),
    ),
    (
        "operators-transfer-undone",
        "a leader that an operator chose stays with the delays that it had",
        "operators-choice-latency",
        (Edit(_GUARD, "min(survey.commit_ms(), BLOCKED_MS),", "0,"),),
    ),
    (
        "operators-transfer-is-final",
        "a leader that an operator chose still leaves after a real fault",
        "operators-choice-latency",
        (Edit(_GUARD, "min(survey.commit_ms(), BLOCKED_MS),", "BACKOFF_MS,"),),
    ),
    (
        "auto-transfer-always-on",
        "a setting turns voluntary handovers off",
        "handover-off-latency",
        (Edit(_GUARD, "= settings.auto_transfer", "= True"),),
    ),
    (
        "sessions-age-while-refused",
        "a session does not expire because slow links keep its heartbeats from the leader",
        "long-refusal",
        (_REFUSAL_IS_SILENCE,),
    ),
    (
        "sessions-age-while-unconfirmed",
        "sessions do not age while no majority confirms the leader",
        "unconfirmed-leader",
        (_AGES_UNCONFIRMED, _NO_EXCUSE),
    ),
    (
        "sessions-age-while-cut-off",
        "sessions do not age while their server cannot report them",
        "cut-off-follower",
        (_NO_EXCUSE,),
    ),
    (
        "slow-server-excuses-all-sessions",
        "a slow server does not delay the expiry of other servers' sessions",
        "follower-downlink",
        (Edit(_TRACKER, "self._excused_ms.get(row.server,", "self._excused_ms.get(ANY_SERVER,"),),
    ),
    (
        "sessions-excused-for-ever",
        "a slow server delays the expiry of a session only for a limited time",
        "full-links",
        (Edit(_TRACKER, "min(wanted_ms, extension_ms_max(row.timeout_ms))", "wanted_ms"),),
    ),
    (
        "late-batch-closes-all",
        "each ZooKeeper connection is judged by its own timeout",
        "narrow-links",
        (Edit("coord.node.gateway.sessions.unconfirmed", "late_ms >= LATE_MS_MAX:", "True:"),),
    ),
    (
        "late-confirmation-ignored",
        "a confirmation of heartbeats counts however late it is",
        "five-continents",
        (Edit("coord.session.heartbeats", ">= UNACKNOWLEDGED_MAX:", ">= 3:"),),
    ),
    (
        "full-links-stop-the-clock",
        "sessions age while a majority confirms the leader late",
        "full-links",
        (
            Edit(
                "coord.node.gateway.sessions.liveness",
                "self._driver.accepts_proposals and not has_stopped",
                "False",
            ),
        ),
    ),
    (
        "extension-ignores-the-timeout",
        "extensions keep a dead session for about twice its timeout at most",
        "full-links",
        (Edit(_TRACKER, "3 * timeout_ms // 4", "EXTENSION_MS_CEILING"),),
    ),
    (
        "needed-server-gives-way",
        "a server with a stuck disk keeps its clients if the others cannot commit without it",
        "short-pause",
        (Edit(_SPEEDS, _MAJORITY_WORKS, "return True"),),
    ),
    (
        "needed-leader-steps-down",
        "a leader with a stuck disk stays if the others cannot commit without it",
        "single-server-pause",
        (Edit("coord.raft.step", " or raft.disk_is_needed", ""),),
    ),
    (
        "stuck-server-is-always-needed",
        "a server whose disk stays stuck gives way once the others can commit again",
        "follower-stays-stuck",
        (Edit(_SPEEDS, _MAJORITY_WORKS, "return False"),),
    ),
)

MUTANTS: Final = tuple(Mutant(name, (), rule, edits) for name, rule, _, edits in _PLANTED)
SCENARIOS: Final = {name: scenario for name, _, scenario, _ in _PLANTED}
