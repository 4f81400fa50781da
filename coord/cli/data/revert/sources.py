"""Read the state to restore: from the history, from a file, or from another subtree."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from coord.cli.common import context, output
from coord.cli.common.backup_input import is_export, is_readable_export, read_readable_export
from coord.cli.common.context import Target
from coord.cli.common.progress import Progress
from coord.cli.data.revert.files import Origin, read_subtree
from coord.cli.data.revert.series import choose_backup
from coord.cli.data.revert.undo import command_line
from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, CompactedError, NoAuthError
from coord.model.paths import ROOT, is_inside
from coord.model.steps import to_end
from coord.revert import loading
from coord.revert import past as history
from coord.revert.exclusions import Exclusions
from coord.revert.moment import Moment
from coord.revert.names import ancestors_of, below
from coord.revert.original_path import with_stricter_acls
from coord.revert.past import EMPTY, Past, State
from coord.revert.readable import Export
from coord.revert.reasons import Reason
from coord.revert.revisions import Span, format_spans, read_revisions
from coord.revert.saved import Saved, at_source, compare, read_copy
from coord_client._session.operations import Kind

if TYPE_CHECKING:
    from coord_client import Client

_NOT_COMPARED: Final = "znodes below {} were not compared; --recursive includes them"


def option_of(argument: str) -> str:
    """The command-line option for an argument such as ``allow_open``."""
    return f"--{argument.replace('_', '-')}"


@dataclass(frozen=True, slots=True)
class Options:
    """Options of a command that works on a ``Scope``, such as revert."""

    only_missing: bool = False
    keep_acls: bool = False
    restore_acls: bool = False
    skip_counters: bool = False
    dry_run: bool = False
    excluded: tuple[str, ...] = ()
    delete: bool = False
    check: bool = False
    allow_open: bool = False
    allow_lockout: bool = False
    show_values: bool = False
    hide_values: bool = False

    @property
    def keep(self) -> Reason | None:
        """The reason shown when an existing znode is kept although the source lacks it.
        None with ``--delete``."""
        return None if self.delete else Reason.NOT_IN_SOURCE

    def words(self) -> list[str]:
        flags = [option_of(it) for it, value in asdict(self).items() if value is True]
        return flags + [word for path in self.excluded for word in ("--exclude", path)]


@dataclass(frozen=True, slots=True)
class Scope:
    """The znodes that a command such as revert works on, and how to read them."""

    target: Target
    path: str
    chroot: str
    recursive: bool
    options: Options
    progress: Progress
    excluded: Exclusions
    """The subtrees to skip. They come from ``--exclude`` and from the exclusions recorded in a
    readable export file."""

    @property
    def root(self) -> str:
        """``path`` with the chroot."""
        return self.full(self.path)

    def full(self, path: str) -> str:
        """Prepend the chroot."""
        return (self.chroot + path).removesuffix("/") or ROOT

    def name(self, full: str) -> str:
        """Strip the chroot. The chroot and its ancestors become "/"."""
        return full[len(self.chroot) :] or ROOT

    def command(self, *source: str) -> str:
        words = [self.path, *source, *self.options.words()]
        return command_line(self.target.hosts, words, recursive=self.recursive)

    async def ask(self, client: Client, request: rq.Request) -> tuple[Any, ...]:
        return (await context.limited(self.target, client.submit(request, Kind.READ))).body

    def on_page(self, count: int) -> None:
        if count:
            self.progress.progress("znodes read from the cluster", count)

    async def changed(self, client: Client, moment: Moment) -> Past:
        """Read the changes since ``moment``, including all writes acknowledged before this call."""
        await client.sync(self.path)
        ask = self.excluded.reading(partial(self.ask, client))
        return await history.read_past(ask, self.root, moment, self.recursive, self.on_page)

    async def current(self, client: Client) -> dict[str, State]:
        """Read the current znodes, including all writes acknowledged before this call."""
        await client.sync(self.path)
        ask = partial(self.ask, client)
        if not self.recursive:
            return await history.read_current(ask, self.root, False, self.on_page)
        return await self.excluded.read_around(
            ask, lambda path: client.children(self.name(path)), self.root, self.on_page
        )


@dataclass(frozen=True, slots=True)
class Source:
    """The state to restore, compared with the current znodes."""

    past: Past
    title: str
    """The source's name in messages, such as "revision 42"."""
    options: list[str]
    """Extra arguments for ``command``, such as ``--to 42``."""
    reread: Callable[[Client], Awaitable[dict[str, State | None]]]
    """A function that rereads the znodes. It may omit those unchanged since the comparison."""
    before_deletes: int = 0
    """If the revision to restore was found to be within a series of deletes by one session, this is
    the revision before that series. Otherwise it is 0."""
    file: dict[str, Any] | None = None
    """The source file's details, for ``--json``."""
    notes: list[str] = field(default_factory=list)
    is_copy: bool = False
    """Whether the command is `coord cp`. If so, ``title`` is the path to copy from."""
    is_load: bool = False

    def command(self, scope: Scope) -> str:
        if self.is_load:
            words = [scope.path, *self.options, *scope.options.words()]
            return command_line(scope.target.hosts, words, recursive=False, name="load")
        if not self.is_copy:
            return scope.command(*self.options)
        words = [self.title, scope.path, *self.options, *scope.options.words()]
        return command_line(scope.target.hosts, words, recursive=False, name="cp")


