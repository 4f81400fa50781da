"""Other users cannot read a data directory."""

from __future__ import annotations

import pytest

from coord.app.fatal_signals import remembered
from coord.store.datadir.files import DirectorySnapshotStorage
from coord.store.datadir.open import _make_directory
from coord.store.datadir.restore import require_empty


def _serve(directory):
    with remembered(directory):
        pass


@pytest.mark.parametrize("make", [_serve, _make_directory, lambda it: require_empty(it, "import")])
def test_a_new_directory_is_private_and_an_existing_one_keeps_its_mode(tmp_path, make):
    """With the usual umask, every user of the host could otherwise read the password hashes."""
    new, volume = tmp_path / "new", tmp_path / "volume"
    volume.mkdir()
    volume.chmod(0o775)
    make(new)
    make(volume)
    assert [it.stat().st_mode & 0o777 for it in (new, volume)] == [0o700, 0o775]


def test_the_snapshots_directory_is_created_without_permissions_for_others(tmp_path):
    """The data directory may be a mounted volume, which often has mode 0755."""
    DirectorySnapshotStorage(tmp_path, lambda _path: None)
    assert (tmp_path / "snapshots").stat().st_mode & 0o007 == 0
