"""Leadership transfer to a chosen voter, the target (dissertation §3.10).

The leader stops accepting proposals, so that the target can catch up and does not lose votes for
having a shorter log. Once the target has the whole log, the leader sends TimeoutNow. The target
then holds an election in a new term. Because it still needs a majority, a lost or late message
cannot produce two leaders in one term.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.raft.membership import RaftRefusal
from coord.raft.messages import TimeoutNow
from coord.raft.types import NO_NODE, NodeId

if TYPE_CHECKING:
    from coord.raft.progress import Progress
    from coord.raft.state import Raft


def begin(raft: Raft, target: NodeId) -> None:
    """Stop taking proposals and bring the target up to date. Raises RaftRefusal."""
    if not raft.is_leader:
        raise RaftRefusal("not_leader")
    if raft.transferee:
        raise RaftRefusal("transferring")
    if target == raft.id or target not in raft.electorate.incoming:
        raise RaftRefusal("not_another_voter")
    raft.transferee = target
    raft.transfer_elapsed = 0
    raft.note(f"transfers to {target}")
    continue_to(raft, raft.progress[target])


def continue_to(raft: Raft, progress: Progress) -> None:
    if progress.match == raft.log.last:
        raft.send(TimeoutNow(progress.id, raft.id, raft.incarnation, raft.term))
    else:
        raft.must_replicate = True


def tick(raft: Raft) -> None:
    """Abandon a transfer that takes too long, so that a failed target cannot block writes.

    The limit is the shortest election timeout. It is the longest election timeout instead if the
    target seems to be campaigning, because the target needs two round trips and may be distant. If
    writes resumed sooner, the target's log could fall behind and cost it the election.
    """
    if raft.transferee == NO_NODE:
        return
    raft.transfer_elapsed += 1
    if _is_campaigning(raft) and raft.transfer_elapsed < raft.config.election_ticks_max:
        return
    if raft.transfer_elapsed >= raft.config.election_ticks_min:
        raft.note(f"gives up the transfer to {raft.transferee}")
        raft.transferee = NO_NODE


def _is_campaigning(raft: Raft) -> bool:
    """Whether the target has the whole log and was heard from recently. Messages that arrived
    before the transfer do not count."""
    target = raft.progress.get(raft.transferee)
    if target is None or target.match < raft.log.last:
        return False
    return raft.now - target.last_heard < min(raft.transfer_elapsed, raft.config.election_ticks_min)