def from_history(scope: Scope, moment: Moment) -> Source:
    """Read the state at ``moment``. Raises NoNodeError if ``scope.path`` did not exist then or at
    any later time."""

    async def read(client: Client) -> Source:
        past = await scope.changed(client, moment)
        await _require_known(scope, client, past)
        before = await history.revision_before_deletes(partial(scope.ask, client), scope.root, past)
        reread = partial(_changed_after, scope, past)
        return Source(past, f"revision {past.since}", ["--to", str(past.since)], reread, before)

    return _within_history(scope, moment, read)


def before_revisions(scope: Scope, spans: list[Span]) -> Source:
    """Read the state to restore in order to undo the revisions in ``spans``."""

    async def read(client: Client) -> Source:
        await client.sync(scope.path)
        ask = scope.excluded.reading(partial(scope.ask, client))
        past = await read_revisions(ask, scope.root, spans, scope.recursive, scope.on_page)
        await _require_known(scope, client, past)
        title, options = f"the state before revision {spans[0][0]}", ["--undo", format_spans(spans)]
        return Source(past, title, options, partial(_changed_after, scope, past))

    return _within_history(scope, Moment(spans[0][0] - 1), read)


async def _require_known(scope: Scope, client: Client, past: Past) -> None:
    if scope.root not in past.znodes and await client.exists(scope.path) is None:
        raise history.never_existed(scope.path, past)


async def _changed_after(scope: Scope, past: Past, client: Client) -> dict[str, State | None]:
    later = await scope.changed(client, Moment(past.until))
    return {path: znode.now for path, znode in later.znodes.items()}


def _within_history(
    scope: Scope, moment: Moment, read: Callable[[Client], Awaitable[Source]]
) -> Source:
    try:
        return context.call(scope.target, read)
    except CompactedError as error:
        to = str(moment.revision or output.moment(moment.time_ms).replace(" ", "T"))
        command = scope.command("--from", "BACKUP_DIRECTORY", "--to", to)
        raise CompactedError(f"{error}. To restore from a backup, run: {command}") from error


def from_file(
    scope: Scope, file: Path, moment: Moment | None, saved_path: str | None, *, is_secret: bool
) -> Source:
    """Read a backup or export. With a ``moment``, ``file`` is a directory of backups."""
    cluster = context.call(scope.target, lambda client: client.admin.status())["cluster"]
    if moment is not None:
        file = choose_backup(file, moment, cluster, scope.progress)
    if is_readable_export(file):
        export = read_readable_export(file, is_secret=is_secret)
        return from_export(scope, export, str(file), saved_path)
    if scope.options.delete and is_export(file):
        raise click.UsageError(
            f"--delete needs a readable export: {file} does not record which znodes it left out"
        )
    root = saved_path or scope.root
    origin, saved = read_subtree(file, root, scope.progress, recursive=scope.recursive)
    current = context.call(scope.target, scope.current)
    notes = _describe(origin, cluster)
    if not scope.recursive and saved.znodes[root].stat.children_created:
        notes.append(_NOT_COMPARED.format(scope.path))
    revision = origin.revision if origin.cluster == cluster else 0
    if revision and root != scope.root and not scope.options.allow_open:
        stricter = context.call(scope.target, partial(_as_protected_now, scope, saved, revision))
        if stricter.znodes != saved.znodes and not scope.options.keep_acls:
            notes.append(f"{root} is more protected now than in the backup, and so is its copy")
        saved = stricter
    past = to_end(compare(saved, scope.root, current, revision=revision))
    fields = _file_fields(origin, "export" if saved.is_export else "backup", root, cluster)
    return _file_source(scope, past, fields, saved_path, notes)


