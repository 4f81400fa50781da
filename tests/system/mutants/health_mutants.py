"""Bugs that make the health checks allow a stop after which no write succeeds."""

from __future__ import annotations

from typing import Final

from tests.system.mutants.mutant import one

_DIAGNOSIS: Final = "coord.health.diagnosis"
_HEALTH: Final = "coord.server.http.monitoring.health"
_STOPPING: Final = "coord.health.stopping"
_TESTS: Final = "coord.health.voter_tests"

MUTANTS: Final = (
    one(
        "lag-from-own-commit",
        (0,),
        "a server compares itself with the leader's commit index, not with its own",
        "coord.node.node",
        "self.lag_meter.answered(read_id, index, ",
        "self.lag_meter.answered(read_id, self.raft.commit, ",
        "rolling-restarts",
    ),
    one(
        "ready-for-ever",
        (0,),
        "evidence that a server has caught up expires",
        "coord.health.lag",
        "applied_ms is not None and now_ms <= self._proven_until_ms,",
        "not self._is_since_start,",
        "rolling-restarts",
    ),
    one(
        "answering-voter-counts",
        (0,),
        "the fault tolerance counts only voters that have caught up",
        _DIAGNOSIS,
        "it.joining, it.id in found.ready)",
        "it.joining, True)",
        "rolling-restarts",
    ),
    one(
        "unconnected-voters-count",
        (0,),
        "the voters that count could elect a leader among themselves",
        "coord.health.serving",
        "ready = holding - one_end(list(apart), voters, leader) - ",
        "ready = holding - ",
        "partial-restarts",
    ),
    one(
        "full-disk-is-ready",
        (0,),
        "a server that lacks space cannot stand in for one that has it",
        _HEALTH,
        " and not is_short_alone(shortage, refusal)",
        "",
        "rolling-restarts",
    ),
    one(
        "links-are-not-tested",
        (0,),
        "the voters that count exchange large messages",
        _TESTS,
        'if not (speeds := told.get("speeds")):',
        "if not (speeds := None):",
        "hidden-black-hole",
    ),
    one(
        "disks-are-not-tested",
        (0,),
        "the voters that count can sync, also in an idle cluster",
        _TESTS,
        'if told.get("shortage_cause", told.get("shortage")) == Cause.DISK:',
        "if True:",
        "hidden-stuck-disk",
    ),
    one(
        "old-link-test-counts",
        (0,),
        "a wait believes only the tests of a link that are newer than its start",
        _STOPPING,
        "return max(probe.lag_limit_ms, (link and link.age_ms) or 0)",
        "return 0",
        "hidden-black-hole",
    ),
    one(
        "old-disk-test-counts",
        (0,),
        "a wait believes only the tests of a disk that are newer than its start",
        _STOPPING,
        "(probe.tests.sync_age_ms or 0) <= now_ms - self._began_ms",
        "True",
        "hidden-stuck-disk",
    ),
)
