"""Fixtures for the tests of the data commands."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord.cli.common import progress


@pytest.fixture(autouse=True)
def _no_progress_is_due(monkeypatch):
    """Stop the clock of the progress lines. On a busy machine, they would appear on standard error,
    where these tests look for warnings."""
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: 0.0))
