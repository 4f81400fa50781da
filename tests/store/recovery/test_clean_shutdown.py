"""Startup checks: the clean-shutdown marker, the directory lock and the file system type."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from coord.model.errors import DirectoryInUseError, StorageError
from coord.store.datadir.lock import DirectoryLock
from coord.store.engine.file_system import is_remote, kind_of, require_local
from coord.store.log.log_records import CleanShutdownMarker
from coord.store.recovery.clean_shutdown import FileIdentity, read_boot_id, why_unsafe

ROOT = Path(__file__).parents[3]
FILE = FileIdentity(device=5, inode=17)
DIRTY = CleanShutdownMarker(clean=False, boot_id="boot a", device=5, inode=17, generation=3)
CLEAN = DIRTY._replace(clean=True)


@pytest.mark.parametrize(
    ("shutdown_marker", "file", "boot_id", "reason"),
    [
        (DIRTY, FILE, "boot a", None),
        (CLEAN, FILE, "boot a", None),
        (CLEAN, FILE, "boot b", None),
        (CLEAN, FILE, "", None),
        (DIRTY, FILE, "boot b", "not closed cleanly before the machine restarted"),
        (DIRTY, FILE, "", "the boot id cannot be read"),
        (DIRTY._replace(boot_id=""), FILE, "boot a", "the boot id cannot be read"),
        (DIRTY._replace(boot_id=""), FILE, "", "the boot id cannot be read"),
        (DIRTY, FileIdentity(5, 18), "boot a", "the tree file was replaced"),
        (CLEAN, FileIdentity(5, 18), "boot a", "the tree file was replaced"),
        (DIRTY, FileIdentity(6, 17), "boot a", "another device"),
        (CLEAN, FileIdentity(6, 17), "boot a", "another device"),
        (CLEAN, None, "boot a", "the tree file is missing"),
        (DIRTY._replace(device=0, inode=0), FILE, "boot a", "never completed"),
    ],
)
def test_why_unsafe_returns_the_reason_to_rebuild_the_tree(
    shutdown_marker: CleanShutdownMarker,
    file: FileIdentity | None,
    boot_id: str,
    reason: str | None,
) -> None:
    """Boot id, device and inode are each checked. After a clean close, the boot id is
    irrelevant.
    """
    found = why_unsafe(shutdown_marker, file, boot_id)
    assert found is None if reason is None else found is not None and reason in found


def test_read_boot_id_strips_the_newline_and_returns_empty_if_unreadable(tmp_path: Path) -> None:
    file = tmp_path / "boot_id"
    assert read_boot_id(file) == ""
    file.write_text("some-id\n")
    assert read_boot_id(file) == "some-id"
    file.write_bytes(b"\xff\xfe")
    assert read_boot_id(file) == ""


HOLDER = """
import sys
from pathlib import Path
from coord.store.datadir.lock import DirectoryLock
lock = DirectoryLock(Path(sys.argv[1]))
print("held", flush=True)
sys.stdin.read()
"""


def test_the_directory_lock_excludes_other_processes(tmp_path: Path) -> None:
    """The error names the holder's process id, and killing the holder releases the lock."""
    child = subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
    )
    assert child.stdin is not None
    assert child.stdout is not None
    assert child.stdout.readline() == "held\n"
    with pytest.raises(DirectoryInUseError, match=f"in use by process {child.pid}"):
        DirectoryLock(tmp_path)
    child.kill()
    child.wait()
    child.stdin.close()
    child.stdout.close()
    DirectoryLock(tmp_path).release()


def test_the_directory_lock_cannot_be_acquired_twice_in_one_process(tmp_path: Path) -> None:
    lock = DirectoryLock(tmp_path)
    with pytest.raises(DirectoryInUseError, match=f"in use by process {os.getpid()}"):
        DirectoryLock(tmp_path)
    lock.release()
    DirectoryLock(tmp_path).release()


def test_locking_a_missing_directory_raises_storage_error_with_the_os_reason(
    tmp_path: Path,
) -> None:
    with pytest.raises(StorageError, match="No such file or directory"):
        DirectoryLock(tmp_path / "missing")


def test_a_lock_file_that_is_a_symbolic_link_is_refused(tmp_path: Path) -> None:
    """A command run by root would otherwise overwrite the link's target with its process id."""
    target = tmp_path / "target"
    target.write_text("kept")
    (tmp_path / "lock").symlink_to(target)

    with pytest.raises(StorageError, match="lock: is a symbolic link"):
        DirectoryLock(tmp_path)

    assert target.read_text() == "kept"


MOUNTS = """\
22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/vda rw
40 22 0:30 / /mnt/share rw - nfs4 server:/export rw
41 22 0:31 / /mnt/with\\040space rw shared:5 master:2 - 9p host rw
42 22 0:32 / /mnt/share/local rw - xfs /dev/vdb rw
43 22 0:33 / /fuse rw - fuse.sshfs me@host:/ rw
44 22 0:34 / /over rw - ext4 /dev/vdc rw
45 44 0:35 / /over rw - cifs //host/share rw
"""


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/data", "ext4"),
        ("/mnt/share", "nfs4"),
        ("/mnt/share/deep/down", "nfs4"),
        ("/mnt/shared", "ext4"),
        ("/mnt/share/local/x", "xfs"),
        ("/mnt/with space/x", "9p"),
        ("/fuse/x", "fuse.sshfs"),
        ("/over/x", "cifs"),
    ],
)
def test_the_file_system_of_a_path_is_detected_and_a_remote_one_is_rejected(
    tmp_path: Path, path: str, kind: str
) -> None:
    """The innermost mount that contains the path counts, and of equal ones the newest."""
    mounts = tmp_path / "mountinfo"
    mounts.write_text(MOUNTS)
    assert kind_of(Path(path), mounts) == kind
    if is_remote(kind):
        with pytest.raises(StorageError, match=f"is on {kind}, where fsync and locks"):
            require_local(Path(path), mounts)
    else:
        require_local(Path(path), mounts)


def test_remote_kinds() -> None:
    """Network, 9p and every kind of FUSE are remote; local and memory file systems are not."""
    remote = ["nfs", "nfs4", "cifs", "smb3", "9p", "virtiofs", "ceph", "fuse", "fuse.x", "fuseblk"]
    local = ["ext4", "xfs", "btrfs", "zfs", "tmpfs", "overlay", "f2fs"]
    assert [is_remote(kind) for kind in remote + local] == [True] * len(remote) + [False] * len(
        local
    )


def test_require_local_succeeds_if_the_mount_table_is_missing(tmp_path: Path) -> None:
    require_local(tmp_path, tmp_path / "no such file")
