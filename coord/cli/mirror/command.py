"""The ``coord mirror`` commands."""

from __future__ import annotations

import asyncio
import contextlib
import signal
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from coord.agent.shell import RETRY_S, run_shell
from coord.bulk.consent import listed
from coord.cli.common import context, exits, output
from coord.cli.common.arguments import path_argument
from coord.cli.common.context import Target
from coord.cli.common.hangup import stop_if_terminal_closes
from coord.cli.common.signals import terminating
from coord.cli.common.title import hide_arguments_from_searches
from coord.cli.mirror.directory import Options
from coord.cli.mirror.options import file_options
from coord.cli.mirror.plan import Step
from coord.cli.mirror.transfer import Pull, Push, Transfer
from coord.model.errors import (
    BadArgumentsError,
    CoordError,
    NoAuthError,
    OperationTimeoutError,
    StorageError,
)
from coord_client import Client, TreeCache
from coord_client.recipes.hold import first_of

STDERR: Final = 2


@dataclass
class _Mirror:
    """Runs a push or pull in passes, each of which compares both sides and copies the changes."""

    transfer: Transfer
    as_json: bool
    dry_run: bool
    reload: str | None
    _needs_reload: bool = False
    _warned: set[str] = field(default_factory=set)
    _unreadable: list[str] = field(default_factory=list)
    _hidden: list[str] = field(default_factory=list)
    _reopening: list[str] = field(default_factory=list)

    async def run_once(self) -> int:
        """Copy the changes once. Return the exit code of the reload command, or 0. If that is 0 and
        a znode was unreadable or an entry was skipped, raise a CoordError."""
        code = await self._pass()
        if code == exits.OK and self._reopening:
            names = listed(self._reopening, len(self._reopening))
            raise BadArgumentsError(f"entries that would reopen a znode were not copied: {names}")
        if code == exits.OK and self._hidden:
            names = listed(self._hidden, len(self._hidden))
            raise BadArgumentsError(f"hidden entries were not copied: {names}")
        if code == exits.OK and self._unreadable:
            paths = listed(self._unreadable, len(self._unreadable))
            raise NoAuthError(f"the copy is incomplete: cannot read {paths}")
        return code

    async def _pass(self) -> int:
        try:
            await self._copy()
        except CoordError:  # coord's timeout error is also an OSError, but not a storage error.
            raise
        except OSError as error:
            raise StorageError(f"{error.filename}: {error.strerror}") from error
        if not (self.reload and self._needs_reload):
            return exits.OK
        code = exits.of_returncode(await run_shell(self.reload, STDERR))
        self._needs_reload = code != exits.OK
        if self._needs_reload:
            output.note(f"the reload command exited with {code}")
        return code

    async def run_forever(self, hangup: asyncio.Event) -> NoReturn:
        reported = ""
        while True:
            if hangup.is_set():
                hangup.clear()
                output.note("received SIGHUP; comparing both sides again")
            try:
                has_failed, reported = await self._pass() != exits.OK, ""
            except CoordError as error:
                if str(error) != reported:
                    output.note(f"{error} (retrying)")
                has_failed, reported = True, str(error)
            # If an OSError persists, the next pass reports it.
            with contextlib.suppress(TimeoutError, OSError):
                async with asyncio.timeout(RETRY_S if has_failed else None):
                    await first_of(self.transfer.wait_changed(), hangup.wait())

    async def _copy(self) -> None:
        plan = await self.transfer.prepare()
        if plan.problems:
            raise BadArgumentsError("; ".join(plan.problems))
        self._unreadable, self._hidden = plan.unreadable, plan.hidden
        self._reopening = list(plan.reopening)
        warnings = plan.warnings + [
            f"skipping {path}: permission denied, so its local copy stays as it is; grant READ on"
            " it, or leave it out with --exclude"
            for path in plan.unreadable
        ]
        warnings += [
            f"skipping {name}: a hidden entry can hold secrets; copy it with --hidden, or leave it"
            " out with --exclude '.*'"
            for name in plan.hidden
        ]
        warnings += [
            f"skipping {name}: {path} would be more open than when it was deleted; create that"
            " znode with its ACL first, with `coord create --acl`"
            for name, path in plan.reopening.items()
        ]
        for warning in warnings:
            if warning not in self._warned:
                output.note(warning)
        self._warned = set(warnings)
        if self.dry_run:
            for step in plan.steps:
                self._show(step)
            return
        async for step in self.transfer.apply(plan.steps):
            self._needs_reload = True
            self._show(step)

    def _show(self, step: Step) -> None:
        path = self.transfer.destination(step)
        if self.as_json:
            output.json_line({"action": step.action, "path": path, "dry_run": self.dry_run})
        else:
            output.echo(f"would {step.action} {path}" if self.dry_run else f"{step.action}d {path}")


