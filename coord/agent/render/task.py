"""Keep a file up to date: render, check and install it, and run its reload command.

Each file has a task that waits for changes to the data that its template reads. Files that share a
reload command form a group. The task that wakes first takes the group's lock and updates the
group's outdated files together.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
import json
import os
import time
import weakref
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NoReturn

from coord.agent.public_values import PublicValues, will_be_public
from coord.agent.render import ipvs
from coord.agent.render.destination import Destination, Rendering, write
from coord.agent.render.drift import Drift, fingerprint
from coord.agent.render.interval import ReloadInterval
from coord.agent.render.sources import Sources
from coord.agent.render.template import Template
from coord.agent.shell import RETRY_S, Failure, failure_of
from coord.agent.tasks import Metric, MissingFileError, Report, Status, retained_note
from coord.file_lookup import exists
from coord.model.errors import BadArgumentsError, ConfigError, CoordError, StorageError
from coord.model.instances import SERVICES_ROOT, Instance
from coord_client import Client
from coord_client._runtime.files import Owner
from coord_client.discovery.retention import RETAIN_S

FIRST_RETRY_S: Final = 0.25
REJECTED_RETRY_S: Final = 60.0
"""The longest retry delay for a rejected file. Retries can help because a check may fail for an
external reason, such as a missing certificate."""
COALESCE_PERIODS_MAX: Final = 4
OWN_INSTANCES_WAIT_S: Final = 3.0
"""How long the first rendering waits for this agent's own health checks. A check with the default
interval and ``rise`` can pass in this time. The wait is limited because a check may hang."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RenderSettings:
    """The options of ``coord render``. Construction compiles the template; raises ConfigError."""

    template: str
    """The template's name, for messages."""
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
    mode: int | None = None
    root: str = SERVICES_ROOT
    includes: tuple[tuple[str, str], ...] = ()
    """The names and texts of the templates that ``text`` refers to, directly or not."""
    owner: Owner | None = None
    in_place: bool = False
    backup: bool = False
    own_instances: tuple[Instance, ...] = field(default=(), compare=False)
    """The instances that this agent registers below ``root``."""

    def __post_init__(self) -> None:
        if not self.dest.parent.is_dir():
            raise MissingFileError(f"DEST: the directory {self.dest.parent} does not exist")
        if self.dest.exists() and not self.dest.is_file():
            raise ConfigError(f"DEST: {self.dest} is not a regular file")
        if min(self.coalesce_s, self.retain_s) < 0 or self.command_timeout_s <= 0:
            raise ConfigError("--coalesce, --retain and --command-timeout cannot be negative")
        self.compile()

    def with_own_instances(self, instances: tuple[Instance, ...]) -> RenderSettings:
        """Return a changed copy. Unlike ``dataclasses.replace``, this skips ``__post_init__``."""
        settings = copy.copy(self)
        object.__setattr__(settings, "own_instances", instances)
        return settings

    def compile(self) -> Template:
        variables, includes = dict(self.variables), dict(self.includes)
        return Template(self.template, self.text, variables, includes, self.dest)

    def destination(self) -> Destination:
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
    """Keep the file rendered. With ``once``, render once and return the reload's exit code or 0."""
    renderer = _Renderer(client, settings, report)
    async with contextlib.aclosing(renderer):
        if not settings.once:
            report.on_status(renderer.status)
            report.on_inspect(renderer.inspect)
            report.on_reload(renderer.take)
            report.on_refresh(renderer.refresh)
            await renderer.run_forever()
        failure = await renderer.group.update(renderer)
        if renderer.error is not None:
            raise renderer.error
        return failure.code if failure else 0


