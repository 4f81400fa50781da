"""The file that keeps the history of leaders across restarts."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from coord.app.leaders_file import LEADERS_FILE, LeadersFile, LeadersRecorder
from coord.node.core.leaders import KEPT, SILENCE, START, Leadership
from coord.raft.types import NodeId, Term
from tests.support.node.single import Single

FIRST = Leadership(1, 3, 1_700_000_000_000, START)
SECOND = Leadership(2, 1, 1_700_000_001_000, SILENCE)


def test_the_file_round_trips_and_keeps_only_the_newest_entries(tmp_path: Path) -> None:
    file = LeadersFile(tmp_path)
    assert file.read() == []
    file.write([FIRST, SECOND])
    assert file.read() == [FIRST, SECOND]
    file.write([FIRST] * KEPT + [SECOND])
    assert (len(file.read()), file.read()[-1]) == (KEPT, SECOND)


@pytest.mark.parametrize(
    "content",
    [
        b"", b"null", b"{}", b'{"a": 1}', b"[1]", b"[[1, 2]]", b"\xff", b'[{"term": 1}]',
        b"[" * 60_000,
        json.dumps([{"term": "1", "leader": 1, "since_ms": 1, "reason": ""}]).encode(),
        json.dumps([{"term": True, "leader": 1, "since_ms": 1, "reason": ""}]).encode(),
        b" " * 100_000,
    ],
)  # fmt: skip
def test_an_invalid_file_reads_as_an_empty_history(tmp_path: Path, content: bytes) -> None:
    (tmp_path / LEADERS_FILE).write_bytes(content)
    assert LeadersFile(tmp_path).read() == []


def test_a_write_failure_is_logged_and_not_raised(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    LeadersFile(tmp_path / "gone").write([FIRST])
    assert "cannot be written" in caplog.text


async def test_a_node_loads_the_saved_history_and_appends_new_leaders(tmp_path: Path) -> None:
    """Entries with a term higher than the node's current term are dropped."""
    single = Single()
    history, term = single.node.leaders, int(single.node.raft.term)
    history.kept.clear()
    beyond = Leadership(term + 1, 2, FIRST.since_ms, START)
    LeadersFile(tmp_path).write([Leadership(0, 3, FIRST.since_ms, START), beyond])

    recorder = LeadersRecorder(single.node, tmp_path)
    assert [(it.term, it.leader) for it in history.kept] == [(0, 3)]

    for ahead in range(1, 4):
        history.changed(Term(term + ahead), NodeId(2))
        recorder.write_soon()
    while LeadersFile(tmp_path).read() != list(history.kept):
        await asyncio.sleep(0.01)
    assert len(history.kept) == 4
