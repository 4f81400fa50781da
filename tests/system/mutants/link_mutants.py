"""Bugs that only a slow link shows. The scenarios of ``tests.system.sim.slow_links`` notice
them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.system.mutants.mutant import Edit, Mutant
from tests.system.sim import slow_links
from tests.system.sim.slow_links import Site

_SNAPSHOTS: Final = "coord.raft.snapshots"
_REPLICATION: Final = "coord.raft.replication"

_PLANTED: Final[tuple[tuple[str, str, Callable[[Site], None], tuple[Edit, ...]], ...]] = (
    (
        "question-replaces-chunk",
        "a question about a chunk does not discard it",
        slow_links.by_snapshot,
        (
            Edit(_SNAPSHOTS, " and progress.pacer.is_idle:", ":"),
            Edit(_SNAPSHOTS, "min(remaining, size, raft", "min(remaining, raft"),
            Edit(_SNAPSHOTS, "queued = raft.chunk", "queued = None"),
        ),
    ),
    (
        "probe-repeats-entries",
        "entries that are on the link are not sent again",
        slow_links.from_a_new_leader,
        (
            Edit(
                _REPLICATION,
                "    on_heartbeat_round(raft, message)\n",
                "    on_heartbeat_round(raft, message)\n    progress.paused = False\n",
            ),
        ),
    ),
    (
        "partial-message-is-silence",
        "a message that is still arriving counts as contact",
        slow_links.by_log,
        (Edit("coord.raft.node", "election.leader_is_alive(self._raft, peer)", "pass"),),
    ),
    (
        "link-is-flooded",
        "the leader sends no more than the link delivers in a short time",
        slow_links.short_queue,
        (Edit("coord.raft.progress", "self.pacer.bytes >= self.pacer.window", "False"),),
    ),
    (
        "transfer-counts-as-stuck",
        "a leader stays while the voter that it waits for is catching up",
        slow_links.as_the_majority,
        (Edit("coord.raft.step", " or not raft.is_indispensable", " or True"),),
    ),
    (
        "log-compacted-under-follower",
        "a compaction does not add to what a follower must receive",
        slow_links.under_writes,
        (Edit("coord.node.core.housekeeping", "self._driver.raft.matches_in_contact()", "()"),),
    ),
    (
        "snapshot-deleted-under-transfer",
        "a snapshot is kept while it is being sent",
        slow_links.under_writes,
        (Edit("coord.node.core.housekeeping", "self._driver.raft.snapshots_in_transfer()", "()"),),
    ),
    (
        "late-read-index-ignored",
        "an answer counts although its request was repeated",
        slow_links.reads,
        (
            Edit(
                "coord.raft.read_index",
                "overdue = context",
                "_forward(raft, reads.forwarded.pop(context).read_ids)",
            ),
        ),
    ),
    (
        "write-forwarded-again",
        "a write that is on the link is not forwarded again",
        slow_links.forwarded_write,
        (
            Edit(
                "coord.node.core.forwarding",
                " and self._unapplied():",
                ":\n            self.resend()",
            ),
        ),
    ),
    (
        "transfer-abandoned-early",
        "a distant target has time to win its election",
        slow_links.handover,
        (Edit("coord.raft.transfer", "if _is_campaigning(raft) and", "if False and"),),
    ),
    (
        "chunks-sent-without-room",
        "no chunks are sent to a follower that cannot store them",
        slow_links.without_room,
        (
            Edit(
                "coord.store.recovery.snapshot_store",
                "if shortage:\n            self._storage",
                "if shortage and data:\n            self._storage",
            ),
            Edit(_SNAPSHOTS, "else TRIAL_BYTES", "else remaining"),
        ),
    ),
)

MUTANTS: Final = tuple(Mutant(name, (), rule, edits) for name, rule, _, edits in _PLANTED)
SCENARIOS: Final = {name: scenario for name, _, scenario, _ in _PLANTED}
