"""Error messages for a full disk and a missing or unwritable data directory."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest
from click.testing import CliRunner

from coord.app import application, disk_errors, fatal_signals
from coord.app.parts import Parts
from coord.cli.server import compact
from coord.cli.server.serve import serve_command
from coord.config import load
from coord.model.errors import CorruptionError, DirectoryInUseError, StorageError
from coord.store.datadir.corruption_marker import CorruptionMarker

SHORT_WRITE = StorageError("log/data.mdb: commit failed: mdb_txn_commit: Input/output error")
GIVEN = ("--id", "1", "--initial", "1=127.0.0.1:1", "--dir")


def raising(error):
    """A function that fails with ``error``."""

    def fail(*_arguments, **_options):
        raise error

    return fail


@pytest.fixture
def full(monkeypatch, tmp_path):
    """Simulate a full disk, and return the expected message."""
    monkeypatch.setattr(disk_errors, "free_bytes_of", lambda _directory: lambda: 4096)
    return f"the disk of {tmp_path} is full (4096 bytes free): enlarge the disk"


def test_a_fatal_error_on_a_full_disk_is_logged_as_a_full_disk(full, tmp_path, caplog):
    """No traceback is logged, and no corruption marker is written."""
    flags = {"node.id": "1", "node.dir": str(tmp_path), "cluster.initial": "1=127.0.0.1:1"}
    config = load({key: (value, "--set") for key, value in flags.items()}, {}, None)
    codes, corruption_marker = [], CorruptionMarker(tmp_path)

    application.Application(config, Parts(exit_now=codes.append), {}, corruption_marker)._fatal(
        SHORT_WRITE
    )

    assert full in caplog.text
    assert not caplog.records[-1].exc_info
    assert (codes, corruption_marker.reason()) == ([74], "")


def test_serve_reports_a_full_disk_at_startup_and_exits_with_74(full, tmp_path, monkeypatch):
    monkeypatch.setattr(application, "run", raising(SHORT_WRITE))
    result = CliRunner().invoke(serve_command, [*GIVEN, str(tmp_path)])

    assert full in result.stderr
    assert result.exit_code == 74


def test_compact_reports_a_full_disk(full, tmp_path, monkeypatch):
    (tmp_path / "log").mkdir()
    monkeypatch.setattr(compact, "compact", raising(SHORT_WRITE))

    assert full in str(CliRunner().invoke(compact.compact_command, ["--dir", tmp_path]).exception)


@pytest.mark.usefixtures("full")
@pytest.mark.parametrize("error", [CorruptionError("x"), DirectoryInUseError("x"), KeyError("x")])
def test_unrelated_errors_are_not_attributed_to_a_full_disk(error, tmp_path):
    assert disk_errors.full_disk(error, tmp_path) is None


def test_a_disk_with_free_or_unknown_space_is_not_reported_as_full(tmp_path):
    assert disk_errors.full_disk(SHORT_WRITE, tmp_path) is None
    assert disk_errors.full_disk(SHORT_WRITE, tmp_path / "absent") is None


@pytest.mark.parametrize("number", [errno.EACCES, errno.EROFS])
def test_the_error_for_an_unwritable_directory_does_not_name_the_marker_file(
    number, tmp_path, monkeypatch
):
    """The marker file, ``suspect``, only happens to be the first file that a server opens."""
    monkeypatch.setattr(Path, "mkdir", raising(OSError(number, os.strerror(number))))
    with pytest.raises(StorageError) as caught, fatal_signals.remembered(tmp_path):
        pass

    assert f"cannot write to the data directory {tmp_path}: " in str(caught.value)
    assert "/suspect" not in str(caught.value)


def test_check_warns_of_a_directory_that_cannot_be_created(tmp_path, monkeypatch):
    """Root may write anywhere, so the refusal is simulated."""
    access = os.access
    monkeypatch.setattr(os, "access", lambda path, mode: mode == os.F_OK and access(path, mode))
    result = CliRunner().invoke(serve_command, [*GIVEN, str(tmp_path / "a" / "b"), "--check"])

    assert f"cannot write to the data directory {tmp_path}/a/b" in result.stderr
    assert (result.exit_code, result.stdout) == (0, "the configuration is valid\n")


@pytest.mark.parametrize("is_gone", [True, False])
def test_a_deleted_data_directory_is_named_without_a_traceback(is_gone, tmp_path, caplog):
    directory = tmp_path / "gone" if is_gone else tmp_path
    flags = {"node.id": "1", "node.dir": str(directory), "cluster.initial": "1=127.0.0.1:1"}
    config = load({key: (value, "--set") for key, value in flags.items()}, {}, None)
    codes = []
    parts, marker = Parts(exit_now=codes.append), CorruptionMarker(directory)

    application.Application(config, parts, {}, marker)._fatal(FileNotFoundError(errno.ENOENT, "x"))

    assert codes == [74]
    assert (f"{directory} was deleted" in caplog.text) == is_gone
    assert (caplog.records[-1].exc_info is None) == is_gone
