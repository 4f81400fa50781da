"""Decoding JSON in steps gives what ``json.loads`` gives, and bounds the work."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.model.steps import to_end
from coord.server.http.common import json_steps
from coord.server.http.common.json_steps import DEPTH_MAX, TooComplexError, loads_in_steps

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=8),
    lambda inner: st.lists(inner) | st.dictionaries(st.text('a"]},', max_size=2), inner),
    max_leaves=20,
)


def outcome(decode, raw):
    """The value, or the kind of error."""
    try:
        return decode(raw)
    except ValueError:
        return ValueError


@pytest.mark.slow
@given(
    VALUES,
    st.sampled_from([None, 0, 2]),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
    st.integers(1, 40),
    st.none() | st.tuples(st.integers(0), st.sampled_from(["", *',:[]{}" 0', ",]", ",}"])),
)
def test_loads_in_steps_agrees_with_json_loads_on_valid_and_invalid_text(
    value, indent, encoding, window, damage
):
    text = f" {json.dumps(value, indent=indent, ensure_ascii=False)}\n"
    if damage:
        at = damage[0] % len(text)
        text = text[:at] + damage[1] + text[at + 1 :]
    raw = text.encode(encoding)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(json_steps, "WINDOW_CHARS", window)
        patch.setattr(json_steps, "DEPTH_MAX", 100)
        found = outcome(lambda it: to_end(loads_in_steps(it)), raw)
    assert found == outcome(json_steps.loads, raw)
    if found != outcome(json.loads, raw):  # The damage has made two keys equal.
        with pytest.raises(json_steps.RepeatedKeyError):
            json_steps.loads(raw)


def test_no_step_decodes_more_than_a_window(monkeypatch):
    """A single string may exceed ``WINDOW_CHARS``, because strings decode quickly."""
    value = {"a": [{"b": [[n] for n in range(5_000)]}] * 4}
    decode, lengths = json_steps._decode, []

    def measured(text, at=0):
        if text[at] in "[{":
            lengths.append(len(text) - at)
        return decode(text, at)

    monkeypatch.setattr(json_steps, "_decode", measured)
    steps = loads_in_steps(json.dumps(value).encode())

    assert sum(1 for _ in steps) >= len(lengths) > 20_000
    assert max(lengths) == json_steps.WINDOW_CHARS


def test_only_containers_longer_than_the_window_count_towards_the_depth_limit():
    """A short container is decoded in one step, however deep it is."""
    long = json.dumps("x" * json_steps.WINDOW_CHARS)
    shallow = "[" * DEPTH_MAX + "[" * 100 + "]" * 100 + "," + long + "]" * DEPTH_MAX

    assert to_end(loads_in_steps(shallow.encode())) == json.loads(shallow)
    with pytest.raises(TooComplexError, match="nested"):
        to_end(loads_in_steps(f"[{shallow}]".encode()))
