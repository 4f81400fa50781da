"""Checks that the server's user can use coord's installation and the paths in a configuration.

Run as root, the check tries each access as the user of coord's systemd unit, or else
as the owner of the data directory. Problems are only warnings, because a supervisor can give the
server other groups and mounts. The suggested fixes avoid taking permissions away, because another
service, such as ZooKeeper, may be using the same file.
"""

from __future__ import annotations

import itertools
import os
import shlex
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from coord.app.accounts import Account
from coord.app.systemd_unit import UNIT, Unit, ask_systemd
from coord.config import OPTIONS, Config
from coord.config.loader import tls_files
from coord.model.errors import ConfigError
from coord.store.datadir.files import SNAPSHOTS
from coord.store.datadir.lock import LOCK_FILE
from coord.store.datadir.open import LOG
from coord.store.datadir.ownership import owner_of
from coord.tls.files import CRL_FILE

_LOGS: Final = Path("/var/log/coord")
_SOCKETS: Final = Path("/run/coord")
_DYNAMIC_USERS: Final = Path("/var/lib/private")
"""The data of services with systemd's DynamicUser. A service's user cannot reach this directory
from outside the service."""
_CONFIG: Final = "--config"
_CREATE: Final = os.W_OK | os.X_OK


class Findings(NamedTuple):
    """The result of ``check_access``. The notes say what was not checked."""

    warnings: tuple[str, ...]
    notes: tuple[str, ...] = ()


def check_access(config: Config, file: Path | None) -> Findings:
    """Check the server user's access to the paths in ``config``, which was loaded from ``file``."""
    directory = config.node.dir.absolute()
    # A pipe, such as /dev/stdin, is not the file that the server will read.
    file = file.absolute() if file and os.path.isfile(file) else None  # noqa: PTH113
    unit = ask_systemd()
    # These are warnings, so that the rehearsal of a cutover does not pass.
    if unit and unit.shown["LoadState"] in ("bad-setting", "error"):
        return Findings((f"systemd cannot load {UNIT}. `systemctl status coord` shows why",))
    if unit and unit.shown.get("NeedDaemonReload") == "yes":
        return Findings((f"{UNIT} has changed. Run `systemctl daemon-reload`, and check again",))
    unit, notes = _applicable(unit, directory, file)
    unchecked = "access to the files was checked only as this user"
    try:
        user = unit.account() if unit else (owner := owner_of(directory)) and Account.of(*owner)
    except KeyError as error:
        return Findings((f"a user or group of {UNIT} does not exist: {error.args[0]}",), notes)
    if _real(directory).is_relative_to(_DYNAMIC_USERS):
        return Findings((), (*notes, f"{unchecked}, because of systemd's DynamicUser"))
    if unit and not user:
        notes += (f"{unchecked}, because {UNIT} runs as root or as a dynamic user",)
    elif not user and os.geteuid() == 0 and not os.path.lexists(directory):
        notes += (f"{unchecked}: create {directory} for the server's user, and check again",)
    user = user or Account.of(os.geteuid(), os.getegid())
    try:
        user.may(directory, os.F_OK)
    except OSError:
        return Findings((), (*notes, f"{unchecked}: check again as the user {user.name}"))
    return Findings(tuple(_Check(config, file, user, unit).warnings()), notes)


def _applicable(
    unit: Unit | None, directory: Path, file: Path | None
) -> tuple[Unit | None, tuple[str, ...]]:
    """``unit``, if it runs this server, and notes on what is not checked of it."""
    if not unit:
        return None, ()
    if unit.shown["LoadState"] != "loaded":
        return None, (f"{UNIT} was not checked, because systemctl does not show it as loaded",)
    if not unit.manages(directory) and not (file and unit.names(file)):
        return None, (f"{UNIT} was not checked, because it does not name this configuration",)
    notes = [f"{key}= of {UNIT} was not checked" for key in unit.unchecked]
    if not unit.runs_this_installation:
        notes.append(f"{UNIT} may run another installation, whose modules were not checked")
    return unit, tuple(notes)


