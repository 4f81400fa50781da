"""Identifies the data directory's file system: whether it is local, and safe for direct I/O.

LMDB depends on memory mapping, locks and ``fsync``, which are unreliable on network file systems,
9p and FUSE.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from coord.model.errors import StorageError

REMOTE: Final = frozenset({
    "9p", "afs", "beegfs", "ceph", "cifs", "coda", "gfs2", "glusterfs", "gpfs", "lustre", "ncpfs",
    "nfs", "nfs4", "ocfs2", "orangefs", "pvfs2", "smb3", "smbfs", "vboxsf", "virtiofs", "vmhgfs",
})  # fmt: skip
"""Non-local file system types, as mountinfo names them. FUSE is matched separately."""

SYNCING_DIRECT_WRITES: Final = frozenset({"ext4", "xfs"})
"""File systems that are safe for asynchronous direct writes. On btrfs, some kernels report such a
write as durable without syncing it. ZFS blocks the caller. Overlayfs hides which file system is in
use."""

MOUNTS: Final = Path("/proc/self/mountinfo")


def require_local(directory: Path, mounts: Path = MOUNTS) -> None:
    """Raise StorageError if ``directory`` is on FUSE or a known non-local file system. A file
    system whose type cannot be determined is accepted."""
    kind = kind_of(directory, mounts)
    if kind is not None and is_remote(kind):
        raise StorageError(
            f"{directory}: is on {kind}, where fsync and locks are unreliable; use a local "
            "disk or set storage.allow_any_filesystem"
        )


def is_remote(kind: str) -> bool:
    """Whether ``kind`` is FUSE or a known non-local file system type."""
    return kind in REMOTE or kind == "fuse" or kind.startswith(("fuse.", "fuseblk"))


def syncs_direct_writes(directory: Path) -> bool:
    return kind_of(directory) in SYNCING_DIRECT_WRITES


def kind_of(directory: Path, mounts: Path = MOUNTS) -> str | None:
    """The type of ``directory``'s file system, or None if unknown."""
    found = _mount_of(directory, mounts)
    return found[1] if found else None


def is_same_mount(one: Path, other: Path) -> bool:
    """Whether both paths are on the same mount. A rename cannot leave a mount, even for a bind
    mount of the same device. Raises OSError."""
    if found := _mount_of(one, MOUNTS):
        return found == _mount_of(other, MOUNTS)
    return one.stat().st_dev == other.stat().st_dev


def _mount_of(path: Path, mounts: Path) -> tuple[str, str] | None:
    """The mount point and type of ``path``'s file system, or None if unknown."""
    try:
        lines = mounts.read_text("utf-8", "surrogateescape").splitlines()
    except OSError:
        return None
    real_path = os.path.realpath(path)
    best, found = -1, None
    for line in lines:
        fields, _, tail = line.partition(" - ")
        point = _unescape(fields.split(" ")[4])
        holds = real_path == point or real_path.startswith(point.rstrip("/") + "/")
        # Take the longest mount point. On a tie, the later mount hides the earlier one.
        if holds and len(point) >= best:
            best, found = len(point), (point, tail.split(" ")[0])
    return found


def _unescape(point: str) -> str:
    for code, plain in (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")):
        point = point.replace(code, plain)
    return point
