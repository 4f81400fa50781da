"""Render, check, replace and reload, again after each change."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from coord.agent.render.destination import Destination, write
from coord.agent.render.sources import Sources
from coord.agent.render.template import Template
from coord.agent.shell import RETRY_S, failure_of
from coord.agent.tasks import Metric, Report, Status, retained_note
from coord.model.errors import BadArgumentsError, ConfigError, CoordError, StorageError
from coord.model.instances import SERVICES_ROOT
from coord_client import Client
from coord_client.discovery.retention import RETAIN_S
from coord_client.files import Owner

FIRST_RETRY_S: Final = 0.25
REJECTED_RETRY_S: Final = 60.0
"""A check may fail for a reason outside the file, such as a missing certificate."""
COALESCE_PERIODS_MAX: Final = 4


@dataclass(frozen=True, slots=True, kw_only=True)
class RenderSettings:
    """The options of ``coord render``. Construction compiles the template; raises ConfigError."""

    template: str
    """The name that errors show."""
    text: str
    dest: Path
    variables: tuple[tuple[str, str], ...] = ()
    check: str | None = None
    reload: str | None = None
    reload_interval_s: float = 1.0
    once: bool = False
    coalesce_s: float = 0.25
    retain_s: float = RETAIN_S
    command_timeout_s: float = 60.0
    mode: int = 0o644
    root: str = SERVICES_ROOT
    includes: tuple[tuple[str, str], ...] = ()
    """The names and texts of the templates that ``text`` refers to, directly or not."""
    owner: Owner | None = None
    in_place: bool = False
    backup: bool = False

    def __post_init__(self) -> None:
        if not self.dest.parent.is_dir():
            raise ConfigError(f"DEST: the directory {self.dest.parent} does not exist")
        if self.dest.exists() and not self.dest.is_file():
            raise ConfigError(f"DEST: {self.dest} is not a regular file")
        if min(self.coalesce_s, self.retain_s) < 0 or self.command_timeout_s <= 0:
            raise ConfigError("--coalesce, --retain and --command-timeout cannot be negative")
        self.compile()

    def compile(self) -> Template:
        """The template with its variables."""
        variables, includes = dict(self.variables), dict(self.includes)
        return Template(self.template, self.text, variables, includes, self.dest)

    def destination(self) -> Destination:
        """The file, and how to replace it."""
        return Destination(
            path=Path(os.path.realpath(self.dest)),
            mode=self.mode,
            owner=self.owner,
            in_place=self.in_place,
            backup=self.backup,
            check=self.check,
            timeout_s=self.command_timeout_s,
        )


async def run(client: Client, settings: RenderSettings, report: Report) -> int:
    """Keep the file rendered. With ``once``, return the reload command's exit code."""
    renderer = _Renderer(client, settings, report)
    async with contextlib.aclosing(renderer):
        if not settings.once:
            report.on_status(renderer.status)
            report.on_reload(renderer.take)
            await renderer.run_forever()
        await renderer.update_file()
        return await renderer.reload()


