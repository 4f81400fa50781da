"""Fixtures that several of jepsen-lite's test files use."""

from __future__ import annotations

import pytest

from jepsen_lite.app.reports import Reports
from jepsen_lite.checkers.exclusive_monitor import Monitor
from jepsen_lite.history import History
from jepsen_lite.history_file import Writer
from jepsen_lite.recorder import Recorder


@pytest.fixture
def reports(tmp_path):
    """The report file of two copies."""
    with Writer(tmp_path / "history.jsonl", History(model="app")) as writer:
        (tmp_path / "reports").mkdir()
        yield Reports(tmp_path / "reports" / "reports.txt", 2, Recorder(writer), Monitor())
