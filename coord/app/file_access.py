"""Checks that the server's user can use the files and directories that a configuration names.

The check usually runs as root, and infers the server's user, normally from the data directory.
Problems are only warnings, because a supervisor can give the server other groups and mounts. The
suggested fixes avoid taking permissions away, because another service, such as ZooKeeper, may be
using the same file.
"""

from __future__ import annotations

import itertools
import os
import pwd
import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from coord.app.accounts import Account
from coord.config import OPTIONS, Config
from coord.config.loader import tls_files
from coord.model.errors import ConfigError
from coord.store.datadir.files import SNAPSHOTS
from coord.store.datadir.lock import LOCK_FILE
from coord.store.datadir.open import LOG
from coord.tls.files import CRL_FILE

UNIT_FILE: Final = Path("/etc/systemd/system/coord.service")
UNIT_USER: Final = "coord"
UNIT_DATA: Final = Path("/var/lib/coord")
UNIT_LOGS: Final = Path("/var/log/coord")
UNIT_SOCKETS: Final = Path("/run/coord")
UNIT_DIRECTORIES: Final = (UNIT_DATA, UNIT_LOGS, UNIT_SOCKETS)
"""coord's systemd unit creates these at each start, and gives them to its user."""
_HIDDEN: Final = {
    "ProtectHome": ("/home", "/root"),
    "PrivateTmp": ("/tmp", "/var/tmp"),  # noqa: S108
}
"""Unit settings that hide directories from the service."""
_WRITABLE: Final = {
    "ReadWritePaths": "/",
    "StateDirectory": "/var/lib",
    "LogsDirectory": "/var/log",
    "RuntimeDirectory": "/run",
}
"""Unit settings that exempt paths from ProtectSystem=strict, each with its base directory."""
_DYNAMIC_USERS: Final = Path("/var/lib/private")
"""The data of services with systemd's DynamicUser. A service's user cannot reach this directory
from outside the service."""
_CONFIG: Final = "--config"
_CREATE: Final = os.W_OK | os.X_OK


class Findings(NamedTuple):
    """The result of ``check_access``. ``note``, if not empty, says that the files were not checked
    as the server's user."""

    warnings: tuple[str, ...] = ()
    note: str = ""


def check_access(config: Config, file: Path | None) -> Findings:
    """Check the server user's access to the paths in ``config``, which was loaded from ``file``."""
    directory, unit = config.node.dir.absolute(), _unit_of(config, file)
    read = _paths(config, is_written=False)
    unchecked = "the files were checked only as this user" if read else ""
    if _real(directory).is_relative_to(_DYNAMIC_USERS):
        return Findings(note=unchecked and f"{unchecked}, because of systemd's DynamicUser")
    owner, note = _owner(directory, has_unit=bool(unit)), ""
    if unchecked and not owner and os.geteuid() == 0 and not os.path.lexists(directory):
        note = f"{unchecked}: create {directory} for the server's user, and check again"
    # A pipe, such as /dev/stdin, is not the file that the server will read.
    own_file = file.absolute() if file and os.path.isfile(file) else None  # noqa: PTH113
    user = owner or Account.of(os.geteuid(), os.getegid())
    check = _Check(config, own_file, user, unit)
    try:
        user.may(directory, os.F_OK)
    except OSError:
        return Findings(note=unchecked and f"{unchecked}: check again as the user {user.name}")
    return Findings(tuple(check.warnings()), note)


def _unit_of(config: Config, file: Path | None) -> dict[str, list[str]]:
    """Read the settings of coord's systemd unit and its drop-ins, splitting each value into words.
    Return {} if the unit is not installed or does not appear to run this server."""
    unit: dict[str, list[str]] = {}
    with suppress(OSError):
        for each in (UNIT_FILE, *sorted(Path(f"{UNIT_FILE}.d").glob("*.conf"))):
            for line in each.read_text(errors="replace").replace("\\\n", " ").splitlines():
                key, _, value = map(str.strip, line.partition("="))
                with suppress(ValueError):  # An empty value resets a setting.
                    unit[key] = [*unit.get(key, []), *shlex.split(value)] if value else []
    started = {_real(Path("/", it.removeprefix(f"{_CONFIG}="))) for it in unit.get("ExecStart", [])}
    return unit if config.node.dir == UNIT_DATA or (file and _real(file) in started) else {}


