"""The local side of a mirror.

Paths inside the directory are opened one component at a time without following symbolic links, so a
link cannot lead outside, even if it appears between a scan and a write.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import stat
import time
from collections.abc import Container, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coord.agent.public_values import PRIVATE_MODE, private_mode
from coord.cli.mirror.plan import Files, Special, Step, is_excluded
from coord.model.limits import DATA_BYTES_MAX
from coord.model.paths import ROOT, check_path, join, name_of, parent_of
from coord_client._runtime.files import (
    BACKUP_SUFFIX,
    TEMPORARY_PREFIX,
    Owner,
    overwrite_file,
    replace_file,
)

_VOLUME_LINK: Final = "..data"
"""In a Kubernetes ConfigMap or Secret volume, this links to the current version's directory."""
_SCANS_MAX: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    delete: bool = False
    exclude: tuple[str, ...] = ()
    hidden: bool = False
    in_place: bool = False
    backup: bool = False
    owner: Owner | None = None
    mode: int | None = None


class Directory:
    """Reads and changes the entries below ``root``. Methods block."""

    def __init__(self, root: Path, options: Options | None = None) -> None:
        self.root = root
        self._options = options or Options()
        self._read: dict[str, tuple[tuple[int, ...], bytes]] = {}
        """Cached file contents by name, each with the ``stat`` fields that reveal a change."""
        self.public: set[str] = set()
        """The wanted files that others could read when a scan last found them."""

    @contextlib.contextmanager
    def _naming(self, name: str) -> Iterator[None]:
        """Give errors the whole path instead of the last component."""
        try:
            yield
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(self.root / name[1:])) from None

    @contextlib.contextmanager
    def _open(self, name: str) -> Iterator[int]:
        fd = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            for part in filter(None, name.split("/")):
                outer, fd = fd, os.open(part, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=fd)
                os.close(outer)
            yield fd
        finally:
            os.close(fd)

    def scan(self, wanted: Container[str] | None = None, *, enter_all: bool = True) -> Files:
        """List the entries. Only files in ``wanted`` are read (None: all).

        Without ``enter_all``, directories that are not in ``wanted`` are not entered.
        """
        return self._walk(wanted, enter_all, {}, None)

    def _walk(
        self,
        wanted: Container[str] | None,
        enter_all: bool,
        names_at: dict[str, str],
        volumes: dict[str, str] | None,
    ) -> dict[str, bytes | Special]:
        """Return the entries. ``names_at`` is filled to map paths on disk to entry names.

        If ``volumes`` is given, a Kubernetes volume is read from the subdirectory that holds its
        current version. ``volumes`` then maps the volume's path to that subdirectory's name.
        """
        self.public = {name for name in self.public if wanted is not None and name in wanted}
        found: dict[str, bytes | Special] = {ROOT: Special.DIRECTORY}
        pending = [(ROOT, ROOT)]
        while pending:
            parent, location = pending.pop()
            with contextlib.ExitStack() as stack:
                with self._naming(location):
                    fd = stack.enter_context(self._open(location))
                    parts = os.listdir(fd)  # noqa: PTH208  # Path cannot list a descriptor.
                if volumes is not None and _VOLUME_LINK in parts and (version := _version(fd)):
                    volumes[location] = version
                    pending.append((parent, join(location, version)))
                    parts = [part for part in parts if not _is_kubelets(fd, part)]
                for part in parts:
                    name = join(parent, part)
                    if name in found or (wanted is None and part.startswith(TEMPORARY_PREFIX)):
                        continue
                    if is_excluded(name, self._options.exclude):
                        found[name] = Special.EXCLUDED
                        continue
                    is_wanted = wanted is None or name in wanted
                    with self._naming(name):
                        found[name] = self._entry(fd, name, read=is_wanted)
                    names_at[join(location, part)] = name
                    if found[name] is Special.DIRECTORY and (is_wanted or enter_all):
                        pending.append((name, join(location, part)))
        self._read = {name: read for name, read in self._read.items() if name in found}
        return found

    def scan_source(self) -> Files:
        """List and read the entries for a push.

        A link to a scanned file counts as that file. All files of a Kubernetes volume at or below
        ``root`` come from one version.
        """
        for _ in range(_SCANS_MAX - 1):
            with contextlib.suppress(FileNotFoundError):
                return self._scan_source()
        return self._scan_source()

    def _scan_source(self) -> Files:
        names_at: dict[str, str] = {}
        volumes: dict[str, str] = {}
        found, root = self._walk(None, True, names_at, volumes), self.root.resolve()
        for location, name in names_at.items():
            if found[name] is Special.LINK:
                target = Path(os.path.realpath(root / location[1:]))
                if target.is_relative_to(root):
                    entry = found.get(names_at.get(f"/{target.relative_to(root)}", ""))
                    if isinstance(entry, bytes) or entry is Special.OVERSIZED:
                        found[name] = entry
        for location, version in volumes.items():
            # Fail if the volume switched versions: the kubelet may have emptied the old one.
            with self._naming(location), self._open(location) as fd:
                if _version(fd) != version:
                    raise FileNotFoundError(errno.ENOENT, "the volume changed while it was read")
        return found

    def _entry(self, parent_fd: int, name: str, *, read: bool) -> bytes | Special:
        info = os.lstat(name_of(name), dir_fd=parent_fd)
        if stat.S_ISDIR(info.st_mode):
            return Special.DIRECTORY
        if stat.S_ISLNK(info.st_mode):
            return Special.LINK
        if not (read and stat.S_ISREG(info.st_mode)):
            return Special.OTHER
        if info.st_mode & stat.S_IROTH:
            self.public.add(name)
        else:
            self.public.discard(name)
        if info.st_size > DATA_BYTES_MAX:
            return Special.OVERSIZED
        version = (info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns)
        known, data = self._read.get(name, ((), b""))
        if known != version:
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
            with os.fdopen(os.open(name_of(name), flags, dir_fd=parent_fd), "rb") as file:
                data = file.read(DATA_BYTES_MAX + 1)
            # Cache only older files: a recent one can change and keep its coarse timestamp.
            if time.time() - info.st_ctime > 2:
                self._read[name] = version, data
        return data if len(data) <= DATA_BYTES_MAX else Special.OVERSIZED

    def apply(self, step: Step) -> None:
        check_path(step.name)  # Rules out "..", whatever the server sent.
        owner = self._options.owner
        if step.name == ROOT:
            self.root.mkdir(parents=True, exist_ok=True)
            if owner is not None:
                os.chown(self.root, *owner)
            return
        part = name_of(step.name)
        with self._naming(step.name), self._open(parent_of(step.name)) as fd:
            if step.data is not None:
                self._write(fd, step, step.data)
            elif step.action == "create":
                os.mkdir(part, dir_fd=fd)
                if owner is not None:
                    os.chown(part, *owner, dir_fd=fd, follow_symlinks=False)
            elif stat.S_ISDIR(os.lstat(part, dir_fd=fd).st_mode):
                os.rmdir(part, dir_fd=fd)
            else:
                os.unlink(part, dir_fd=fd)

    def _write(self, parent_fd: int, step: Step, data: bytes) -> None:
        options, path = self._options, Path(name_of(step.name))
        if options.backup and step.action == "update":
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
            with os.fdopen(os.open(path, flags, dir_fd=parent_fd), "rb") as file:
                copy = Path(path.name + BACKUP_SUFFIX)
                replace_file(copy, file.read(), mode=PRIVATE_MODE, dir_fd=parent_fd, like=path)
        write = overwrite_file if options.in_place else replace_file
        default = 0o666 if step.is_public else private_mode(options.owner)
        mode = default if options.mode is None else options.mode
        write(path, data, mode=mode, dir_fd=parent_fd, owner=options.owner)


def _link_target(parent_fd: int, part: str) -> str:
    try:
        return os.readlink(part, dir_fd=parent_fd)
    except OSError:
        return ""


def _version(volume_fd: int) -> str:
    """The name of the directory with a Kubernetes volume's current files, or "" if none."""
    target = _link_target(volume_fd, _VOLUME_LINK)
    return target if re.fullmatch(r"\.\.[^/]+", target) else ""


def _is_kubelets(volume_fd: int, part: str) -> bool:
    """Whether this entry is the kubelet's own: a link into "..data", or a name that starts with
    "..". Kubernetes forbids such names as ConfigMap or Secret keys."""
    return part.startswith("..") or _link_target(volume_fd, part) == f"{_VOLUME_LINK}/{part}"
