"""Joining in steps gives the same bytes as joining at once."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from coord.model.copying import joined_in_steps, to_end


@given(st.lists(st.binary(max_size=40), max_size=6), st.integers(1, 50))
def test_every_byte_is_written(pieces, step_bytes):
    """The result starts as uninitialized memory."""
    joined = to_end(joined_in_steps(pieces, step_bytes))

    assert type(joined) is bytes
    assert joined == b"".join(pieces)
    assert hash(joined) == hash(b"".join(pieces))
