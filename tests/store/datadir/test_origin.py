"""The file ``origin`` detects that a data directory is a copy."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from coord.model.errors import StorageError
from coord.store.datadir import origin
from tests.support.file_errors import failing_once


@pytest.fixture
def original(tmp_path: Path) -> Path:
    """A directory on which ``origin.claim`` was called."""
    directory = tmp_path / "original"
    directory.mkdir()
    origin.claim(directory)
    if not (directory / origin.ORIGIN_FILE).stat().st_size:
        pytest.skip("this file system does not name its files")
    return directory


def test_a_copied_directory_is_detected_until_it_is_claimed(original: Path, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(original, copy)
    assert origin.is_copy(copy)
    assert not origin.is_copy(original)
    origin.claim(copy)
    assert not origin.is_copy(copy)


def test_a_copy_restored_to_the_original_path_is_detected(original: Path, tmp_path: Path) -> None:
    """Its files often get the inode numbers that the deleted original has just freed."""
    for number in range(5):
        shutil.copytree(original, tmp_path / str(number))
        shutil.rmtree(original)
        shutil.copytree(tmp_path / str(number), original)
        assert origin.is_copy(original)
        origin.claim(original)


def test_a_renamed_directory_is_not_a_copy(original: Path) -> None:
    assert not origin.is_copy(original.rename(original.with_name("renamed")))


@pytest.mark.parametrize("said", [None, b"", bytes(20), b"1 "])
def test_a_directory_with_a_missing_or_malformed_origin_file_is_not_a_copy(
    original: Path, said: bytes | None
) -> None:
    """Older releases did not write the file, and a crash can leave it incomplete."""
    file = original / origin.ORIGIN_FILE
    file.unlink()
    if said is not None:
        file.write_bytes(said)
    assert not origin.is_copy(original)
    origin.claim(original)
    assert file.read_bytes() not in {said, b""}


def test_a_claim_does_not_overwrite_the_target_of_a_link(original, tmp_path):
    target, file = tmp_path / "other", original / origin.ORIGIN_FILE
    target.write_bytes(b"1 2\n")
    file.unlink()
    file.symlink_to(target)

    origin.claim(original)

    assert target.read_bytes() == b"1 2\n"
    assert not origin.is_copy(original)


def test_is_copy_raises_storage_error_if_the_origin_file_cannot_be_read(tmp_path):
    with failing_once(tmp_path / origin.ORIGIN_FILE), pytest.raises(StorageError, match="origin"):
        origin.is_copy(tmp_path)
