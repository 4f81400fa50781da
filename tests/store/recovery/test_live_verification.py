"""The scrub checks files while another process commits to them."""

from __future__ import annotations

import errno
import fcntl
import io
import mmap
import os
import subprocess
import sys

import lmdb.verify
import pytest

from coord.model.errors import CorruptionError, StorageError
from coord.store.datadir.check_process import UnreadableError
from coord.store.datadir.quarantine import DirectoryDoctor
from coord.store.datadir.verify_files import verify_environment, verify_environment_in_child
from coord.store.engine import device_reads
from tests.support.store.store_fixtures import DirectoryMachine

GROW = """
import lmdb, os, sys
env = lmdb.open(sys.argv[1], map_size=2**30, max_dbs=32, sync=False, lib_version=0)
with env.begin(write=True) as txn:
    txn.put(os.urandom(8), bytes(200_000), db=env.open_db(b"filler", txn=txn))
"""


@pytest.fixture(params=["log", "tree"])
def environment(request, tmp_path):
    """The kind and the directory of an intact environment."""
    DirectoryMachine(tmp_path / "data").open().close(clean=True)
    (directory,) = tmp_path.glob(f"data/{request.param}*")
    return request.param, directory


def commit_during_passes(monkeypatch, directory, count):
    """Commit after the verifier has read the file's size. Returns the commits still to be made."""
    left, verify = list(range(count)), lmdb.verify._Verifier.verify

    def after_a_commit(verifier):
        if left:
            left.pop()
            subprocess.run([sys.executable, "-c", GROW, directory], check=True)
        return verify(verifier)

    monkeypatch.setattr(lmdb.verify._Verifier, "verify", after_a_commit)
    return left


@pytest.mark.slow
@pytest.mark.parametrize("commits", [1, 2])
def test_a_concurrent_commit_that_grows_the_file_is_not_reported_as_corruption(
    environment, monkeypatch, commits
):
    """Its meta page refers to pages beyond the file size that the verifier has read."""
    left = commit_during_passes(monkeypatch, environment[1], commits)
    verify_environment(*environment, live=True)
    assert not left


def test_growth_during_every_pass_raises_storage_error_and_is_not_corruption(
    environment, monkeypatch
):
    """The server logs a warning and keeps running."""
    commit_during_passes(monkeypatch, environment[1], 100)
    with pytest.raises(StorageError, match="grew") as raised:
        verify_environment(*environment, live=True)
    assert not isinstance(raised.value, CorruptionError)


@pytest.mark.parametrize("number", [errno.ENFILE, errno.ENOMEM, errno.EIO, errno.EACCES])
def test_an_os_error_during_verification_is_not_reported_as_corruption(
    environment, monkeypatch, number
):
    def fail(_verifier):
        raise OSError(number, "failed")

    monkeypatch.setattr(lmdb.verify._Verifier, "verify", fail)
    with pytest.raises(StorageError) as raised:
        verify_environment(*environment, live=True)
    assert not isinstance(raised.value, CorruptionError)


def test_a_truncated_file_raises_corruption_error(environment):
    """Pages beyond the end of the file are tolerated only if the file grew during the check."""
    subprocess.run([sys.executable, "-c", GROW, environment[1]], check=True)
    with (environment[1] / "data.mdb").open("r+b") as file:
        file.truncate(file.seek(0, 2) - 204_800)
    with pytest.raises(CorruptionError, match="beyond EOF"):
        verify_environment(*environment, live=True)


@pytest.mark.slow
@pytest.mark.parametrize("live", [False, True])
def test_a_file_cut_after_its_header_is_corrupt_and_not_unreadable(environment, live):
    """LMDB would die of SIGBUS on the missing pages, as it does on a bad sector."""
    os.truncate(environment[1] / "data.mdb", 2 * mmap.PAGESIZE)
    with pytest.raises(CorruptionError):
        verify_environment_in_child(*environment, live=live)


