"""Atomic writes, and the fallbacks for macOS, with its system calls simulated."""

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


@pytest.mark.parametrize("is_private", [False, True])
def test_a_failed_replacement_keeps_the_file_and_leaves_no_draft(tmp_path, monkeypatch, is_private):
    path = tmp_path / "a.json"
    path.write_bytes(b"old")
    monkeypatch.setattr(durability, "sync_all", Mock(side_effect=OSError(errno.ENOSPC, "full")))

    with (
        pytest.raises(OSError, match="full"),
        durability.replacing(path, is_private=is_private) as file,
    ):
        file.write(b"new")

    assert [it.read_bytes() for it in tmp_path.iterdir()] == [b"old"]


@pytest.mark.parametrize(("is_private", "names"), [(False, []), (True, ["a.draft"])])
def test_a_leftover_draft_is_removed_unless_it_may_be_anothers(tmp_path, is_private, names):
    (tmp_path / "a.draft").write_bytes(b"left over")

    with durability.replacing(tmp_path / "a.json", is_private=is_private) as file:
        file.write(b"new")

    assert sorted(it.name for it in tmp_path.iterdir()) == [*names, "a.json"]
    assert (tmp_path / "a.json").read_bytes() == b"new"
