"""Decides from the clean-shutdown marker whether the tree's file is safe to open.

The tree is not synced on commit, so a power loss can corrupt it in ways that make LMDB abort. The
marker, kept in the durable log, records the tree's file and the boot under which it was last
written. An unsafe tree is rebuilt from a snapshot and the log without being opened.
"""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

from coord.store.log.log_records import Trust

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


class FileIdentity(NamedTuple):
    """Which file it is: a copy or a restored image is another one."""

    device: int
    inode: int


def read_boot_id(path: Path = BOOT_ID) -> str:
    """Names this boot of the machine; "" if it cannot be read, which no boot equals."""
    try:
        return path.read_text("ascii").strip()
    except (OSError, UnicodeDecodeError):
        return ""


def why_untrusted(trust: Trust, file: FileIdentity | None, boot_id: str) -> str | None:
    """The reason not to open the tree, or None.

    ``file``: what lies in the place of the tree's data file now. After a clean close the boot
    does not matter: the file was synced.
    """
    if file is None:
        return "the tree file is missing"
    if trust.inode == 0:
        return "the tree was never completed"
    if file.device != trust.device:
        return "the tree file was moved to another device"
    if file.inode != trust.inode:
        return "the tree file was replaced"
    if trust.clean:
        return None
    if not trust.boot_id or not boot_id:
        return "the tree was not closed cleanly and the boot id cannot be read"
    if trust.boot_id != boot_id:
        return "the tree was not closed cleanly before the machine restarted"
    return None