class _Renderer:
    def __init__(self, client: Client, settings: RenderSettings, report: Report) -> None:
        self.settings = self._wanted = settings
        self._client = client
        self._report = report
        self._file = settings.destination()
        self._saved = b"{}"
        self._latest = b""
        self._drift: Drift | None = None
        self._rendered_at: float | None = None
        self._is_due = True
        self._awaited = settings.own_instances
        self.is_updating = False
        self.new: Rendering | None = None
        """The current update's rendering, if it differed from the file."""
        self.error: CoordError | None = None
        """Why the last rendering did not reach the file."""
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
        self.group = _Group.join(self)

    @property
    def _state(self) -> Path:
        return self._file.beside("state")

    @property
    def _reload_due(self) -> Path:
        """A marker file that exists while a reload is pending, even across a restart."""
        return self._file.beside("reload")

    @property
    def needs_reload(self) -> bool:
        with contextlib.suppress(OSError):  # render() reports an unreadable directory.
            return bool(self.settings.reload) and self._reload_due.exists()
        return False

    @property
    def is_due(self) -> bool:
        """Whether the output may have changed since the last rendering began."""
        return self._is_due or self._sources.changed.is_set()

    def wake(self) -> None:
        self._sources.changed.set()

    def is_intact(self) -> bool:
        """Whether the file is as the last successful update left it. This reads the file."""
        return self._drift is not None and not self._drift.compare()

    def refresh(self) -> None:
        """Render again. Skip an intact file during an outage, because the rendering would fail."""
        if self._sources.can_render or not self.is_intact():
            self.wake()

    def inspect(self) -> asyncio.Future[None] | None:
        may_change = self.is_updating or self.group.is_reloading
        return self._drift.inspect() if self._drift and not may_change else None

    def remember_file(self) -> None:
        """Fingerprint the file after the check and reload commands, which may edit or move it."""
        if self.error is None and not self.settings.once:
            # Compare ``dest``, not its target, to notice a replaced symbolic link too.
            self._drift = Drift(self.settings.dest, fingerprint(self._file.path))

    def take(self, new: RenderSettings) -> bool:
        """Accept new settings if possible. They apply after any running check or reload."""
        is_same_file = new.dest == self.settings.dest or new.destination().path == self._file.path
        if new.root != self.settings.root or not is_same_file:
            return False
        self._wanted = new
        self.wake()
        return True

    async def _adopt(self) -> None:
        wanted = self._wanted
        template = await asyncio.to_thread(wanted.compile)
        async with self.group.lock:
            self._sources.switch(template, wanted.retain_s)
            old_path, needed_reload = self._file.path, self.needs_reload
            self.settings, self._file, self._is_due = wanted, wanted.destination(), True
            if self._file.path != old_path:  # Recreate the hidden files for a link's new target.
                self._saved = b""
                if needed_reload:
                    with contextlib.suppress(OSError):  # render() reports an unwritable directory.
                        self._reload_due.touch()
            if (wanted.reload or "") != self.group.command:
                self.group.members.remove(self)
                self.group = _Group.join(self)
        if not wanted.reload:
            self._problems.pop("reload_failed", None)

    def status(self) -> Status:
        metrics = self._sources.metrics()
        if self._rendered_at is not None:
            metrics.append(Metric("render_last_success_timestamp_seconds", self._rendered_at))
        if self._problems:
            return Status("failing", "; ".join(self._problems.values()), False, metrics)
        if self._rendered_at is None:
            return Status("waiting", "nothing has been rendered yet", False, metrics)
        is_busy = self.is_due or self.is_updating
        if not is_busy and self._drift and (change := self._drift.problem):
            # Only report the change: a repair could fight endlessly with configuration management.
            return Status("failing", f"{change}; reload the agent to render it", False, metrics)
        if self._sources.is_stale:
            return Status("stale", "the file has the last known state", False, metrics)
        if is_busy:
            return Status("updating", "a change is being applied", True, metrics)
        summary = f"rendered from {self.settings.template}{retained_note(metrics)}"
        return Status("current", summary, True, metrics)

    async def aclose(self) -> None:
        self.group.members.remove(self)
        try:
            if self.is_updating:  # Wait for the task that is updating this file.
                async with self.group.lock:
                    pass
        finally:
            await self._sources.aclose()

    async def run_forever(self) -> NoReturn:
        retry_s = FIRST_RETRY_S
        while True:
            limits_s = []
            while self._wanted is not self.settings:
                await self._adopt()
            if await self.group.update(self) or "reload_failed" in self._problems:
                limits_s.append(RETRY_S)
            if self._wanted is not self.settings:
                continue  # Do not wait: the update may have cleared the event that take() set.
            if "sysctl_failed" in self._problems:
                limits_s.append(RETRY_S)  # Notice when an operator sets the sysctl by hand.
            if self.error is not None:
                is_rejected = isinstance(self.error, ConfigError)
                limits_s.append(REJECTED_RETRY_S if is_rejected else RETRY_S)
            if limits_s:
                await self._wait_changed(min(retry_s, *limits_s))
                retry_s = min(2 * retry_s, REJECTED_RETRY_S)
            else:
                retry_s = FIRST_RETRY_S
                due_s = self._sources.due_at_s
                # Limit the wait to ``retain_s``, in case the wall clock is set back.
                left_s = None if due_s is None else min(due_s - time.time(), self.settings.retain_s)
                await self._wait_changed(left_s)

    async def _wait_changed(self, timeout_s: float | None) -> None:
        """Wait up to ``timeout_s`` for a change, then briefly for a pause in the changes."""
        changed, pause_s = self._sources.changed, self.settings.coalesce_s
        try:
            async with asyncio.timeout(timeout_s):
                await changed.wait()
        except TimeoutError:
            self._is_due = True
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(COALESCE_PERIODS_MAX * pause_s):
                while pause_s:
                    self._is_due = self.is_due
                    changed.clear()
                    async with asyncio.timeout(pause_s):
                        await changed.wait()

    async def render(self) -> None:
        """Render, and set ``new`` unless the file is current or the rendering fails."""
        self._is_due, self.new = False, None
        self._sources.changed.clear()
        try:
            self._file.prepare()
            new = await self._classified(await self._render_with_own_instances())
            self._latest = new.data
            state = json.dumps(self._sources.dump()).encode()
            if state != self._saved:
                await write(self._state, state)
                self._saved = state
            if new.data == self._file.read():
                self._succeed()
            else:
                self.new = new
        except (CoordError, OSError) as error:
            self._fail(error)

    async def _render_with_own_instances(self) -> bytes:
        """Render. The first time, wait briefly so that the file can list this agent's instances."""
        data = await self._sources.render()
        deadline = asyncio.get_running_loop().time() + OWN_INSTANCES_WAIT_S
        while any(map(self._sources.lacks_health_of, self._awaited)):
            if (left_s := deadline - asyncio.get_running_loop().time()) <= 0:
                break
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(left_s):
                    await self._sources.changed.wait()
            data = await self._sources.render()
        self._awaited = ()
        return data

    async def _classified(self, data: bytes) -> Rendering:
        """Find out whether the last rendering is public. ACLs are read only for a new file without
        --mode. This renders again if a value is too old to tell."""
        public = PublicValues(self._client)
        needs_acls = self.settings.mode is None and not exists(self._file.path)
        if needs_acls and not await public.read(self._sources.nodes):
            data = await self._sources.render()
            await public.read(self._sources.nodes)
        is_public = all(node in public for node in self._sources.nodes)
        # The file keeps its mode when an absent znode is created later.
        if is_public and (absent := self._sources.absent):
            is_public = needs_acls and await will_be_public(self._client, absent)
        return Rendering(data, is_public)

    @property
    def _is_trial(self) -> bool:
        """Whether the file seems to be a test that keepalived does not read."""
        directories = (*self.settings.dest.parent.parts, *self._file.path.parent.parts)
        return not (self.settings.reload or "keepalived" in directories)

    def prepare_kernel(self) -> None:
        """Change the kernel's IPVS settings if the file needs them and is in use."""
        if self.error is not None or self.needs_reload:
            return
        settings, purpose = ipvs.requested(self._latest), "so that clients leave a drained server"
        try:
            settings = [each for each in settings if each.is_lacking()]
            if settings and self._is_trial:
                wanted = " and ".join(map(str, settings))
                text = f"not setting {wanted} for a file without a reload command"
                self._warn("sysctl_failed", f"{text}; to use it, set that by hand, {purpose}")
                return
            for each in settings:
                each.apply()
                self._report("sysctl_set", f"set {each}, {purpose}")
            self._problems.pop("sysctl_failed", None)
        except OSError as error:
            wanted = " and ".join(map(str, settings))
            message = f"cannot set {wanted}: {error.strerror}; set that with sysctl, {purpose}"
            self._warn("sysctl_failed", message)

    @staticmethod
    async def write_together(renderers: list[_Renderer]) -> None:
        """Write the files together, as they may depend on each other. On failure, try each
        alone."""
        files = {each._file: each.new for each in renderers if each.new is not None}
        unmarked = [each for each in renderers if each.settings.reload and not each.needs_reload]
        try:
            try:
                for each in unmarked:
                    each._reload_due.touch()
                originals = await Destination.replace(files)
            except BaseException:
                for each in unmarked:
                    if each._file.read() != files[each._file].data:
                        each._reload_due.unlink(missing_ok=True)
                raise
        except (CoordError, OSError) as error:
            if len(renderers) == 1:
                renderers[0]._fail(error)
            else:
                for each in renderers:
                    await _Renderer.write_together([each])
        else:
            for each in renderers:
                each._written(len(files[each._file].data), originals[each._file])

    def _written(self, size: int, original: Path | None) -> None:
        self._succeed()
        path = str(self.settings.dest)
        if original is not None:
            self._report("saved", f"saved the previous {path} as {original}", path=str(original))
        self._report("rendered", f"wrote {path}", path=path, bytes=size)

    def _succeed(self) -> None:
        self._rendered_at, self.error = time.time(), None
        self._problems.pop("not_rendered", None)

    def _fail(self, error: CoordError | OSError) -> None:
        if not isinstance(error, CoordError):
            error = StorageError(f"cannot write {self._file.path}: {error.strerror}")
        self.error = error
        if not self.settings.once:
            self._warn("not_rendered", f"{self.settings.dest} is unchanged: {error}")

    def reloaded(self, failure: Failure | None) -> None:
        path = str(self.settings.dest)
        if failure:
            self._warn("reload_failed", f"the reload command for {path} {failure.text}")
            return
        self._problems.pop("reload_failed", None)
        with contextlib.suppress(OSError):  # A leftover marker causes an extra reload.
            self._reload_due.unlink()
        self._report("reloaded", f"reloaded {path}", path=path)

    def _warn(self, name: str, message: str) -> None:
        if self._problems.get(name) != message:
            self._problems[name] = message
            self._report.warning(name, message, path=str(self.settings.dest))


