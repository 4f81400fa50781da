"""Node-to-node messages on the wire."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest

from coord.node.peers.messages import (
    AdminAnswer,
    AdminCall,
    DigestSample,
    Forward,
    ForwardRefused,
    Handover,
    PeerMessage,
    Ping,
    Pong,
    SessionHeartbeats,
    SessionHeartbeatsConfirmed,
    from_wire,
    to_wire,
)

SAMPLES: list[PeerMessage] = [
    Forward([b"a", b"b"]),
    ForwardRefused(7),
    SessionHeartbeats(3, [[1, 20], [2, 0]], has_space=False, fits_without_history=True),
    SessionHeartbeats(4, [], absent=[[7, 2]]),
    SessionHeartbeatsConfirmed(4, [], suspects=[[7, 2]]),
    SessionHeartbeatsConfirmed(3, [2], has_space=False),
    AdminCall(1, 220, {"a": 1}),
    AdminAnswer(1, -101, "gone", []),
    AdminAnswer(1, -1, "not yet", [], "learner_behind"),
    DigestSample(4096, 2**64 - 1),
    Ping(1, 2, [[2, 1, 60_000, 0]], True, b"padding"),
    Pong(1),
    Handover(4, 0, 1),
]


@pytest.mark.parametrize("message", SAMPLES, ids=lambda message: type(message).__name__)
def test_every_message_round_trips(message: PeerMessage) -> None:
    fields = msgpack.unpackb(msgpack.packb(to_wire(message)))

    assert from_wire(fields) == message


@pytest.mark.parametrize(
    "fields",
    [
        [],
        [99, 1],
        ["100", []],
        [100],
        [100, [1]],
        [102, 1],
        [107, 1, 2, [[2, 1]], False, b""],
        [102, 1, [], 1],
        [101, "7"],
        [102, 1, [[1]]],
        [102, 1, [["a", 2]]],
        [104, 1, 2, []],
    ],
)
def test_malformed_messages_are_refused(fields: list[Any]) -> None:
    with pytest.raises(ValueError, match=r"peer message|must be"):
        from_wire(fields)


def test_missing_fields_get_defaults_and_unknown_fields_are_ignored() -> None:
    """This keeps different releases compatible."""
    assert from_wire([102, 1, []]) == SessionHeartbeats(1, [], has_space=True)
    assert from_wire([100, [b"x"], "new"]) == Forward([b"x"])
