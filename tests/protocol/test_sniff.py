"""Detecting the protocol from the first bytes on the client port."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.protocol.sniff import FOUR_LETTER_WORDS, HELLO, VERSION, Front, sniff


def test_the_native_hello_and_version_have_the_documented_values() -> None:
    assert HELLO.hex() == "89434f52440d0a"
    assert VERSION == 1


@pytest.mark.parametrize(
    ("head", "front"),
    [
        (b"", Front.UNDECIDED),
        (HELLO[:1], Front.UNDECIDED),
        (HELLO[:6], Front.UNDECIDED),
        (HELLO, Front.NATIVE),
        (HELLO + b"\x01\x00", Front.NATIVE),
        (b"\x89PNG", Front.UNKNOWN),
        (HELLO[:4] + b"\x00", Front.UNKNOWN),
        (b"\x00", Front.ZOOKEEPER),
        (b"\x00\x00\x00\x2d", Front.ZOOKEEPER),
        (b"r", Front.UNDECIDED),
        (b"ruo", Front.UNDECIDED),
        (b"ruok", Front.WORD),
        (b"ruok\n", Front.WORD),
        (b"ruox", Front.UNKNOWN),
        (b"GET ", Front.UNKNOWN),
        (b"G", Front.UNKNOWN),
        (b"\x16\x03\x01", Front.TLS),
        (b"\xff", Front.UNKNOWN),
    ],
)
def test_the_protocol_is_detected_from_the_first_bytes(head: bytes, front: Front) -> None:
    assert sniff(head) is front


@given(
    st.one_of(
        st.binary(max_size=12),
        st.sampled_from(sorted(FOUR_LETTER_WORDS)),
        st.binary(max_size=4).map(HELLO.__add__),
    )
)
def test_more_bytes_never_change_the_detected_protocol(stream: bytes) -> None:
    verdicts = [sniff(stream[:size]) for size in range(len(stream) + 1)]
    decided = [verdict for verdict in verdicts if verdict is not Front.UNDECIDED]
    assert len(set(decided)) <= 1
    assert verdicts == [Front.UNDECIDED] * (len(verdicts) - len(decided)) + decided


@given(st.binary(min_size=7, max_size=12))
def test_seven_bytes_are_always_enough_to_detect_the_protocol(stream: bytes) -> None:
    """The native hello has seven bytes."""
    assert sniff(stream) is not Front.UNDECIDED