class _Group:
    """The files of this process that share a reload command, or one file that has none."""

    _by_command: Final = weakref.WeakValueDictionary[str, "_Group"]()

    def __init__(self, command: str) -> None:
        self.command: Final = command
        self._interval = ReloadInterval(command)
        self.members: list[_Renderer] = []
        self.is_reloading = False
        self.lock = asyncio.Lock()
        """Serializes the group's updates, so that one update's check or reload cannot see another's
        unchecked files."""

    @classmethod
    def join(cls, renderer: _Renderer) -> _Group:
        command = renderer.settings.reload or ""
        group = cls._by_command.get(command)
        if not command or group is None or not group.members:
            group = cls._by_command[command] = cls(command)
        group.members.append(renderer)
        return group

    async def update(self, caller: _Renderer) -> Failure | None:
        """Write the changed files and reload once. Returns the reload's failure or None."""
        await asyncio.sleep(0)  # Let tasks that start together join the group first.
        async with self.lock:
            if not caller.is_due:
                return None
            interval_s = max(each.settings.reload_interval_s for each in self.members)
            # Include rejected files, which may be valid together with this change.
            batch = [it for it in self.members if it.is_due or it.error or it.needs_reload]
            try:
                await _render(batch)
                has_work = any(each.new is not None or each.needs_reload for each in batch)
                if has_work and (left_s := self._interval.left_s(interval_s)):
                    # The last reload may still be reading the files, so wait before writing them.
                    await asyncio.sleep(left_s)
                    changed = [each for each in self.members if each.is_due]
                    batch += [each for each in changed if each not in batch]
                    await _render(changed)
                if new := [each for each in batch if each.new is not None]:
                    await _Renderer.write_together(new)
                due = [each for each in batch if each.needs_reload]
                failure = await self._reload(due, interval_s)
                for each in batch:
                    each.remember_file()
                    each.prepare_kernel()
            except BaseException:
                for each in batch:
                    each.wake()  # Let each file's own task retry.
                raise
            finally:
                for each in batch:
                    each.is_updating, each.new = False, None
            return failure

    async def _reload(self, due: list[_Renderer], interval_s: float) -> Failure | None:
        if not due:
            return None
        timeout_s = max(each.settings.command_timeout_s for each in due)
        async with self._interval.turn(interval_s):
            # Fingerprint the other intact files again afterwards, as the command may edit them.
            others = [it for it in self.members if not it.is_updating and it.is_intact()]
            self.is_reloading = True
            try:
                failure = await failure_of(self.command, timeout_s)
            finally:
                self.is_reloading = False
                for each in others:
                    each.remember_file()
        for each in due:
            each.reloaded(failure)
        return failure


async def _render(renderers: list[_Renderer]) -> None:
    """Render concurrently, so that the files show nearly the same state of the cluster."""
    async with asyncio.TaskGroup() as tasks:
        for each in renderers:
            each.is_updating = True
            tasks.create_task(each.render())