@pytest.mark.slow
@pytest.mark.parametrize("environment", ["log"], indirect=True)
def test_a_log_whose_redo_file_cannot_be_read_is_unreadable(environment):
    """The server could not start again. Reading a directory fails even for root."""
    redo = environment[1] / "redo"
    redo.unlink()
    redo.mkdir()
    with pytest.raises(UnreadableError, match="redo: cannot be read"):
        verify_environment_in_child(*environment, live=True)


@pytest.mark.parametrize("live", [False, True])
def test_a_file_cut_inside_a_large_value_is_corrupt(environment, live):
    """py-lmdb's verifier reads only the first page of the value."""
    for _ in range(4):  # The last commit reuses free pages for everything but the value.
        subprocess.run([sys.executable, "-c", GROW, environment[1]], check=True)
    file = environment[1] / "data.mdb"
    os.truncate(file, file.stat().st_size - mmap.PAGESIZE)
    assert lmdb.verify.verify(str(file)) == []
    with pytest.raises(CorruptionError, match="beyond the end"):
        verify_environment(*environment, live=live)


def fail_direct_reads(monkeypatch, file, number, at=None):
    """Make direct reads of a file, or of one offset, fail while the page cache still answers."""

    class Failing(io.FileIO):
        def readinto(self, buffer):
            is_bad = at is None or at - self.tell() in range(len(buffer))
            if is_bad and self.name == file and fcntl.fcntl(self, fcntl.F_GETFL) & os.O_DIRECT:
                raise OSError(number, os.strerror(number))
            return super().readinto(buffer)

    def opened(path, mode, buffering, opener):
        return Failing(path, mode, opener=opener)

    if not hasattr(os, "O_DIRECT"):
        pytest.skip("the platform has no direct I/O")
    monkeypatch.setattr(device_reads, "open", opened, raising=False)


@pytest.mark.slow
def test_a_bad_sector_under_the_page_cache_is_found_by_the_scrub_and_by_repair(
    environment, monkeypatch
):
    fail_direct_reads(monkeypatch, environment[1] / "data.mdb", errno.EIO)
    with pytest.raises(StorageError, match=r"data\.mdb: cannot be read") as raised:
        verify_environment(*environment, live=True)
    assert not isinstance(raised.value, CorruptionError)
    with pytest.raises(UnreadableError, match=r"data\.mdb: cannot be read"):
        DirectoryDoctor(environment[1].parent).examine()
    verify_environment(*environment)  # A restore can still save what the cache holds.


@pytest.mark.slow
def test_a_bad_sector_counts_only_in_a_page_that_is_in_use(environment, monkeypatch):
    file, marks = environment[1] / "data.mdb", {b"deleted": b"D" * 2**20, b"kept": b"K" * 2**20}
    with lmdb.open(str(environment[1]), map_size=2**30, max_dbs=32, lib_version=0) as env:
        table = env.open_db(b"marks")
        with env.begin(table, write=True) as txn:
            for key, value in marks.items():
                txn.put(key, value)
        with env.begin(table, write=True) as txn:
            txn.delete(b"deleted")
    free, used = (file.read_bytes().index(it) + len(it) - 1 for it in marks.values())
    assert free // 2**20 == used // 2**20 - 1  # The read that fails also covers pages in use.

    fail_direct_reads(monkeypatch, file, errno.EIO, free)
    verify_environment(*environment, live=True)
    assert not DirectoryDoctor(environment[1].parent).examine().damaged
    for at in (0, free + 2 * mmap.PAGESIZE, used):
        fail_direct_reads(monkeypatch, file, errno.EIO, at)
        with pytest.raises(StorageError, match="cannot be read"):
            verify_environment(*environment, live=True)


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_whole_file_is_read_whether_or_not_direct_io_is_refused(
    tmp_path, monkeypatch, is_refused
):
    file, content, found = tmp_path / "file", os.urandom(2**21 + 1), {}
    file.write_bytes(content)
    if is_refused:
        fail_direct_reads(monkeypatch, file, errno.EINVAL)
    device_reads.read_from_device(file, found.__setitem__, pauses=True)
    assert b"".join(found.values()) == content
