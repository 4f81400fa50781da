"""Identifier types and read consistency levels."""

from __future__ import annotations

from enum import IntEnum
from typing import NewType

Revision = NewType("Revision", int)
"""A Raft log index, which is also the zxid."""

SessionId = NewType("SessionId", int)
"""The index of the entry that opened the session, unless the session was imported from ZooKeeper or
created in read-only mode."""

Generation = NewType("Generation", int)
"""A counter that grows when a session is resumed on a new connection. A command of an older
generation has no effect."""

Seq = NewType("Seq", int)
"""A write's sequence number in its session. The state machine executes a session's writes in this
order, without gaps or repeats. The numbering restarts when a ZooKeeper client reconnects."""

NO_SESSION = SessionId(0)


class ReadLevel(IntEnum):
    """The consistency of a read."""

    LINEARIZABLE = 0
    """Reflects every write that was acknowledged to any client before the read was sent."""
    SESSION = 1
    """Reflects all that this session has written or seen, but can miss other clients' writes."""
    STALE = 2
    """Reflects what the connected server has applied. It works without a quorum."""
