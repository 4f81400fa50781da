"""Chunks of JSON add up to what ``json.dumps`` writes, and each has a bounded size."""

from __future__ import annotations

import base64
import json
import os
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.server.http.common import json_chunks
from coord.server.http.common.json_chunks import CHUNK_WEIGHT, Base64, chunks_of

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text() | st.binary().map(Base64),
    lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.integers(), inner),
)


def _plain(value):
    return json.dumps(value, default=lambda it: base64.b64encode(it.data).decode()).encode()


@pytest.mark.slow
@given(VALUES, st.sampled_from([66, 72, 300]))
def test_the_joined_chunks_equal_the_output_of_json_dumps(value, weight):
    with patch.object(json_chunks, "CHUNK_WEIGHT", weight):
        assert b"".join(chunks_of(value)) == _plain(value)


@pytest.mark.parametrize(
    "value",
    ["x" * 2_000_000, Base64(os.urandom(2_000_000)), [{"name": "x" * 50}] * 30_000],
    ids=["text", "bytes", "entries"],
)
def test_a_large_nested_value_is_split_into_chunks_of_limited_size(value):
    """Encoding a large listing of services at once can take 150 ms."""
    chunks = list(chunks_of({"services": [{"members": value}]}))

    assert b"".join(chunks) == _plain({"services": [{"members": value}]})
    assert max(map(len, chunks)) <= 2 * CHUNK_WEIGHT
