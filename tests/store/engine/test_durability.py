"""The fallbacks for macOS, with its system calls simulated."""

from __future__ import annotations

import errno
import fcntl
import os
from unittest.mock import Mock

import pytest

from coord.store.engine import durability


@pytest.fixture
def calls(monkeypatch):
    """The calls that macOS has."""
    calls = Mock()
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.delattr(os, "posix_fallocate", raising=False)
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", calls.fcntl)
    monkeypatch.setattr(os, "fsync", calls.fsync)
    return calls


def test_sync_data_flushes_the_drive_cache_with_f_fullfsync(calls):
    """On macOS, a plain fsync does not flush that cache."""
    durability.sync_data(7)
    calls.fcntl.assert_called_once_with(7, 51)
    calls.fsync.assert_not_called()


def test_sync_falls_back_to_fsync_only_if_f_fullfsync_is_unsupported(calls):
    """An I/O error must reach the caller."""
    calls.fcntl.side_effect = [OSError(errno.ENOTSUP, ""), OSError(errno.EIO, "broken")]
    durability.sync_all(7)
    with pytest.raises(OSError, match="broken"):
        durability.sync_all(7)
    calls.fsync.assert_called_once_with(7)


@pytest.mark.usefixtures("calls")
def test_allocate_creates_a_file_without_holes_when_posix_fallocate_is_missing(tmp_path):
    with (tmp_path / "reserve").open("wb") as file:
        durability.allocate(file.fileno(), 1_500_000)
        stat = os.fstat(file.fileno())
    assert stat.st_size == 1_500_000 <= stat.st_blocks * 512
