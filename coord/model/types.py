"""Defines session ids and read consistency levels."""

from __future__ import annotations

from enum import IntEnum
from typing import NewType

SessionId = NewType("SessionId", int)
"""The index of the entry that created the session; 0 means no session."""

NO_SESSION = SessionId(0)


class ReadLevel(IntEnum):
    """The consistency of a read.

    LINEARIZABLE reflects every write acknowledged before the read was sent. SESSION reflects at
    least everything that this session has seen. STALE returns the server's local state.
    """

    LINEARIZABLE = 0
    SESSION = 1
    STALE = 2