async def _as_protected_now(scope: Scope, saved: Saved, revision: int, client: Client) -> Saved:
    await client.sync(scope.path)
    ask, excluded = partial(scope.ask, client), at_source(scope.excluded, saved.root, scope.root)
    try:
        return await with_stricter_acls(
            ask, saved, revision, excluded, scope.on_page, recursive=scope.recursive
        )
    except (BadArgumentsError, NoAuthError):
        # The refusal offers --keep-acls. The backup's ACLs then show which values are protected.
        if scope.options.keep_acls:
            return saved
        raise


def _file_fields(origin: Origin, kind: str, root: str, cluster: str = "") -> dict[str, Any]:
    return {
        "file": str(origin.file),
        "kind": kind,
        "path": root,
        "cluster": origin.cluster or None,
        "same_cluster": origin.cluster == cluster if origin.cluster else None,
        "revision": origin.revision or None,
        "time_ms": origin.time_ms or None,
    }


def _file_source(
    scope: Scope, past: Past, fields: dict[str, Any], saved_path: str | None, notes: list[str]
) -> Source:
    title = f"{saved_path} of the {fields['kind']}" if saved_path else f"the {fields['kind']}"
    options = ["--from", fields["file"], *(["--from-path", saved_path] if saved_path else [])]
    return Source(past, title, options, partial(_current_of, scope, past), file=fields, notes=notes)


def from_export(scope: Scope, export: Export, file: str, saved_path: str | None) -> Source:
    """Build a Source from a readable export. This may add the export's exclusions to ``scope``."""
    source = to_end(loading.source_in(export, scope.root, saved_path, "--from-path"))
    placed = to_end(loading.place(export, source, scope.root, recursive=scope.recursive))
    if scope.recursive:
        scope.excluded.add(placed.unread)

    async def read(client: Client) -> tuple[dict[str, State], tuple[Acl, ...]]:
        current = await scope.current(client)
        return current, await loading.acl_above(partial(scope.ask, client), scope.root, current)

    current, inherited = context.call(scope.target, read)
    root, notes = below(export.path or ROOT, source), []
    if export.path and root != scope.root:
        notes.append(f"using {root} of the export {file}")
    if not scope.recursive and any(it != source and is_inside(it, source) for it in export.znodes):
        notes.append(_NOT_COMPARED.format(scope.path))
    saved = to_end(loading.saved_of(placed, current, inherited))
    past = to_end(compare(saved, scope.root, current, keep=scope.options.keep))
    fields = _file_fields(Origin(Path(file)), "export", root)
    return _file_source(scope, past, fields, saved_path, notes)


def from_path(scope: Scope, path: str) -> Source:
    """Read the subtree at ``path`` for a copy. Missing parents of the destination inherit the
    nearest existing ancestor's ACL."""

    async def read(client: Client) -> tuple[Saved, dict[str, State], tuple[Acl, ...]]:
        await client.sync(path)
        ask, root = partial(scope.ask, client), scope.root
        saved, current = await read_copy(
            ask, scope.full(path), root, scope.recursive, scope.on_page, scope.excluded
        )
        return saved, current, await loading.acl_above(ask, root, current)

    saved, current, inherited = context.call(scope.target, read)
    past = to_end(compare(saved, scope.root, current, keep=scope.options.keep))
    past.inheriting = frozenset(it for it in ancestors_of(scope.root) if it not in current)
    for parent in past.inheriting:
        past.znodes[parent] = past.znodes[parent]._replace(then=EMPTY._replace(acl=inherited))
    options = ["--no-recursive"] * (not scope.recursive)
    return Source(past, path, options, partial(_current_of, scope, past), is_copy=True)


async def _current_of(scope: Scope, past: Past, client: Client) -> dict[str, State | None]:
    return {**dict.fromkeys(past.znodes), **await scope.current(client)}


def _describe(origin: Origin, cluster: str) -> list[str]:
    if not origin.cluster:
        return [f"using the export {origin.file}, which does not record its cluster or its time"]
    time = f", as of {output.moment(origin.time_ms)}" if origin.time_ms else ""
    notes = [f"using the backup {origin.file} (revision {origin.revision}{time})"]
    if origin.cluster != cluster:
        notes.append(
            "warning: the backup is from another cluster, or from before a restore: its cluster is"
            f" {origin.cluster[:8]} and this one is {cluster[:8]}"
        )
    return notes
