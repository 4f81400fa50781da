"""Asks the kernel what another user may do with a file."""

from __future__ import annotations

import os
import pwd
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Account:
    """A user of this host. ``name`` is the uid if the user has no passwd entry."""

    name: str
    uid: int
    gid: int
    groups: tuple[int, ...] = ()

    @classmethod
    def of(cls, uid: int, gid: int) -> Account:
        try:
            entry = pwd.getpwuid(uid)
        except KeyError:
            return cls(str(uid), uid, gid)
        groups = os.getgrouplist(entry.pw_name, entry.pw_gid)
        return cls(entry.pw_name, uid, entry.pw_gid, tuple(groups))

    def may(self, path: Path, mode: int) -> bool:
        """Run ``os.access`` as this user. Raises OSError if switching to the user fails.

        access(2) takes ACLs, links and parent directories into account. It checks the real ids, so
        this process switches them to the user's. The effective uid is kept, so that the process can
        switch back.
        """
        if self.uid == os.geteuid():
            return os.access(path, mode)
        uid, gid, groups = os.getuid(), os.getgid(), os.getgroups()
        os.setgroups(self.groups)
        try:
            os.setregid(self.gid, -1)
            os.setreuid(self.uid, -1)
            return os.access(path, mode)
        finally:
            os.setreuid(uid, -1)
            os.setregid(gid, -1)
            os.setgroups(groups)