class _Renderer:
    def __init__(self, client: Client, settings: RenderSettings, report: Report) -> None:
        self._settings = self._wanted = settings
        self._report = report
        self._file = settings.destination()
        self._saved = b"{}"
        self._rendered_at: float | None = None
        self._next_reload_at = 0.0
        """On the monotonic clock. HAProxy ignores a signal that arrives during a reload."""
        self._problems: dict[str, str] = {}
        self._sources = Sources(
            client, settings.compile(), report, root=settings.root, retain_s=settings.retain_s
        )
        try:
            self._saved = self._state.read_bytes()
            self._sources.restore(json.loads(self._saved))
        except FileNotFoundError:
            pass
        except (OSError, BadArgumentsError, LookupError, TypeError, ValueError) as error:
            report.warning("state_ignored", f"ignoring {self._state}: {error}")

    @property
    def _state(self) -> Path:
        return self._file.beside("state")

    @property
    def _reload_due(self) -> Path:
        """Exists until a reload has succeeded, so that a restart does not forget it."""
        return self._file.beside("reload")

    def take(self, new: RenderSettings) -> bool:
        """A check or a reload that is running finishes first."""
        if (new.root, new.destination().path) != (self._settings.root, self._file.path):
            return False
        self._wanted = new
        self._sources.changed.set()
        return True

    async def _adopt(self) -> None:
        wanted = self._wanted
        self._sources.switch(await asyncio.to_thread(wanted.compile), wanted.retain_s)
        self._settings, self._file = wanted, wanted.destination()
        if not wanted.reload:
            self._problems.pop("reload_failed", None)

    def status(self) -> Status:
        metrics = self._sources.metrics()
        if self._rendered_at is not None:
            text = "When the template was last rendered without an error."
            metrics.append(Metric("render_last_success_timestamp_seconds", text, self._rendered_at))
        if self._problems:
            return Status("failing", "; ".join(self._problems.values()), False, metrics)
        if self._rendered_at is None:
            return Status("waiting", "nothing has been rendered yet", False, metrics)
        if self._sources.is_stale:
            return Status("stale", "the file has the last known state", False, metrics)
        summary = f"rendered from {self._settings.template}{retained_note(metrics)}"
        return Status("current", summary, True, metrics)

    async def aclose(self) -> None:
        await self._sources.aclose()

    async def run_forever(self) -> NoReturn:
        retry_s = FIRST_RETRY_S
        while True:
            limits_s = []
            while self._wanted is not self._settings:
                await self._adopt()
            try:
                await self.update_file()
                self._rendered_at = time.time()
                self._problems.pop("not_rendered", None)
            except CoordError as error:
                self._warn("not_rendered", f"{self._settings.dest} is unchanged: {error}")
                limits_s.append(REJECTED_RETRY_S if isinstance(error, ConfigError) else RETRY_S)
            if await self.reload():
                limits_s.append(RETRY_S)
            if limits_s:
                await self._wait_changed(min(retry_s, *limits_s))
                retry_s = min(2 * retry_s, REJECTED_RETRY_S)
            else:
                retry_s = FIRST_RETRY_S
                due_s = self._sources.due_at_s
                # The wall clock may be corrected during the wait.
                left_s = (
                    None if due_s is None else min(due_s - time.time(), self._settings.retain_s)
                )
                await self._wait_changed(left_s)
            # Wait before rendering, so that the next reload includes all changes until then.
            await asyncio.sleep(self._next_reload_at - time.monotonic())

    async def _wait_changed(self, timeout_s: float | None) -> None:
        """Wait for a change, and then for a pause in the changes."""
        changed, pause_s = self._sources.changed, self._settings.coalesce_s
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await changed.wait()
            async with asyncio.timeout(COALESCE_PERIODS_MAX * pause_s):
                while pause_s:
                    changed.clear()
                    async with asyncio.timeout(pause_s):
                        await changed.wait()

    async def update_file(self) -> None:
        """Raises CoordError and leaves the last good file in place."""
        try:
            self._file.prepare()
            data = await self._sources.render()
            state = json.dumps(self._sources.dump()).encode()
            if state != self._saved:
                await write(self._state, state)
                self._saved = state
            if data != self._file.read():
                await self._replace(data)
        except OSError as error:
            raise StorageError(f"cannot write {self._file.path}: {error.strerror}") from error

    async def _replace(self, data: bytes) -> None:
        was_due = self._reload_due.exists()
        if self._settings.reload:
            self._reload_due.touch()
        try:
            original = await self._file.replace(data)
        except BaseException:
            if not was_due and self._file.read() != data:
                self._reload_due.unlink(missing_ok=True)
            raise
        path = str(self._settings.dest)
        if original is not None:
            self._report("saved", f"saved the previous {path} as {original}", path=str(original))
        self._report("rendered", f"wrote {path}", path=path, bytes=len(data))

    async def reload(self) -> int:
        """Run the reload command if it is due; return its exit code, or 0."""
        command, path = self._settings.reload, str(self._settings.dest)
        if not command or not self._reload_due.exists():
            return 0
        failure = await failure_of(command, self._settings.command_timeout_s)
        self._next_reload_at = time.monotonic() + self._settings.reload_interval_s
        if failure:
            self._warn("reload_failed", f"the reload command for {path} {failure.text}")
            return failure.code
        self._problems.pop("reload_failed", None)
        with contextlib.suppress(OSError):  # The next write reports a read-only directory.
            self._reload_due.unlink()
        self._report("reloaded", f"reloaded {path}", path=path)
        return 0

    def _warn(self, name: str, message: str) -> None:
        """Report a problem once, however often its retries fail."""
        if self._problems.get(name) != message:
            self._problems[name] = message
            self._report.warning(name, message, path=str(self._settings.dest))