async def _load(client: Client, cache: TreeCache, *, keeps_running: bool) -> None:
    """Wait for the cache to load, which may take longer than ``--timeout``. If the cluster does not
    answer, retry if ``keeps_running`` is true, and otherwise raise OperationTimeoutError."""
    while not cache.revision:
        try:
            await cache.wait_for(0)
        except OperationTimeoutError:
            try:
                await client.sync()
            except OperationTimeoutError as error:
                if not keeps_running:
                    raise
                output.note(f"{error} (retrying)")
            else:
                output.note(f"still reading {cache.path}")


def _run(
    direction: Callable[[Client, TreeCache, Path, Options], Transfer],
    target: Target,
    *,
    path: str,
    directory: Path,
    once: bool,
    dry_run: bool,
    reload: str | None,
    **options: Any,
) -> None:
    hide_arguments_from_searches()
    keeps_running = not (once or dry_run)
    target = replace(target, background=keeps_running)

    async def run(client: Client) -> int:
        hangup = asyncio.Event()

        def on_hangup() -> None:
            stop_if_terminal_closes()
            hangup.set()

        if keeps_running:
            asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, on_hangup)
        async with await TreeCache(client, path).start(wait=False) as cache:
            await _load(client, cache, keeps_running=keeps_running)
            transfer = direction(client, cache, directory, Options(**options))
            mirror = _Mirror(transfer, target.as_json, dry_run, reload)
            return await (mirror.run_forever(hangup) if keeps_running else mirror.run_once())

    with terminating(by_signal=True):
        click.get_current_context().exit(context.call(target, run))


def _patterns(
    _context: click.Context, _parameter: click.Parameter, given: tuple[str, ...]
) -> tuple[str, ...]:
    if any(set(each.split("/")) <= {"", "."} for each in given):
        raise click.BadParameter("give a name or a pattern, such as '*.swp'")
    if any(each.startswith("!") for each in given):
        raise click.BadParameter("patterns cannot be negated; '**/!x' matches the name !x")
    return given


def _options(function: Callable[..., None]) -> Callable[..., None]:
    for option in (
        context.data_options,
        click.option("--reload", metavar="CMD", help="Run this shell command after each change."),
        click.option(
            "--exclude",
            multiple=True,
            metavar="PATTERN",
            callback=_patterns,
            help="Neither copy nor delete what matches, such as '*.swp' or /local. Repeatable.",
        ),
        click.option("--delete", is_flag=True, help="Delete what the source does not have."),
        click.option("--dry-run", is_flag=True, help="Print the changes and exit without writing."),
        click.option("--once", is_flag=True, help="Copy once and exit."),
    ):
        function = option(function)
    return function


@click.group("mirror")
def mirror_group() -> None:
    """Copy files between a directory and a subtree, once or continuously.

    A continuous copy compares both sides again on SIGHUP, and retries a failed --reload command
    every 5 seconds. With --once, that command's exit code is returned.
    """


@mirror_group.command("push")
@click.argument(
    "directory", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path)
)
@path_argument
@click.option(
    "--inherit-acl",
    "inherit",
    is_flag=True,
    help="Copy the parent's ACL exactly for a caller who has not logged in, even if later passes"
    " cannot update the new znodes.",
)
@click.option("--hidden", is_flag=True, help="Also create znodes for names that start with a dot.")
@_options
def push_command(target: Target, /, inherit: bool, **options: Any) -> None:
    r"""Copy the files in DIR to znodes below PATH.

    Keeps copying changes until interrupted. Up to 1,000 changes and 1 MiB are written as one
    transaction. If any file is too large for a znode, nothing is written. A symbolic link is
    followed only to a file inside DIR. A Kubernetes ConfigMap or Secret volume is copied as the
    files that a pod sees. Empty directories, special files and permissions are not copied.

    Hidden entries, such as .env or .git, can hold secrets. Without --hidden, one that has no znode
    yet is named and skipped, and --once then fails.

    New znodes copy their parent's ACL, and you get any permission that you lack, except admin.
    If a znode would then be more open than when it was deleted, its file is named and skipped, and
    --once fails.

    \b
    Example:
      coord mirror push ./config /app/config --once
    """
    warn = partial(output.warn, as_json=target.as_json)
    _run(partial(Push, warn=warn, inherit=inherit, hosts=target.hosts), target, **options)


@mirror_group.command("pull")
@path_argument
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False))
@file_options
@_options
def pull_command(target: Target, /, directory: str, **options: Any) -> None:
    r"""Copy the znodes below PATH to files in DIR.

    Keeps copying changes until interrupted. A znode with readable children becomes a directory,
    without its value. Unless you pass --in-place, each file is replaced atomically. Symbolic links
    inside DIR are never followed. /zookeeper is not copied.

    A new file is private if world:anyone may not read its znode. For a reader under another
    account, give --owner or --mode.

    An unreadable znode is reported, and the files at and below its name stay as they are, even with
    --delete. The other znodes are copied. With --once, the exit code is then 1.

    \b
    Example:
      coord mirror pull /app/config /etc/app --reload 'systemctl reload app'
    """
    if options["delete"] and Path(directory).parts in {("/",), ("//",)}:
        raise click.UsageError("DIR cannot be / with --delete; is a shell variable unset?")
    _run(Pull, target, directory=Path(directory), **options)
