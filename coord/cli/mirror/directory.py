"""The local side of a mirror.

Paths are opened one component at a time without following symbolic links, so a link cannot lead
outside the directory, even if it appears between a scan and a write.
"""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Container, Iterator
from pathlib import Path

from coord.cli.mirror.plan import Files, Special, Step
from coord.model.limits import DATA_BYTES_MAX
from coord.model.paths import ROOT, check_path, join, name_of, parent_of
from coord_client.files import TEMPORARY_PREFIX, replace_file


class Directory:
    """Reads and changes the entries below ``root``. Methods block, and raise OSError."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self._read: dict[str, tuple[tuple[int, ...], bytes]] = {}
        """Contents by name, with the file metadata that they belong to."""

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

        Without ``enter_all``, directories that are not in ``wanted`` are not listed either.
        """
        found: dict[str, bytes | Special] = {ROOT: Special.DIRECTORY}
        pending = [ROOT]
        while pending:
            parent = pending.pop()
            with contextlib.ExitStack() as stack:
                with self._naming(parent):
                    fd = stack.enter_context(self._open(parent))
                    parts = os.listdir(fd)  # noqa: PTH208  # Path cannot list a descriptor.
                for part in parts:
                    if wanted is None and part.startswith(TEMPORARY_PREFIX):
                        continue
                    name = join(parent, part)
                    is_wanted = wanted is None or name in wanted
                    with self._naming(name):
                        found[name] = self._entry(fd, name, read=is_wanted)
                    if found[name] is Special.DIRECTORY and (is_wanted or enter_all):
                        pending.append(name)
        self._read = {name: read for name, read in self._read.items() if name in found}
        return found

    def scan_source(self) -> Files:
        """Like :meth:`scan`, but a link to a file inside the directory counts as that file."""
        found, root = dict(self.scan()), self.root.resolve()
        for name in [name for name, entry in found.items() if entry is Special.LINK]:
            target = Path(os.path.realpath(root / name[1:]))
            if target.is_relative_to(root):
                entry = found.get(f"/{target.relative_to(root)}")
                if isinstance(entry, bytes) or entry is Special.OVERSIZED:
                    found[name] = entry
        return found

    def _entry(self, parent_fd: int, name: str, *, read: bool) -> bytes | Special:
        info = os.lstat(name_of(name), dir_fd=parent_fd)
        if stat.S_ISDIR(info.st_mode):
            return Special.DIRECTORY
        if stat.S_ISLNK(info.st_mode):
            return Special.LINK
        if not (read and stat.S_ISREG(info.st_mode)):
            return Special.OTHER
        if info.st_size > DATA_BYTES_MAX:
            return Special.OVERSIZED
        version = (info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns)
        known, data = self._read.get(name, ((), b""))
        if known != version:
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
            with os.fdopen(os.open(name_of(name), flags, dir_fd=parent_fd), "rb") as file:
                data = file.read(DATA_BYTES_MAX + 1)
            # Timestamps are coarse: a recent file can change again without a new one.
            if time.time() - info.st_ctime > 2:
                self._read[name] = version, data
        return data if len(data) <= DATA_BYTES_MAX else Special.OVERSIZED

    def apply(self, step: Step) -> None:
        """Carry out one step."""
        check_path(step.name)  # Rules out "..", whatever the server sent.
        if step.name == ROOT:
            self.root.mkdir(parents=True, exist_ok=True)
            return
        part = name_of(step.name)
        with self._naming(step.name), self._open(parent_of(step.name)) as fd:
            if step.data is not None:
                replace_file(Path(part), step.data, mode=0o666, dir_fd=fd)
            elif step.action == "create":
                os.mkdir(part, dir_fd=fd)
            elif stat.S_ISDIR(os.lstat(part, dir_fd=fd).st_mode):
                os.rmdir(part, dir_fd=fd)
            else:
                os.unlink(part, dir_fd=fd)
