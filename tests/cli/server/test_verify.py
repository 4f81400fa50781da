"""``coord verify`` on the backup and directories of the first release, intact and damaged."""

from __future__ import annotations

import gzip
import json
import tarfile

import pytest
from click.testing import CliRunner

from coord.cli.root import root
from coord.model.errors import DirectoryInUseError
from coord.store.datadir.lock import DirectoryLock, reading
from coord.store.log.commit_floor import FLOOR_FILE
from tests.compat.releases import PINNED

RELEASE = PINNED / "0.1.0"


def verify(*arguments):
    """Run the command."""
    return CliRunner().invoke(root, ["verify", *map(str, arguments)])


def unpacked(name, directory):
    """Unpack a recorded data directory."""
    with tarfile.open(RELEASE / f"{name}.tar.gz") as archive:
        archive.extractall(directory, filter="data")
    return directory


def state_of(directory):
    """The modification time and contents of every file."""
    return {
        path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes())
        for path in (directory, *directory.rglob("*"))
    }


def test_backups_are_described_or_their_damage_is_named(tmp_path):
    """One damaged file does not hide the others, and decides the exit code."""
    data = gzip.decompress((RELEASE / "backup.gz").read_bytes())
    contents = {"flipped": data[:9_000] + b"rot" + data[9_003:], "cut": data[:-1], "good": data}
    for name, content in contents.items():
        (tmp_path / name).write_bytes(content)
    done = verify(*(tmp_path / name for name in contents), "--json")
    flipped, cut, good = map(json.loads, done.stdout.splitlines())
    assert done.exit_code == 74
    assert "SHA-256" in flipped["parts"][0]["problem"]
    assert "truncated" in cut["parts"][0]["problem"]
    stats = [
        znode["stat"]
        for znode in json.loads(gzip.decompress((RELEASE / "backup.json.gz").read_bytes()))[
            "znodes"
        ].values()
    ]
    assert good["intact"]
    assert good["tree"]["znodes"] == len(stats) + 1  # The record omits /zookeeper/config.
    assert good["tree"]["ephemerals"] == sum(bool(stat["ephemeral_owner"]) for stat in stats)
    assert good["revision"] >= max(stat["mzxid"] for stat in stats)
    assert good["tree"]["last_write_ms"] >= max(stat["mtime_ms"] for stat in stats)


def test_a_compressed_backup_is_recognised():
    """Its owner must not conclude that it is lost."""
    assert "decompress it first" in verify(RELEASE / "backup.gz").stdout


@pytest.mark.parametrize("ending", ["stopped", "killed"])
def test_a_directory_is_not_changed(tmp_path, ending):
    """Not even by creating a missing lock or commit floor."""
    unpacked(ending, tmp_path)
    if ending == "killed":
        (tmp_path / "lock").unlink(missing_ok=True)
        (tmp_path / "log" / FLOOR_FILE).unlink()
    before = state_of(tmp_path)
    done = verify(tmp_path)
    assert done.exit_code == 0, done.output
    assert all(word in done.stdout for word in ("intact", "revision", "last write", "znodes"))
    assert state_of(tmp_path) == before


def test_a_damaged_log_is_named(tmp_path):
    """With the command that repairs it."""
    (unpacked("stopped", tmp_path) / "log" / "data.mdb").write_bytes(bytes(8_192))
    done = verify(tmp_path)
    assert done.exit_code == 74
    assert "log/data.mdb" in done.stdout
    assert "coord repair" in done.stdout


def test_a_server_and_verify_exclude_each_other(tmp_path):
    """Each error names who holds the directory."""
    with DirectoryLock(unpacked("stopped", tmp_path)):
        done = verify(tmp_path)
    assert done.exit_code == 75
    assert "in use by process" in done.stderr
    with reading(tmp_path), pytest.raises(DirectoryInUseError, match="coord verify"):
        DirectoryLock(tmp_path)