def installed_files() -> list[Path]:
    """The interpreter, and the modules that this process has loaded from its installation."""
    loaded = filter(None, (getattr(it, "__file__", None) for it in list(sys.modules.values())))
    roots = (f"{sys.prefix}/", f"{Path(__file__).parents[1]}/")
    return [Path(sys.executable), *(Path(it) for it in loaded if it.startswith(roots))]


def _paths(config: Config, *, is_written: bool) -> dict[Path, list[str]]:
    """Map the paths that the server writes (if ``is_written``) or only reads to their settings'
    keys. ``node.dir`` is left out."""
    found: dict[Path, list[str]] = {}
    for key, option in OPTIONS.items():
        is_unused = key.startswith("tls.") and not config.tls.is_enabled
        is_unused |= key == "local.socket" and not config.local.chosen_socket
        is_wanted = option.is_path and option.is_written == is_written and key != "node.dir"
        if is_wanted and config.plain[key] and not is_unused:
            found.setdefault(Path(config.plain[key]).absolute(), []).append(key)
    return found


@dataclass(frozen=True, slots=True)
class _Check:
    config: Config
    file: Path | None
    user: Account
    unit: Unit | None

    def warnings(self) -> Iterator[str]:
        yield from self._installation()
        if self.file:
            yield from self._reading(self.file, [_CONFIG])
        yield from self._data_directory(self.config.node.dir.absolute())
        for path, keys in _paths(self.config, is_written=False).items():
            yield from self._reading(path, keys)
        for path, keys in _paths(self.config, is_written=True).items():
            yield from self._writing(path, keys)

    def _installation(self) -> Iterator[str]:
        prefix, program = _real(Path(sys.prefix)), self.unit and self.unit.program
        needs = [(program, os.X_OK)] if program else []
        if not self.unit or self.unit.runs_this_installation:
            needs += [(it, os.R_OK) for it in installed_files() if os.path.lexists(it)]
        refused = next((path for path, mode in needs if not self.user.may(path, mode)), None)
        if program and (hidden := self._hidden(program)):
            yield f"{hidden} (ExecStart). Install coord in /opt/coord"
        elif refused:
            # Suggest chmod only for a virtual environment, which holds nothing but programs.
            is_own = sys.prefix != sys.base_prefix and _real(refused.parent).is_relative_to(prefix)
            remedy = "Install coord and Python where this user can read them"
            if is_own and os.path.lexists(refused) and self.user.may(prefix, os.F_OK):
                remedy = _run(shlex.join(["chmod", "-R", "a+rX", str(prefix)]))
            yield f"{self._cannot('run', refused, ['the installation'])}. {remedy}"

    def _data_directory(self, directory: Path) -> Iterator[str]:
        if self.unit and self.unit.manages(directory):
            return
        if hidden := self._hidden(directory):
            yield f"{hidden} (node.dir). Move it to /var/lib/coord"
        elif read_only := self.unit and self.unit.protects(directory):
            yield (
                f"{read_only} (node.dir). Add ReadWritePaths={shlex.quote(str(directory))}"
                " under [Service] with `systemctl edit coord`"
            )
        # An import would create the directory for root, and ReadWritePaths= needs it to exist.
        if self.unit and not hidden and not os.path.lexists(directory):
            yield f"{directory} (node.dir) does not exist. {self._create(directory)}"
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
        if keys == [_CONFIG]:  # A copy is no remedy, because the supervisor names this file.
            yield f"{problem}. Make it readable for this user, or change the server's command line"
            return
        home = self.file.parent if self.file else Path("/etc/coord")
        if self._hidden(home) or not self.user.may(_nearest(home), os.X_OK):
            home = Path("/etc")
        copy = _unused(home / f"coord-{keys[0]}")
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
        names, standard = " and ".join(keys), _SOCKETS if is_socket else _LOGS
        if barred := self.unit and (self.unit.hides(path) or self.unit.protects(path)):
            yield f"{barred} ({names}). Set {names} to {standard / path.name}"
            return
        # Skip directories that are probably created when the server starts.
        if parent in self.unit.directories if self.unit else is_missing and parent == _LOGS:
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
        return self.unit.hides(path) if self.unit else ""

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
