"""The soak test's verdicts catch planted leaks and lost writes, and accept normal behaviour."""

from __future__ import annotations

import pytest

from tests.system.soak import judge

SECONDS = range(1_800)


def healthy(second):
    """Memory with a warm-up, a sawtooth and rare peaks."""
    peak = 40 if second % 97 == 0 else 0
    return (30 + min(second, 300) / 20 + second % 40 / 5 + peak) * judge.MIB


def test_memory_warm_up_and_cycles_are_not_reported_as_growth():
    """Each is several times as large as the allowed growth."""
    assert judge.growth("memory", list(map(healthy, SECONDS)), judge.MEMORY).passed


def test_planted_leaks_are_caught():
    """The leaks are 64 bytes per write at 50 writes a second, and one descriptor every
    two minutes.
    """
    memory = [healthy(second) + 64 * 50 * second for second in SECONDS]
    descriptors = [30 + second % 7 + second // 120 for second in SECONDS]
    assert not judge.growth("memory", memory, judge.MEMORY).passed
    assert not judge.growth("descriptors", descriptors, judge.DESCRIPTORS).passed


def test_a_run_without_evidence_fails():
    """Too few samples, no writes and an empty tree prove nothing."""
    assert not judge.growth("disk", [1] * 20, judge.DISK).passed
    assert not judge.Ledger().check().passed
    assert not judge.same("restore", {}, {}).passed


@pytest.mark.parametrize(
    ("found", "problem"),
    [
        ({"/a": b"1", "/in-doubt": b""}, None),
        ({}, "/a is missing"),
        ({"/a": b"2"}, "/a has another value"),
        ({"/a": b"1", "/gone": b""}, "/gone exists after its delete"),
    ],
)
def test_lost_writes_are_caught(found, problem):
    """A write with an unknown outcome, or one acknowledged after the read began, is not checked."""
    ledger = judge.Ledger()
    ledger.created("/a", b"1")
    ledger.deleted.add("/gone")
    expected = ledger.expected()
    ledger.created("/later", b"")
    ledger.audit(expected, found)
    assert ledger.check().passed == (problem is None)
    assert (problem or "0 lost") in ledger.check().detail


def test_restore_with_a_missing_extra_or_changed_znode_is_caught():
    assert judge.same("restore", {"/a": 1}, {"/a": 1}).passed
    for found in ({}, {"/a": 2}, {"/a": 1, "/b": 1}):
        assert not judge.same("restore", {"/a": 1}, found).passed