def _owner(directory: Path, *, has_unit: bool) -> Account | None:
    """Use the data directory or the systemd unit to infer the server's user."""
    for path in (directory, directory / LOCK_FILE):
        with suppress(OSError):
            if (found := path.stat()).st_uid != 0:
                return Account.of(found.st_uid, found.st_gid)
    with suppress(KeyError):
        if has_unit:
            entry = pwd.getpwnam(UNIT_USER)
            return Account.of(entry.pw_uid, entry.pw_gid)
    return None


def _paths(config: Config, *, is_written: bool) -> dict[Path, list[str]]:
    """Map the paths that the server writes (if ``is_written``) or only reads to their settings'
    keys. ``node.dir`` is left out."""
    found: dict[Path, list[str]] = {}
    for key, option in OPTIONS.items():
        is_unused = key.startswith("tls.") and not config.tls.is_enabled
        is_wanted = option.is_path and option.is_written == is_written and key != "node.dir"
        if is_wanted and config.plain[key] and not is_unused:
            found.setdefault(Path(config.plain[key]).absolute(), []).append(key)
    return found


@dataclass(frozen=True, slots=True)
class _Check:
    config: Config
    file: Path | None
    user: Account
    unit: Mapping[str, list[str]]

    def warnings(self) -> Iterator[str]:
        if self.file:
            yield from self._reading(self.file, [_CONFIG])
        yield from self._data_directory(self.config.node.dir.absolute())
        for path, keys in _paths(self.config, is_written=False).items():
            yield from self._reading(path, keys)
        for path, keys in _paths(self.config, is_written=True).items():
            yield from self._writing(path, keys)

    def _data_directory(self, directory: Path) -> Iterator[str]:
        if self.unit and directory == UNIT_DATA:
            return
        if hidden := self._hidden(directory):
            yield f"{hidden} (node.dir). Move it to {UNIT_DATA}"
        elif read_only := self._read_only(directory):
            # systemd does not start a unit if one of its ReadWritePaths is missing.
            create = "" if os.path.lexists(directory) else f"{self._create(directory)}. "
            yield (
                f"{read_only} (node.dir). {create}Add ReadWritePaths={shlex.quote(str(directory))}"
                " under [Service] with `systemctl edit coord`"
            )
        if not os.path.isdir(directory):  # noqa: PTH112 - is_dir can raise
            return
        problem = self._cannot("write to", directory, ["node.dir"])
        parts = [directory / name for name in (LOCK_FILE, LOG, SNAPSHOTS)]
        used = [directory, *filter(os.path.exists, parts)]
        # Suggest chown only if the user owns the directory. Root's directories may be shared.
        is_own = directory.stat().st_uid == self.user.uid
        if not self.user.may(directory, os.F_OK):
            yield f"{problem}. Move it to a directory that this user can enter"
        elif not self.user.may(directory, _CREATE):
            # For the current user, the caller already reports this problem.
            if self.user.uid != os.geteuid():
                yield f"{problem}. Make it writable for this user"
        elif is_own and not all(self.user.may(each, os.R_OK | os.W_OK) for each in used):
            give = shlex.join(["chown", "-R", self.user.name, f"{directory}/"])
            yield f"{self._cannot('write to the files in', directory, ['node.dir'])}. {_run(give)}"

    def _reading(self, path: Path, keys: list[str]) -> Iterator[str]:
        is_directory = keys == ["tls.dir"]
        files = list(filter(os.path.exists, self._tls_files(path) if is_directory else [path]))
        refused = [each for each in files if not self.user.may(each, os.R_OK)]
        if files and (hidden := self._hidden(path)):
            problem = f"{hidden} ({' and '.join(keys)})"
        elif refused:
            problem = self._cannot("read", refused[0], keys)
            # Suggest chown only for coord's own files. Other services may use a key or keytab.
            if (is_directory or keys == [_CONFIG]) and self._can_give(*refused):
                yield f"{problem}. {self._give(*refused)}"
                return
        else:
            return
        home = self.file.parent if self.file else Path("/etc/coord")
        if self._hidden(home) or not self.user.may(_nearest(home), os.X_OK):
            home = Path("/etc")
        copy = _unused(home / f"coord-{keys[0].lstrip('-')}")
        install = ["install", "-D", "-o", self.user.name, "-m", "600"]
        install += map(str, ["-t", copy, *files] if is_directory else [path, copy])
        yield (
            f"{problem}. {_run(shlex.join(install))}, and set {' and '.join(keys)} to {copy}."
            " Renew the copy whenever the original changes"
        )

    def _tls_files(self, directory: Path) -> list[Path]:
        try:
            files = [each for each in tls_files(self.config) if each and each.parent == directory]
        except ConfigError:
            return []
        return files if self.config.tls.crl else [*files, directory / CRL_FILE]

    def _writing(self, path: Path, keys: list[str]) -> Iterator[str]:
        parent, is_socket = path.parent, keys == ["local.socket"]
        is_missing = not os.path.lexists(parent)
        names, standard = " and ".join(keys), UNIT_SOCKETS if is_socket else UNIT_LOGS
        if barred := self._hidden(path) or self._read_only(path):
            yield f"{barred} ({names}). Set {names} to {standard / path.name}"
            return
        # Skip directories that are probably created when the server starts.
        if parent in UNIT_DIRECTORIES and (self.unit or is_missing):
            return
        if is_missing and (
            _real(parent).is_relative_to("/run") or parent == self.config.node.dir.absolute()
        ):
            return
        # The server appends to an existing file, but replaces a socket.
        is_kept = os.path.exists(path) and not is_socket  # noqa: PTH110 - exists can raise
        if self.user.may(path, os.W_OK) if is_kept else self.user.may(_real(path).parent, _CREATE):
            return
        problem = self._cannot("write to", path, keys)
        if is_kept and path.is_file() and self._can_give(path):
            yield f"{problem}. {self._give(path)}"
            return
        if is_missing and self.user.may(_nearest(parent), os.X_OK):
            yield f"{problem}. {self._create(parent)}"
        elif self.unit:
            yield f"{problem}. Set {names} to {standard / path.name}"
        else:
            home = _unused(standard)
            yield f"{problem}. {self._create(home)}, and set {names} to {home / path.name}"

    def _cannot(self, verb: str, path: Path, keys: list[str]) -> str:
        problem = f"the server's user {self.user.name} cannot {verb} {path} ({' and '.join(keys)})"
        for parent in (*reversed(path.parents), *reversed(_real(path).parents)):
            if not os.path.lexists(parent):
                return f"{problem}, because {parent} does not exist"
            if not self.user.may(parent, os.X_OK):
                return f"{problem}, because it cannot enter {parent}"
        return problem

    def _hidden(self, path: Path) -> str:
        """How the systemd unit hides ``path`` from the server, or "" if that is not detected."""
        for key, roots in _HIDDEN.items():
            is_inside = any(it.is_relative_to(root) for it in (path, _real(path)) for root in roots)
            if is_inside and self.unit.get(key, [])[-1:] == ["yes"]:
                return f"{UNIT_FILE} has {key}=yes, which hides {path}"
        return ""

    def _read_only(self, path: Path) -> str:
        """How the systemd unit makes ``path`` read-only, or "" if that is not detected."""
        if self.unit.get("ProtectSystem", [])[-1:] != ["strict"] or any(
            _real(path).is_relative_to(_real(Path(start, it.lstrip("-+"))))
            for key, start in _WRITABLE.items()
            for it in self.unit.get(key, [])
        ):
            return ""
        return f"{UNIT_FILE} has ProtectSystem=strict, so the server cannot write to {path}"

    def _can_give(self, *files: Path) -> bool:
        """Whether to suggest ``chown`` for the files. They must belong to root, because any other
        owner could lose access."""
        return all(
            self.user.may(each, os.F_OK) and not each.is_symlink() and each.stat().st_uid == 0
            for each in files
        )

    def _give(self, *paths: Path) -> str:
        return _run(shlex.join(["chown", self.user.name, *map(str, dict.fromkeys(paths))]))

    def _create(self, directory: Path) -> str:
        words = ["install", "-d", "-o", self.user.name, "-m", "700", str(directory)]
        return _run(shlex.join(words))


def _run(command: str) -> str:
    return f"Run `{command}` as root"


def _real(path: Path) -> Path:
    """Resolve links. ``Path.resolve`` raises an error for a loop before Python 3.13."""
    return Path(os.path.realpath(path))


def _nearest(path: Path) -> Path:
    return next(each for each in (path, *path.parents) if os.path.lexists(each))


def _unused(path: Path) -> Path:
    """``path``, with a number appended if it exists, so that a remedy overwrites nothing."""
    numbered = (Path(f"{path}-{number}") for number in itertools.count(2))
    return next(it for it in itertools.chain([path], numbered) if not os.path.lexists(it))
