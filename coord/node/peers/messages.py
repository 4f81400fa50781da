"""Defines the peer messages outside Raft: forwarded writes, session heartbeats, admin calls.

On the wire each is ``[tag, *fields]``, like Raft's own (``coord.raft.wire``); tags start at 100.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple


class Forward(NamedTuple):
    """Commands from the sender's gateway, for the leader to propose in this order."""

    commands: list[bytes]


class ForwardRefused(NamedTuple):
    """The reply to a ``Forward`` that could not be proposed. ``term`` is the refusing server's."""

    term: int


class SessionHeartbeats(NamedTuple):
    """A gateway's report to the leader of the sessions whose clients have been in contact.

    ``batch`` identifies the report. ``pairs`` holds (session, milliseconds since the contact).
    ``term`` is the sender's term when it made the report, or 0 if it runs an older release.
    ``has_space`` says whether the sender has disk space, and ``fits_without_history`` whether it
    would accept writes if its history were dropped.
    """

    batch: int
    pairs: list[list[int]]
    has_space: bool = True
    term: int = 0
    fits_without_history: bool = False


class SessionHeartbeatsConfirmed(NamedTuple):
    """The leader has extended the deadlines of the batch's sessions, except the ``refused`` ones.
    ``has_space`` says whether enough members have disk space for the cluster to accept writes."""

    batch: int
    refused: list[int]
    has_space: bool = True


class AdminCall(NamedTuple):
    """An admin request that is passed on to another server. ``call`` identifies the answer."""

    call: int
    op: int
    arguments: dict[str, Any]


class AdminAnswer(NamedTuple):
    """The answer to an ``AdminCall``: code 0 and a body, or an error code and a message."""

    call: int
    code: int
    message: str
    body: list[Any]


class DigestSample(NamedTuple):
    """A node's state digest after applying the entry at ``revision``."""

    revision: int
    digest: int


PeerMessage = (
    Forward
    | ForwardRefused
    | SessionHeartbeats
    | SessionHeartbeatsConfirmed
    | AdminCall
    | AdminAnswer
    | DigestSample
)

PEER_TYPES: Final[dict[int, type[PeerMessage]]] = {
    100: Forward,
    101: ForwardRefused,
    102: SessionHeartbeats,
    103: SessionHeartbeatsConfirmed,
    104: AdminCall,
    105: AdminAnswer,
    106: DigestSample,
}
_TAGS: Final = {cls: tag for tag, cls in PEER_TYPES.items()}

_SHAPES: Final[dict[int, tuple[type, ...]]] = {
    100: (list,),
    101: (int,),
    102: (int, list, bool, int, bool),
    103: (int, list, bool),
    104: (int, int, dict),
    105: (int, int, str, list),
    106: (int, int),
}
assert _SHAPES.keys() == PEER_TYPES.keys()


def to_wire(message: PeerMessage) -> tuple[Any, ...]:
    return (_TAGS[type(message)], *message)


def from_wire(fields: list[Any]) -> PeerMessage:
    """Inverse of :func:`to_wire`. Raises ValueError on anything malformed.

    Trailing fields may be missing if they have a default; unknown ones are ignored.
    """
    tag = fields[0] if fields else None
    shape = _SHAPES.get(tag) if isinstance(tag, int) else None
    if not isinstance(tag, int) or shape is None:
        raise ValueError(f"peer message with unknown tag: {tag!r}")
    cls, values = PEER_TYPES[tag], fields[1 : len(shape) + 1]
    if len(values) < len(shape) - len(cls._field_defaults):
        raise ValueError(f"peer message {tag} has only {len(values)} fields")
    for value, wanted in zip(values, shape, strict=False):
        if type(value) is not wanted:
            raise ValueError(f"peer message {tag}: {type(value).__name__} for {wanted.__name__}")
    if tag == 100 and not set(map(type, fields[1])) <= {bytes}:
        raise ValueError("forwarded commands must be bytes")
    if tag == 102 and not all(_is_int_pair(pair) for pair in fields[2]):
        raise ValueError("session heartbeats must be pairs of integers")
    return cls(*values)


def _is_int_pair(value: object) -> bool:
    return isinstance(value, list) and len(value) == 2 and all(type(x) is int for x in value)
