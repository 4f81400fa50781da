"""Replace the rendered file, unless the check command rejects the new contents."""

from __future__ import annotations

import asyncio
import os
import shlex
from pathlib import Path
from typing import Final

from coord.agent.shell import failure_of
from coord.model.errors import ConfigError
from coord_client.files import replace_file

PLACEHOLDER: Final = "{}"
_PRIVATE: Final = 0o600


class Destination:
    """A file and the hidden files that the renderer keeps beside it. Methods raise OSError."""

    def __init__(self, path: Path, mode: int, check: str | None, timeout_s: float) -> None:
        self.path = Path(os.path.realpath(path))  # Such as a link in Nginx's sites-enabled.
        self._mode = mode
        self._check = check
        self._timeout_s = timeout_s

    def beside(self, suffix: str) -> Path:
        """A name that patterns such as ``*``, ``*.conf`` and ``*.json`` do not include."""
        return self.path.with_name(f".{self.path.name}.coord-{suffix}")

    def read(self) -> bytes | None:
        """The current contents, or None if there is no file."""
        try:
            return self.path.read_bytes()
        except FileNotFoundError:
            return None

    def roll_back(self) -> None:
        """Undo a replacement whose check did not pass, also one that a crash interrupted."""
        good, absent = self.beside("good"), self.beside("absent")
        if good.exists():
            replace_file(self.path, good.read_bytes(), mode=self._mode)
            good.unlink()
        if absent.exists():
            self.path.unlink(missing_ok=True)
            absent.unlink()

    async def replace(self, data: bytes) -> None:
        """Install ``data``. Raises ConfigError, with the old file in place, if the check fails."""
        if self._check is not None and PLACEHOLDER not in self._check:
            await self._replace_then_check(data, self._check)
            return
        if self._check is not None:
            candidate = self.beside("new")
            try:
                await write(candidate, data)
                await self._pass(self._check.replace(PLACEHOLDER, shlex.quote(str(candidate))))
            finally:
                candidate.unlink(missing_ok=True)
        await write(self.path, data, self._mode)

    async def _replace_then_check(self, data: bytes, check: str) -> None:
        """For a command such as ``nginx -t``, which finds the file through another one."""
        old = self.read()
        undo = self.beside("absent" if old is None else "good")
        try:
            await write(undo, old or b"")
            await write(self.path, data, self._mode)
            await self._pass(check)
        except BaseException:
            self.roll_back()
            raise
        undo.unlink()

    async def _pass(self, command: str) -> None:
        if failure := await failure_of(command, self._timeout_s):
            raise ConfigError(f"the check command {failure.text}")


async def write(path: Path, data: bytes, mode: int = _PRIVATE) -> None:
    """Replace a file in a thread. A cancellation waits for it, so that cleanup comes after it."""
    writing = asyncio.create_task(asyncio.to_thread(replace_file, path, data, mode=mode))
    try:
        await asyncio.shield(writing)
    finally:
        await writing
