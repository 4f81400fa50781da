"""Asks systemd for the effective settings of coord's unit."""

from __future__ import annotations

import grp
import os
import pwd
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coord.app.accounts import Account

UNIT: Final = "coord.service"
UNIT_FILE: Final = Path("/etc/systemd/system", UNIT)
_TIMEOUT_S: Final = 10
_CREATED: Final = {
    "StateDirectory": "/var/lib",
    "LogsDirectory": "/var/log",
    "RuntimeDirectory": "/run",
}
_HOMES: Final = ("/home", "/root", "/run/user")
_MOUNTS: Final = ("RootDirectory", "RootImage", "BindPaths", "BindReadOnlyPaths")
"""Settings that can undo what ProtectHome, PrivateTmp and ProtectSystem do to a path."""
_RESTRICTIONS: Final = ("InaccessiblePaths", "ReadOnlyPaths", "TemporaryFileSystem")
_ENVIRONMENT: Final = ("Environment", "EnvironmentFile")
"""Settings whose variables can override the configuration file."""


def ask_systemd() -> Unit | None:
    """Return the unit, or None if it is not installed."""
    # systemctl fails if systemd is not running, and prints nothing in a chroot.
    shown = {"LoadState": "unknown" if os.path.lexists(UNIT_FILE) else "not-found"}
    with suppress(OSError, subprocess.SubprocessError):
        command = ["systemctl", "show", UNIT]
        done = subprocess.run(command, capture_output=True, timeout=_TIMEOUT_S, check=True)
        shown.update(line.partition("=")[::2] for line in os.fsdecode(done.stdout).splitlines())
    return None if shown["LoadState"] == "not-found" else Unit(shown)


@dataclass(frozen=True, slots=True)
class Unit:
    """The output of ``systemctl show``, which has drop-ins applied, writes every boolean as yes or
    no, and leaves out empty values."""

    shown: Mapping[str, str]

    @property
    def program(self) -> Path | None:
        """The program of ExecStart, unless systemd looks it up by name."""
        found = re.match(r"\{ path=(/.*?) ; ", self.shown.get("ExecStart", ""))
        return Path(found[1]) if found else None

    @property
    def runs_this_installation(self) -> bool:
        # A virtual environment's interpreter is a link to a file outside it.
        paths = (self.program, self.program.parent) if self.program else ()
        return any(_is_in(it, sys.prefix) for it in paths)

    @property
    def directories(self) -> list[Path]:
        """The directories that systemd creates for the unit's user at each start."""
        return [Path(base, it) for key, base in _CREATED.items() for it in self._words(key)]

    @property
    def unchecked(self) -> list[str]:
        """The settings that change the server's environment, or that affect paths in a way that
        ``hides`` and ``protects`` do not cover."""
        keys = [key for key in (*_MOUNTS, *_RESTRICTIONS) if self.shown.get(key)]
        # Newer versions of systemctl show EnvironmentFile= as EnvironmentFiles=.
        keys += [key for key in _ENVIRONMENT if self.shown.get(key) or self.shown.get(f"{key}s")]
        if self.shown.get("ProtectSystem") != "strict":
            partial = {"ProtectSystem": ("yes", "full"), "ProtectHome": ("read-only",)}
            keys += [key for key, values in partial.items() if self.shown.get(key) in values]
        return keys

    def manages(self, path: Path) -> bool:
        """Whether ``path`` is in one of ``directories``."""
        return any(_is_in(path, it) for it in self.directories)

    def names(self, file: Path) -> bool:
        """Whether ``file`` is an argument of ExecStart, which systemctl prints without quotes."""
        command = self.shown.get("ExecStart", "").replace("=", " ")
        paths = {os.path.realpath(word) for word in command.split() if word.startswith("/")}
        return f" {file} " in command or os.path.realpath(file) in paths

    def account(self) -> Account | None:
        """The unit's user, or None for root or a dynamic user, whose access cannot be tried from
        outside the unit. Raises KeyError if the user or a group does not exist."""
        name = self.shown.get("User") or "root"
        if name in ("root", "0") or self.shown.get("DynamicUser") == "yes":
            return None
        user = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
        gid = _gid(group) if (group := self.shown.get("Group")) else user.pw_gid
        more = map(_gid, self._words("SupplementaryGroups"))
        return Account(user.pw_name, user.pw_uid, gid, (*os.getgrouplist(user.pw_name, gid), *more))

    def hides(self, path: Path) -> str:
        """Say how the unit hides ``path`` from the server, or return ""."""
        for key, values, roots in (
            ("ProtectHome", ("yes", "tmpfs"), _HOMES),
            ("PrivateTmp", ("yes",), ("/tmp", "/var/tmp")),  # noqa: S108
        ):
            is_inside = any(path.is_relative_to(it) or _is_in(path, it) for it in roots)
            if is_inside and self.shown.get(key) in values and not self._has_mounts():
                return f"{UNIT} has {key}={self.shown[key]}, which hides {path}"
        return ""

    def protects(self, path: Path) -> str:
        """Say how the unit makes ``path`` read-only, or return ""."""
        if self.shown.get("ProtectSystem") != "strict" or self._has_mounts():
            return ""
        writable = [it.lstrip("-+") for it in self._words("ReadWritePaths")]
        writable += _HOMES if self.shown.get("ProtectHome") == "no" else ()
        if self.manages(path) or any(_is_in(path, it) for it in writable):
            return ""
        return f"{UNIT} has ProtectSystem=strict, so the server cannot write to {path}"

    def _has_mounts(self) -> bool:
        return any(map(self.shown.get, _MOUNTS))

    def _words(self, key: str) -> list[str]:
        try:
            return shlex.split(self.shown.get(key, ""))
        except ValueError:  # Older versions of systemctl do not quote a list's items.
            return self.shown[key].split()


def _gid(group: str) -> int:
    return (grp.getgrgid(int(group)) if group.isdecimal() else grp.getgrnam(group)).gr_gid


def _is_in(path: Path, directory: Path | str) -> bool:
    return Path(os.path.realpath(path)).is_relative_to(os.path.realpath(directory))
