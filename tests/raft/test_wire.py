"""The wire encoding of messages and memberships: round trips, and rejection of invalid input."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coord.raft import (
    MESSAGE_TYPES,
    EntryKind,
    Incarnation,
    Index,
    LogSlice,
    Member,
    MemberRole,
    Membership,
    Message,
    NodeId,
    SnapshotMeta,
    Term,
    from_wire,
    to_wire,
)
from coord.raft import messages as m
from tests.raft.describe import describe_message
from tests.raft.lab import make_slice, member, say, voters

numbers = st.integers(0, 2**63)
log_slices = st.builds(
    LogSlice,
    numbers.map(lambda n: Index(n + 1)),
    numbers.map(Term),
    st.sampled_from([EntryKind.NORMAL, EntryKind.NOOP]),
    st.lists(st.binary(max_size=20), min_size=1, max_size=5),
)
members = st.builds(
    Member,
    st.integers(1, 20).map(NodeId),
    numbers.map(Incarnation),
    st.sampled_from(MemberRole),
    st.text(max_size=20),
    st.text(max_size=20),
    st.text(max_size=20),
)
groups = st.lists(members, max_size=4, unique_by=lambda each: each.id).map(
    lambda group: tuple(sorted(group, key=lambda each: each.id))
)
memberships = st.builds(Membership, groups, groups)
metas = st.builds(
    SnapshotMeta,
    numbers.map(Index),
    numbers.map(Term),
    memberships,
    st.binary(max_size=32),
    numbers,
)
BY_FIELD: dict[str, st.SearchStrategy[Any]] = {
    "entries": st.none() | log_slices,
    "meta": metas,
    "data": st.none() | st.binary(max_size=30),
    "checksum": st.binary(max_size=32),
    "granted": st.booleans(),
    "transfer": st.booleans(),
    "failed": st.booleans(),
    "accepted": st.booleans(),
}


def consistent(message: Message) -> Message:
    """Let entries follow their predecessor."""
    if isinstance(message, m.AppendEntries) and message.entries is not None:
        make_slice = message.entries
        message.prev_term, term, message.term = sorted(
            (message.prev_term, make_slice.term, message.term)
        )
        message.entries = LogSlice(
            Index(message.prev_index + 1), term, make_slice.kind, make_slice.payloads
        )
    return message


def message_of(cls: type[Message]) -> st.SearchStrategy[Message]:
    """Any message of a class."""
    every = {f.name: BY_FIELD.get(f.name, numbers) for f in fields(cls)}
    return st.builds(cls, **every).map(consistent)


messages = st.one_of([message_of(cls) for cls in MESSAGE_TYPES.values()])
junk = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-5, 2**64)
    | st.binary(max_size=4)
    | st.text(max_size=4),
    lambda inner: st.lists(inner, max_size=5),
    max_leaves=8,
)


@pytest.mark.slow
@pytest.mark.parametrize("cls", MESSAGE_TYPES.values(), ids=lambda cls: cls.__name__)
@settings(max_examples=30)
@given(st.data())
def test_messages_round_trip_through_msgpack(cls: type[Message], data: st.DataObject) -> None:
    message = data.draw(message_of(cls))
    packed = msgpack.packb(to_wire(message))

    assert from_wire(msgpack.unpackb(packed)) == message


@pytest.mark.slow
@given(messages, st.lists(junk, min_size=1, max_size=3))
def test_extra_trailing_fields_from_a_newer_version_are_ignored(
    message: Message, added: list[Any]
) -> None:
    """They may follow the fields of a message, of a slice of entries, or of snapshot metadata."""
    wire = [[*value, *added] if isinstance(value, tuple) else value for value in to_wire(message)]

    assert from_wire([*wire, *added]) == message


@pytest.mark.slow
@pytest.mark.parametrize("cls", MESSAGE_TYPES.values(), ids=lambda cls: cls.__name__)
@settings(max_examples=10)
@given(st.data())
def test_the_description_of_every_message_names_its_type_and_term(
    cls: type[Message], data: st.DataObject
) -> None:
    message = data.draw(message_of(cls))
    line = describe_message(message)

    assert f"{type(message).__name__} t{message.term}" in line


@pytest.mark.slow
@given(messages, st.data())
def test_a_message_with_a_junk_field_decodes_to_a_valid_message_or_raises_value_error(
    message: Message, data: st.DataObject
) -> None:
    wire = list(to_wire(message))
    at = data.draw(st.integers(0, len(wire) - 1))
    wire[at] = data.draw(junk)

    try:
        other = from_wire(wire)
    except ValueError:
        return
    assert from_wire(to_wire(other)) == other


@pytest.mark.slow
@given(junk)
def test_decoding_junk_raises_value_error(value: Any) -> None:
    with pytest.raises(ValueError):
        from_wire(value)


@pytest.mark.parametrize(
    "wire",
    [
        [],
        [99, 1, 2, 3, 4],
        [True, 1, 2, 3, 4],
        [12, 1, 2, 3],
        [12, 1, 2, 3, -4],
        [12, 1, 2, 3, 2**64],
        [12, 1, 2, 3, 1.0],
        [5, 1, 2, 3, 4, 1, 1, 1, [1, 1, 0, []]],
        [5, 1, 2, 3, 4, 1, 1, 1, [0, 1, 0, [b"x"]]],
        [5, 1, 2, 3, 4, 1, 1, 1, [1, 1, 7, [b"x"]]],
        [5, 1, 2, 3, 4, 1, 1, 1, [1, 1, 0, ["x"]]],
        [5, 1, 2, 3, 4, 1, 1, 1, [3, 1, 0, [b"x"]]],
        [5, 1, 2, 3, 4, 1, 2, 1, [2, 1, 0, [b"x"]]],
        [5, 1, 2, 3, 4, 1, 1, 1, [2, 9, 0, [b"x"]]],
        [4, 1, 2, 3, 4, 1],
        [11, 1, 2, 3, 4, "sum", 5, False],
    ],
    ids=str,
)
def test_malformed_messages_are_refused(wire: list[Any]) -> None:
    """Each case has one wrong tag, field count, range or type."""
    with pytest.raises(ValueError):
        from_wire(wire)


@pytest.mark.slow
@given(memberships)
def test_memberships_round_trip_through_their_encoding(membership: Membership) -> None:
    assert Membership.decode(membership.encode()) == membership


@pytest.mark.slow
@given(memberships, st.data())
def test_a_corrupted_membership_decodes_to_a_valid_one_or_raises_value_error(
    membership: Membership, data: st.DataObject
) -> None:
    encoded = bytearray(membership.encode())
    at = data.draw(st.integers(0, len(encoded) - 1))
    if data.draw(st.booleans()):
        del encoded[at:]
    else:
        encoded[at] = data.draw(st.integers(0, 255))

    try:
        other = Membership.decode(bytes(encoded))
    except ValueError:
        return
    assert other.encode() == bytes(encoded)


def test_the_format_of_a_membership_is_fixed() -> None:
    """Every later release must be able to read these bytes from existing logs."""
    membership = Membership(
        (Member(NodeId(1), Incarnation(7), MemberRole.JOINING, "a:1", "", "é"),)
    )

    encoded = membership.encode()

    assert encoded.hex() == ("010001000000000000000000010000000000000007020003613a3100000002c3a9")


def test_the_extended_format_of_a_membership_is_fixed():
    """The encoding is canonical, so the extended format is rejected where format 1 suffices."""
    member = Member(NodeId(1), Incarnation(7), publish_client=False, election_port=258)
    head = "020001000000000000000000010000000000000007" + "00" + "0000" * 3

    assert Membership((member,)).encode().hex() == head + "000102"
    assert Membership.decode(bytes.fromhex(head + "000102")).members == (member,)
    with pytest.raises(ValueError, match="canonical"):
        Membership.decode(bytes.fromhex(head + "010000"))


def test_tags_on_the_wire_are_fixed() -> None:
    """Servers of other releases identify messages by these numbers."""
    assert {tag: cls.__name__ for tag, cls in MESSAGE_TYPES.items()} == {
        1: "PreVoteRequest",
        2: "PreVoteResponse",
        3: "VoteRequest",
        4: "VoteResponse",
        5: "AppendEntries",
        6: "AppendAccepted",
        7: "AppendRejected",
        8: "Heartbeat",
        9: "HeartbeatResponse",
        10: "InstallSnapshot",
        11: "SnapshotProgress",
        12: "TimeoutNow",
        13: "ReadRequest",
        14: "ReadResponse",
    }


@pytest.mark.parametrize(
    ("message", "line"),
    [
        (
            say(
                m.AppendEntries, 1, 2, 3, 4, 2, 1, make_slice(5, 3, b"a", b"a payload that is long")
            ),
            "1→2 AppendEntries t3 prev=4@2 commit=1 5..6@3 a a payload th…(22)",
        ),
        (
            say(m.AppendEntries, 1, 2, 3, 4, 2, 1, None),
            "1→2 AppendEntries t3 prev=4@2 commit=1 nothing",
        ),
        (say(m.VoteRequest, 1, 2, 3, 4, 2, True), "1→2 VoteRequest t3 log=4@2 transfer"),
        (say(m.SnapshotProgress, 1, 2, 3, b"", 0, True), "1→2 SnapshotProgress t3 failed"),
        (say(m.ReadResponse, 1, 2, 3, 9, 0, False), "1→2 ReadResponse t3 context=9 refused"),
        (say(m.TimeoutNow, 1, 2, 3), "1→2 TimeoutNow t3"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_descriptions_are_stable(message: Message, line: str) -> None:
    """Scripts and traces are compared with these lines."""
    assert describe_message(message) == line


def test_find_searches_both_configurations_of_a_joint_membership() -> None:
    joint = Membership(voters(1, 2, learners=(4,)).members, voters(1, 3).members)

    assert joint.find(NodeId(3)) == member(3)
    assert joint.find(NodeId(9)) is None
    assert [each.id for each in joint.voters] == [1, 2]
    assert [each.id for each in joint.learners] == [4]
