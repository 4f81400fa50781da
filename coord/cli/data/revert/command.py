"""``coord revert``: restore a znode or a subtree from the history, a backup or an export."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import click

from coord.cli.common import context, output
from coord.cli.common.arguments import PathType
from coord.cli.common.confirmation import confirm
from coord.cli.common.context import Target
from coord.cli.common.progress import Progress
from coord.cli.data.revert import show, sources
from coord.cli.data.revert.sources import Scope, Source
from coord.cli.data.revert.undo import command_line
from coord.model import errors
from coord.model.steps import to_end
from coord.revert.moment import Moment, parse_moment
from coord.revert.past import State
from coord.revert.plan import Plan, plan_revert
from coord.revert.revisions import Span, format_spans, parse_spans, spans_of
from coord.revert.writes import (
    MANY_COUNTER_STEPS,
    is_atomic,
    is_conflict,
    only_advances,
    operation_count,
    operations_in,
    reason_of,
    writes_of,
)
from coord_client.hosts import parse_connect_string
from coord_client.operations import Kind

if TYPE_CHECKING:
    from coord_client import Client


def _moment(_ctx: click.Context, _param: click.Parameter, text: str | None) -> Moment | None:
    try:
        return None if text is None else parse_moment(text, time.time_ns() // 1_000_000)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


def _spans(_ctx: click.Context, _param: click.Parameter, text: str | None) -> list[Span] | None:
    try:
        return None if text is None else parse_spans(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


@click.command("revert")
@click.argument("path", type=PathType(exact=True))
@click.option(
    "--to",
    "moment",
    metavar="REVISION|TIME",
    callback=_moment,
    help="A revision, a time ago (10m, '2h ago') or a time with its zone (2026-03-01T14:30:00Z).",
)
@click.option(
    "--from",
    "file",
    type=click.Path(exists=True, path_type=Path),
    metavar="FILE|DIRECTORY",
    help="Read a backup or an export instead of the history. From a directory, use the newest"
    " backup before --to.",
)
@click.option(
    "--from-path",
    type=PathType(exact=True),
    help="The full path of the znode in the file, if it is not PATH.",
)
@click.option(
    "--undo",
    "spans",
    metavar="REVISIONS",
    callback=_spans,
    help="Undo only these revisions, such as 53 or 53-55,58, and keep all other changes.",
)
@click.option(
    "--only-missing",
    is_flag=True,
    help="Recreate the znodes that are gone. Do not change or delete any that exist.",
)
@click.option(
    "-r",
    "--recursive",
    is_flag=True,
    help="Also restore the descendants, and delete znodes that were created since.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option("--dry-run", is_flag=True, help="Show the whole difference and change nothing.")
@click.option(
    "--skip-counters",
    is_flag=True,
    help="Do not advance the sequence counters of recreated znodes. Sequential names can repeat.",
)
@context.data_options
def revert_command(
    target: Target,
    path: str,
    *,
    moment: Moment | None,
    file: Path | None,
    from_path: str | None,
    spans: list[Span] | None,
    only_missing: bool,
    recursive: bool,
    yes: bool,
    dry_run: bool,
    skip_counters: bool,
) -> None:
    r"""Restore the znode at PATH from the history, a backup or an export.

    Shows the difference and asks before it writes. A concurrent change is never overwritten.
    Ephemeral znodes, locks and /zookeeper are left alone. To undo the change that `coord history`
    lists as revision N, revert to N-1. A recursive delete takes one revision for each znode and
    deletes PATH last: use the command that `coord delete --recursive` printed, or the earlier
    revision that this command names.

    \b
    Examples:
      coord revert /config/db --to 4710
      coord revert /app --to '10m ago' --recursive
      coord revert /app --from backups/ --to '1d ago' -r --only-missing
      coord revert /prod/app --from staging.export --from-path /app -r
    """
    chroot = parse_connect_string(target.hosts).chroot or ""
    flags = ("--only-missing",) * only_missing + ("--skip-counters",) * skip_counters
    flags += ("--dry-run",) * dry_run
    scope = Scope(target, path, chroot, recursive, flags, Progress())
    source = _read_source(scope, moment, spans, file, from_path)
    with scope.progress.timing("comparing"):
        steps = plan_revert(
            source.past,
            scope.root,
            recursive=recursive,
            counters=not skip_counters,
            only_missing=only_missing,
        )
        plan = to_end(steps)
    job = _Revert(scope, source, plan, only_missing)
    job.present(in_full=dry_run)
    what = f"the missing znodes of {path} from" if only_missing else f"{path} to"
    is_applied = not (plan.is_empty or dry_run)
    if is_applied:
        if not yes:
            confirm(f"{'Restore' if only_missing else 'Revert'} {what} {source.title}?")
        job.apply()
    undo = job.undo()
    if target.as_json:
        output.json_line({
            "result": "unchanged" if plan.is_empty else "dry_run" if dry_run else "reverted",
            "path": path,
            "to": None if source.file else source.past.since,
            "from": source.file,
            "atomic": is_atomic(plan),
            "before_deletes": source.before_deletes or None,
            "counts": plan.totals(),
            "differing": plan.differing,
            "jobs": plan.jobs,
            "undo": undo,
        })  # fmt: skip
    elif is_applied:
        done = f"{'restored' if only_missing else 'reverted'} {what} {source.title}"
        output.echo(f"{done}; to undo this, run:")
        output.echo(f"  {undo}")


def _read_source(
    scope: Scope,
    moment: Moment | None,
    spans: list[Span] | None,
    file: Path | None,
    from_path: str | None,
) -> Source:
    if from_path and not file:
        raise click.UsageError("--from-path needs --from")
    if spans:
        if moment or file:
            raise click.UsageError("--undo cannot be combined with --to or --from")
        return sources.before_revisions(scope, spans)
    if file is None:
        if moment is None:
            raise click.UsageError("give --to, --from or --undo")
        return sources.from_history(scope, moment)
    if file.is_dir():
        if moment is None:
            raise click.UsageError(f"{file} is a directory: add --to with a time before the damage")
    elif not file.is_file():
        raise click.UsageError(f"{file} is not a regular file; save the backup to a file first")
    elif moment:
        raise click.UsageError("--to chooses a backup from a directory, but --from names a file")
    return sources.from_file(scope, file, moment, from_path)


@dataclass(slots=True)
class _Revert:
    """One run. It connects anew after the prompt, which would outlast a session."""

    scope: Scope
    source: Source
    plan: Plan
    only_missing: bool
    written: list[int] = field(default_factory=list)
    """The revisions of the first write, and of the later ones that leave something to undo."""

    def present(self, *, in_full: bool) -> None:
        """Print the plan, and then what the user should know before confirming it."""
        scope, plan, title = self.scope, self.plan, self.source.title
        if scope.target.as_json:
            show.show_json(plan, scope.name)
        else:
            show.show_text(plan, scope.name, in_full=in_full)
            counts = ", ".join(f"{count:,} to {it}" for it, count in plan.totals().items())
            if not plan.is_empty:
                output.echo("")
                verb = "restore from" if self.only_missing else "reach"
                output.echo(f"to {verb} {title}: {counts}")
            elif self.only_missing or self.source.file:
                output.echo(f"nothing to restore in {scope.path} from {title}")
            else:
                output.echo(f"nothing to revert in {scope.path} since {title}")
        for note in (*self.source.notes, *self._warnings()):
            output.note(note)

    def _warnings(self) -> Iterator[str]:
        path, plan, source = self.scope.path, self.plan, self.source
        if source.past.descendants_changed:
            yield f"znodes below {path} have also changed; --recursive includes them"
        if plan.differing:
            yield (
                f"existing znodes that differ from {source.title} and stay as they are:"
                f" {plan.differing:,}"
            )
        if plan.jobs:
            yield (
                "warning: restored queue items are processed again, even if they were finished;"
                f" this restores {plan.jobs:,}"
            )
        if not is_atomic(plan):
            yield (
                "this does not fit into one transaction, so it is not atomic: clients will see"
                " intermediate states. If it is interrupted, it can be run again"
            )
        if (steps := sum(plan.counters.values())) > MANY_COUNTER_STEPS:
            yield (
                f"advancing the sequence counters takes {2 * steps:,} writes, which can displace"
                " the history needed to rerun or undo this revert; --skip-counters leaves them out"
            )
        if source.before_deletes:
            yield (
                f"warning: {source.title} is in the middle of a series of deletes in"
                f" {path} by one session, such as a recursive delete. The znodes that were"
                " already deleted are not restored. To undo the whole series, run:"
            )
            yield f"  {self.scope.command('--to', str(source.before_deletes))}"

    def apply(self) -> None:
        """Write the plan. Raises ResultUnknownError if it fails after the first write."""
        again, progress = self.scope.command(*self.source.options), self.scope.progress
        try:
            context.call(self.scope.target, self._write)
        except errors.CoordError as error:
            reason = reason_of(error)
            if self.written:
                choices = self._choices(again, is_definite=error.definite)
                raise errors.ResultUnknownError(
                    f"the revert is incomplete: {reason}. {choices}"
                ) from error
            if is_conflict(error):
                raise errors.CompareError(f"nothing was changed: {reason}; run again") from error
            if not error.definite:
                progress.note(f"to see what is left to revert, run: {again}")
            raise
        except KeyboardInterrupt:
            choices = self._choices(again, is_definite=False)
            progress.note(f"the revert may be incomplete. {choices}")
            raise
        finally:
            progress.clear()

    async def _write(self, client: Client) -> None:
        await self._check_unchanged(client)
        done, total = 0, to_end(operation_count(self.plan))
        for request in writes_of(self.plan):
            reply = await context.limited(self.scope.target, client.submit(request, Kind.WRITE))
            if not (self.written and only_advances(request)):
                self.written.append(reply.revision)
            done += operations_in(request)
            self.scope.progress.progress(f"of {total:,} operations applied", done)

    async def _check_unchanged(self, client: Client) -> None:
        """Find a change made during the prompt now, rather than halfway through the writes.

        Without ADMIN on a znode that is to be deleted, nothing else notices a change of its ACL.
        """
        later = await self.source.reread(client)
        for action, path, znode, _ in self.plan.items:
            if action != "skip" and _version(later.get(path, znode.now)) != _version(znode.now):
                raise errors.CompareError(self.scope.name(path))

    def undo(self) -> str | None:
        """The command that undoes the acknowledged writes, and no other client's."""
        if not self.written:
            return None
        top, recursive = self.plan.undo_scope(self.scope.root, recursive=self.scope.recursive)
        words = [self.scope.name(top), "--undo", format_spans(spans_of(self.written))]
        return command_line(self.scope.target.hosts, words, recursive=recursive)

    def _choices(self, again: str, *, is_definite: bool) -> str:
        what = "it" if is_definite else "all but its last transaction, which got no reply"
        undo = f"; to undo {what}, run `{self.undo()}`" if self.written else ""
        return f"To finish it, run `{again}`{undo}"


def _version(state: State | None) -> tuple[int, int] | None:
    """Changes with the value and the ACL, but not as children come and go."""
    return None if state is None else (state.stat.mzxid, state.stat.aversion)
