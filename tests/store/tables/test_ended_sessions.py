"""Readers of an ended session's record decode only the results that they need."""

from __future__ import annotations

import tracemalloc

import msgpack
import pytest

from coord.model import commands
from coord.store.tables.ended_sessions import PackedResults, decode_ended
from tests.store.tables.numbered_writes import numbered
from tests.support.store.tree_fixtures import Log, log

__all__ = ["log"]


def test_other_fields_are_read_without_parsing_the_results() -> None:
    """Invalid msgpack in place of the results is never reached."""
    record = msgpack.packb({"ephemerals": ["/e"], "results": None})[:-1] + b"\xc1"

    assert decode_ended(record)["ephemerals"] == ("/e",)


def test_skipped_results_are_not_decoded() -> None:
    """Decoding a large result would allocate over 5 MB. Each large result spans several read
    buffers.
    """
    large, small = (0, 1, (("/a",),) * 60_000), (0, 2, ("/b",))
    record = msgpack.packb({"acked": 0, "results": (large, small, large)})
    expected = (3, len(msgpack.packb((large, small, large))))
    tracemalloc.start()
    try:
        results = decode_ended(record)["results"]
        assert results.decode(1) == small
        assert (len(results), results.size) == expected
        assert tracemalloc.get_traced_memory()[1] < 2_000_000
    finally:
        tracemalloc.stop()
    assert results.decode(2) == large


def test_only_the_requested_result_is_decoded(log: Log, monkeypatch: pytest.MonkeyPatch) -> None:
    """``ended_session`` and ``ended_since`` decode none. Acknowledged results are dropped, which
    shifts the positions of the rest.
    """
    log.create("/a")
    session = log.open_session()
    for seq in range(1, 6):
        log.apply(numbered(session, seq, acked=min(seq - 1, 2)))
    kept = [log.machine.result_of(session, seq) for seq in range(7)]
    log.apply(commands.expire_session(session, 1, {}))
    decoded, decode = [], PackedResults.decode

    def recording(results, index):
        decoded.append(decode(results, index))
        return decoded[-1]

    monkeypatch.setattr(PackedResults, "decode", recording)

    assert log.machine.ended_session(session) is not None
    assert log.machine.ended_since(0, 10, before=session) == []
    assert decoded == []
    assert [log.machine.result_of(session, seq) for seq in range(7)] == kept
    assert decoded == kept[3:6]
