"""Identifier types and read consistency levels.

The identifiers are ``NewType`` integers, so that mypy distinguishes them.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NewType

Revision = NewType("Revision", int)
"""A Raft log index, which is also the zxid. It only increases."""

SessionId = NewType("SessionId", int)
"""The index of the entry that created the session; 0 means no session."""

Generation = NewType("Generation", int)
"""Grows with every attach of a session; a command of an older generation has no effect."""

Seq = NewType("Seq", int)
"""A write's number in its session, from 1. Apply accepts only the next number."""

NO_SESSION = SessionId(0)


class ReadLevel(IntEnum):
    """The consistency of a read.

    LINEARIZABLE reflects every write acknowledged before the read was sent. SESSION reflects at
    least everything that this session has seen. STALE returns the server's local state.
    """

    LINEARIZABLE = 0
    SESSION = 1
    STALE = 2
