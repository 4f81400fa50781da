"""Finds log entries that raise the feature level but lack a required barrier.

After a downgrade, an old release may apply an entry that raises the level beyond what the release
supports. It would then misread the entries that follow. To prevent this, a *barrier*
(``commands.level_barrier``) precedes that entry. A barrier is a no-op command that the old
release does not know, so the release stops there.
"""

from __future__ import annotations

from typing import Final

from coord.model import commands
from coord.model.features import FEATURE_LEVEL
from coord.model.limits import MIB
from coord.raft.types import Index
from coord.store.log.raft_log import RaftLog

_BARRIERS: Final = {
    commands.raise_feature_level(level): barrier
    for level in range(FEATURE_LEVEL + 1)
    if (barrier := commands.level_barrier(level))
}
"""Maps a command that raises the feature level to the barrier command that must precede it."""
_RAISE_BYTES_MAX: Final = commands.STAMP.size + max(map(len, _BARRIERS))


def lacks_barrier(log: RaftLog, first: int, last: int) -> bool:
    """Whether an entry in first..last raises the feature level but lacks a required barrier. The
    barrier must directly precede that entry and be in the range too. Raises CorruptionError."""
    previous = b""
    while first <= last:
        for entries in log.slices(Index(first), Index(last), MIB):
            # Commands that raise the level are short. To keep startup fast, skip a batch without
            # short entries. Still read its last entry, which may be a barrier for the next batch.
            may_raise = min(map(len, entries.payloads)) <= _RAISE_BYTES_MAX
            for payload in entries.payloads if may_raise else entries.payloads[-1:]:
                command = payload[commands.STAMP.size :]
                if command in _BARRIERS and previous != _BARRIERS[command]:
                    return True
                previous = command
            first = entries.last + 1
    return False
