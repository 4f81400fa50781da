"""Snapshot transfer to a follower that needs entries which the leader has compacted (Raft §7).

The leader sends one chunk at a time, and the follower answers with the offset that it needs next.
A transfer begins with an empty chunk that asks for this offset. An interrupted transfer of the same
file can therefore resume, even after either server restarts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.raft.config import MIB
from coord.raft.election import leader_is_alive
from coord.raft.follower import acknowledge, require_remembered
from coord.raft.messages import InstallSnapshot, SnapshotProgress
from coord.raft.progress import ProgressState
from coord.raft.ready import SnapshotChunk
from coord.raft.types import NO_NODE, Index, SnapshotMeta
from coord.raft.violation import require

if TYPE_CHECKING:
    from coord.raft.pacing import Pacer
    from coord.raft.progress import Progress
    from coord.raft.state import Raft
    from coord.raft.types import NodeId

USUAL_CHUNK_BYTES: Final = MIB
CHUNK_WINDOWS: Final = 3
"""The chunk size on a slow link, as a multiple of the pacer's window (the bytes allowed in
transit). The link is idle for a round trip after each chunk, so smaller chunks would waste much of
its bandwidth."""
TRIAL_BYTES: Final = 4_096
"""The size limit of the first chunk after the leader has asked for the follower's offset. A
follower that has run out of disk space since it answered drops the chunk. A small chunk wastes
little bandwidth in that case."""


# Leader -------------------------------------------------------------------------------------


def begin(raft: Raft, progress: Progress) -> None:
    """Start sending the newest snapshot, or wait if no snapshot covers the compacted entries."""
    meta = raft.storage.snapshot()
    if meta is None or meta.index + 1 < raft.log.first:
        progress.become_probe()
        # ``begin`` is tried again after a heartbeat response, or when a new snapshot exists.
        progress.paused = True
        return
    progress.become_snapshot(meta)
    raft.note(f"sends snapshot {meta.index} to {progress.id}")
    _send(raft, progress, 0)


def _send(raft: Raft, progress: Progress, size: int) -> None:
    meta = progress.snapshot
    assert meta is not None
    progress.snapshot_silence = 0
    progress.snapshot_is_sending = size > 0
    progress.snapshot_whole = progress.snapshot_offset + size == meta.length
    progress.pacer.sent(meta.index, raft.reads.round, raft.now, size)
    raft.send(
        InstallSnapshot(
            progress.id,
            raft.id,
            raft.incarnation,
            raft.term,
            meta,
            progress.snapshot_offset,
            size,
            None,
        )
    )


def on_progress(raft: Raft, progress: Progress, message: SnapshotProgress) -> None:
    """Send the chunk that the follower asks for. After the last chunk, the leader waits for the
    follower to install the snapshot and acknowledge its index.

    An answer that requests the chunk in flight is late or a duplicate. It is ignored, so that the
    chunk is not sent twice.
    """
    meta = progress.snapshot
    if meta is None or meta.checksum != message.checksum or progress.snapshot_refused:
        return
    if message.failed:
        # The follower could not use the file, which may be corrupt on either server or damaged in
        # transit. The driver verifies the leader's copy. After a pause, ``tick`` starts over with
        # the newest snapshot.
        progress.pacer.answered(meta.index, 0, raft.now, raft.config.election_ticks_min)
        progress.snapshot_refused = True
        progress.snapshot_silence = 0
        raft.refused_snapshot = meta
        raft.note(f"{progress.id} refuses snapshot {meta.index}")
        return
    wanted = min(message.next_offset, meta.length)
    if progress.snapshot_is_sending and wanted == progress.snapshot_offset:
        return
    progress.pacer.answered(meta.index, 0, raft.now, raft.config.election_ticks_min)
    progress.snapshot_offset = wanted
    remaining = meta.length - progress.snapshot_offset
    if remaining or not progress.snapshot_whole:
        size = _chunk_bytes(progress.pacer) if progress.snapshot_is_sending else TRIAL_BYTES
        _send(raft, progress, min(remaining, size, raft.config.snapshot_chunk_bytes))


def _chunk_bytes(pacer: Pacer) -> int:
    """Choose the chunk size for a link.

    A transfer moves one chunk per round trip, so a distant follower may get larger chunks than
    usual. These are limited to ``pacer.window``, so that they delay a heartbeat no longer than
    pipelined entries can. For a nearby follower, larger chunks would only take more memory.
    """
    usual = min(CHUNK_WINDOWS * pacer.window, USUAL_CHUNK_BYTES)
    distant = min(pacer.window, pacer.fastest_ticks * USUAL_CHUNK_BYTES)
    return max(usual, distant)


def has_arrived(raft: Raft, progress: Progress) -> bool:
    """Whether the transfer can end. It can if the follower's log has reached the snapshot's index,
    or if the leader can send the missing entries from its own log."""
    assert progress.snapshot is not None
    return progress.match + 1 >= min(raft.log.first, progress.snapshot.index + 1)


def tick(raft: Raft) -> None:
    """Ask the follower of a stalled transfer which offset it needs next. If the follower refused
    the snapshot, restart the transfer after a pause.

    A transfer is not stalled while its chunk is on the link, however long that takes.
    """
    for progress in raft.progress.values():
        if progress.state is ProgressState.SNAPSHOT and progress.pacer.is_idle:
            progress.snapshot_silence += 1
            if progress.snapshot_refused:
                if progress.snapshot_silence >= raft.config.snapshot_pause_ticks:
                    begin(raft, progress)
            elif progress.snapshot_silence >= raft.config.snapshot_retry_ticks:
                _ask_again(raft, progress)


def _ask_again(raft: Raft, progress: Progress) -> None:
    """Ask the follower which offset it needs next.

    If the follower has confirmed no bytes, for example because its disk is full, switch to the
    newest snapshot. The leader then need not keep the old snapshot and the entries that follow it.
    """
    if progress.snapshot_offset or progress.snapshot == raft.storage.snapshot():
        _send(raft, progress, 0)
    else:
        begin(raft, progress)


def unavailable(raft: Raft, peer: NodeId) -> None:
    """Abandon a transfer whose file the driver cannot read. A heartbeat response restarts it."""
    progress = raft.progress.get(peer)
    if progress is not None and progress.state is ProgressState.SNAPSHOT:
        progress.become_probe()
        progress.paused = True


def available(raft: Raft) -> None:
    """Resume replication to the followers that were waiting for a snapshot to exist."""
    for progress in raft.progress.values():
        if progress.state is ProgressState.PROBE and progress.next < raft.log.first:
            progress.paused = False
    raft.must_replicate = raft.is_leader


# Follower -----------------------------------------------------------------------------------


def on_install_snapshot(raft: Raft, message: InstallSnapshot) -> None:
    """Queue a chunk for the driver only if its snapshot is needed and none is being installed."""
    leader_is_alive(raft, message.frm)
    meta = message.meta
    if raft.installing is not None:
        if raft.installing.checksum == meta.checksum:
            _report(raft, meta.checksum, meta.length, failed=False)
    elif not _is_superfluous(raft, meta):
        queued = raft.chunk
        # An empty chunk asks for the offset, and can also start the installation of a file that is
        # already complete. It must not replace a queued chunk of the same file, because the answer
        # to the queued chunk reports the offset anyway.
        if message.size or queued is None or queued.meta.checksum != meta.checksum:
            raft.chunk = SnapshotChunk(meta, message.offset, message.data or b"", message.done)


def _is_superfluous(raft: Raft, meta: SnapshotMeta) -> bool:
    """Whether this server already has the snapshot's last entry. If so, acknowledge the entry.

    Installing such a snapshot could discard later entries that the server has acknowledged, or move
    the state machine backwards. A log that lacks the snapshot's last entry can safely be replaced
    (Raft §7).
    """
    log = raft.log
    if meta.index > log.commit:
        if not log.matches(meta.index, meta.term):
            return False
        log.commit_to(meta.index)  # A snapshot contains only committed entries.
        raft.prune_configurations()
    require_remembered(raft, meta.index, meta.term)
    acknowledge(raft, raft.leader, log.commit)
    return True


def take_chunk(raft: Raft) -> SnapshotChunk | None:
    """Take the queued chunk for the next Ready, if it is still needed.

    Entries that arrived after the chunk may have made the snapshot superfluous, so the check is
    repeated. The last chunk sets ``installing``, which freezes the log until the driver reports the
    outcome. Otherwise the installation could discard entries acknowledged in the meantime.
    """
    chunk, raft.chunk = raft.chunk, None
    if chunk is None or _is_superfluous(raft, chunk.meta):
        return None
    if chunk.done:
        raft.installing = chunk.meta
    return chunk


def chunk_stored(raft: Raft, checksum: bytes, next_offset: int) -> None:
    meta = raft.installing
    if meta is not None and meta.checksum == checksum and next_offset < meta.length:
        # The last chunk has arrived, but bytes are still missing, so nothing is installed yet.
        raft.installing = None
    _report(raft, checksum, next_offset, failed=False)


def chunk_dropped(raft: Raft, checksum: bytes) -> None:
    """Handle a chunk that the driver could not store: cancel the snapshot's pending installation,
    if any. The leader gets no answer and retries later."""
    if raft.installing is not None and raft.installing.checksum == checksum:
        raft.installing = None


def chunk_failed(raft: Raft, checksum: bytes) -> None:
    """Tell the leader that the file is unusable and has been deleted."""
    chunk_dropped(raft, checksum)
    _report(raft, checksum, 0, failed=True)


def _report(raft: Raft, checksum: bytes, offset: int, *, failed: bool) -> None:
    if raft.leader in (NO_NODE, raft.id):
        return
    raft.send(
        SnapshotProgress(
            raft.leader, raft.id, raft.incarnation, raft.term, checksum, offset, failed
        )
    )


def installed(raft: Raft, meta: SnapshotMeta) -> None:
    """Reset the log and configuration to the snapshot that the driver has installed."""
    require(
        meta.index > raft.log.commit and not raft.is_leader,
        "snapshot-moves-forward",
        f"installed {meta.index} over {raft.log.commit} as {raft.role.value}",
    )
    raft.installing = None
    # The log writes in flight and the queued acknowledgement refer to the discarded log, so they
    # must not mark any entry of the new log as durable.
    for record in raft.outstanding:
        record.last = Index(0)
    raft.pending_ack = None
    raft.log.restore(meta.index, meta.term)
    raft.restore_configuration(meta.membership, meta.index)
    # The driver stored the membership when it installed the snapshot, so the next Ready need not
    # ask for that again.
    raft.membership_changed = False
    raft.note(f"installed snapshot {meta.index}")
    if raft.leader not in (NO_NODE, raft.id):
        acknowledge(raft, raft.leader, meta.index)
