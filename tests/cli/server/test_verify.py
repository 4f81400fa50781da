"""``coord verify`` on the backup and directories of the first release, intact and damaged."""

from __future__ import annotations

import gzip
import json
import lzma
import tempfile

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from coord.model.errors import DirectoryInUseError
from coord.store.datadir.lock import DirectoryLock, reading
from coord.store.log.commit_floor import FLOOR_FILE
from tests.support.cluster.releases import FIRST_RELEASE
from tests.support.zookeeper.files import node, snapshot

BACKUP = FIRST_RELEASE.directory / "backup.gz"


def verify(*arguments):
    """Run the command."""
    return CliRunner().invoke(root, ["verify", *map(str, arguments)])


def state_of(directory):
    """The modification time and contents of every file."""
    return {
        path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes())
        for path in (directory, *directory.rglob("*"))
    }


@pytest.mark.slow
def test_backups_are_described_or_their_damage_is_named(tmp_path):
    """A damaged file determines the exit code, but the other files are still checked."""
    data = gzip.decompress(BACKUP.read_bytes())
    contents = {"flipped": data[:9_000] + b"rot" + data[9_003:], "cut": data[:-1], "good": data}
    for name, content in contents.items():
        (tmp_path / name).write_bytes(content)
    done = verify(*(tmp_path / name for name in contents), "--json")
    flipped, cut, good = map(json.loads, done.stdout.splitlines())
    assert done.exit_code == 74
    assert "SHA-256" in flipped["parts"][0]["problem"]
    assert "truncated" in cut["parts"][0]["problem"]
    stats = [znode["stat"] for znode in FIRST_RELEASE.read("backup.json.gz")["znodes"].values()]
    assert good["intact"]
    assert good["tree"]["znodes"] == len(stats) + 1  # The record omits /zookeeper/config.
    assert good["tree"]["ephemerals"] == sum(bool(stat["ephemeral_owner"]) for stat in stats)
    assert good["revision"] >= max(stat["mzxid"] for stat in stats)
    assert good["tree"]["last_write_ms"] >= max(stat["mtime_ms"] for stat in stats)


def restore(source, directory):
    """Run ``coord restore``."""
    return CliRunner().invoke(root, ["restore", str(source), "--dir", str(directory)])


@pytest.mark.slow
def test_a_backup_compressed_with_gzip_is_verified_and_restored(tmp_path):
    """The new directory is intact too, before any server has used it."""
    done = verify(BACKUP, "--json")

    assert done.exit_code == 0
    assert json.loads(done.stdout)["parts"][0]["path"] == str(BACKUP)
    assert restore(BACKUP, tmp_path / "data").exit_code == 0
    assert verify(tmp_path / "data").exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize("cut", ["before compression", "after compression"])
def test_damage_in_a_compressed_backup_names_that_file(tmp_path, cut):
    """The name of the temporary uncompressed copy would be useless to the user."""
    packed, path = BACKUP.read_bytes(), tmp_path / "cut.gz"
    is_inside = cut == "before compression"
    path.write_bytes(gzip.compress(gzip.decompress(packed)[:-1]) if is_inside else packed[:-1])

    checked, restored = verify(path, "--json"), restore(path, tmp_path / "data")

    assert (checked.exit_code, restored.exit_code) == (74, 74)
    assert str(path) in json.loads(checked.stdout)["parts"][0]["problem"]
    assert f"{path}: " in restored.stderr


def test_a_file_that_cannot_be_unpacked_is_not_reported_as_damaged(tmp_path, monkeypatch):
    """The user must not conclude that the backup is lost."""
    (tmp_path / "backup.xz").write_bytes(lzma.compress(b"backup"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "absent"))

    for path, remedy in [
        (tmp_path / "backup.xz", "decompress it first"),
        (BACKUP, "TMPDIR"),
    ]:
        done = verify(path)
        assert done.exit_code == 71
        assert remedy in done.stderr


def test_an_export_is_verified_as_an_export_and_not_as_a_damaged_backup(tmp_path):
    directory = tmp_path / "zookeeper"
    good, packed, cut = snapshot(directory, 1, node("/a")), tmp_path / "gz", tmp_path / "cut"
    packed.write_bytes(gzip.compress(good.read_bytes()))
    cut.write_bytes(good.read_bytes()[:-20])

    done = verify(good, packed, cut, "--json")

    found = [
        (it["kind"], it["intact"], it["znodes"]) for it in map(json.loads, done.stdout.splitlines())
    ]
    assert found == [("export", True, 2), ("export", True, 2), ("export", False, None)]
    assert verify(good).exit_code == 0
    assert "coord import file" in restore(good, tmp_path / "data").stderr


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["stopped", "killed"])
def test_verify_does_not_modify_the_directory(tmp_path, ending):
    """It does not even create a missing lock file or commit floor file."""
    FIRST_RELEASE.unpack(f"{ending}.tar.gz", tmp_path)
    if ending == "killed":
        (tmp_path / "lock").unlink(missing_ok=True)
        (tmp_path / "log" / FLOOR_FILE).unlink()
    before = state_of(tmp_path)
    done = verify(tmp_path)
    assert done.exit_code == 0, done.output
    assert all(word in done.stdout for word in ("intact", "revision", "last write", "znodes"))
    assert state_of(tmp_path) == before


@pytest.mark.slow
def test_verify_names_a_damaged_log_and_suggests_coord_repair(tmp_path):
    (FIRST_RELEASE.unpack("stopped.tar.gz", tmp_path) / "log" / "data.mdb").write_bytes(
        bytes(8_192)
    )
    done = verify(tmp_path)
    assert done.exit_code == 74
    assert "log/data.mdb" in done.stdout
    assert "coord repair" in done.stdout


@pytest.mark.slow
def test_a_server_and_verify_cannot_use_a_directory_at_the_same_time(tmp_path):
    with DirectoryLock(FIRST_RELEASE.unpack("stopped.tar.gz", tmp_path)):
        done = verify(tmp_path)
    assert done.exit_code == 75
    assert "in use by process" in done.stderr
    with reading(tmp_path), pytest.raises(DirectoryInUseError, match="coord verify"):
        DirectoryLock(tmp_path)


def test_a_newer_readable_export_is_not_reported_as_damaged(tmp_path):
    (file := tmp_path / "export.json").write_text('{"coord_export": 2, "new": 1}')

    done = verify(file)

    assert done.exit_code == 65
    assert "version 2; upgrade coord" in done.stdout
