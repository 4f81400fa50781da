"""Plan, show, confirm and apply a revert, a load or a copy."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final

import click

from coord.bulk.batches import is_conflict, reason_of
from coord.bulk.consent import describe, listed, paths_of, refusal
from coord.cli.common import context, exits, output
from coord.cli.common.confirmation import confirm
from coord.cli.data.revert import show
from coord.cli.data.revert.sources import Options, Scope, Source, option_of
from coord.cli.data.revert.undo import command_line
from coord.model import errors, lockout
from coord.model.acl import DIGEST_ALGORITHMS, Identity
from coord.model.exposure import gained
from coord.model.paths import parent_of
from coord.model.steps import to_end
from coord.revert.exclusions import unmatched_warning
from coord.revert.past import State
from coord.revert.plan import Item, Plan, plan_revert
from coord.revert.protecting import how_to_open
from coord.revert.revisions import format_spans, spans_of
from coord.revert.surroundings import read_acl, read_last_acls, read_surroundings
from coord.revert.writes import (
    MANY_COUNTER_STEPS,
    is_atomic,
    only_advances,
    operation_count,
    operations_in,
    writes_of,
)
from coord_client import digest_id
from coord_client._session.operations import Kind

if TYPE_CHECKING:
    from coord_client import Client

_CHOICES: Final = {
    ("keep_acls", False): "to use the source's ACLs too",
    ("restore_acls", True): "to restore the ACL too",
}


def run(scope: Scope, source: Source, *, yes: bool, with_values: bool) -> None:
    options, path, title = scope.options, scope.path, source.title
    plan = _plan(scope, source)
    job = _Revert(scope, source, plan, with_values, is_prompted=not yes)
    is_preview = options.dry_run or options.check
    # A load never asks for consent, so that a trial by hand predicts what its pipeline does.
    is_unasked = source.is_load or (yes and not is_preview)
    refusals = []
    if plan.opening and is_unasked:
        refusals.append(refusal(plan.opening, scope.root, option_of, scope.name))
    if source.is_load:
        refusals += _load_refusals(scope, plan)
    will_ask = is_preview or bool(refusals) or not yes
    job.present(in_full=is_preview, will_ask=will_ask)
    if refusals and not options.check:
        raise errors.BadArgumentsError(f"nothing was changed: {'. Also, '.join(refusals)}")
    differs = bool(refusals) or not plan.is_empty
    if source.is_load:
        verb, done, what = "Load", "loaded", f"{title} at {path}"
    elif source.is_copy:
        verb, done, what = "Copy", "copied", f"{title} to {path}"
    elif options.only_missing:
        verb, done, what = "Restore", "restored", f"the missing znodes of {path} from {title}"
    else:
        verb, done, what = "Revert", "reverted", f"{path} to {title}"
    is_applied = not (plan.is_empty or is_preview)
    if is_applied:
        if not yes:
            opened = paths_of(plan.opening)
            confirm(f"{verb} {what}{f', and open {_listed(scope, opened)}' if opened else ''}?")
        job.apply()
    undo = job.undo()
    if scope.target.as_json:
        result = done if source.is_copy or source.is_load else "reverted"
        origin = {
            "to": None if source.file else source.past.since,
            "from": source.file,
            "before_deletes": source.before_deletes or None,
        }
        output.json_line({
            "result": "unchanged" if not differs else result if is_applied else "dry_run",
            "path": path,
            **({"source": title} if source.is_copy else origin),
            "atomic": is_atomic(plan),
            "counts": plan.totals(),
            "differing": plan.differing,
            "jobs": plan.jobs,
            "exposures": [show.exposure_fields(it, scope.name) for it in plan.exposures],
            "kept_acls": list(map(scope.name, plan.kept_acls)),
            "unknown_counters": list(map(scope.name, plan.unknown_counters)),
            "locked_out": list(map(scope.name, plan.locked_out)),
            "unmatched_exclusions": list(map(scope.name, plan.unmatched)),
            "undo": undo,
        })  # fmt: skip
    elif is_applied:
        if plan.kept_acls:
            output.echo(f"kept the stricter ACL of {_listed(scope, plan.kept_acls)}")
        output.echo(f"{done} {what}; to undo this, run:")
        output.echo(f"  {undo}")
    if options.check and differs:
        click.get_current_context().exit(exits.DIFFERS)


def _load_refusals(scope: Scope, plan: Plan) -> Iterator[str]:
    if plan.locked_out and not scope.options.allow_lockout:
        paths = _listed(scope, plan.locked_out)
        yield f"you would be locked out of {paths}; --allow-lockout accepts this"
    # Find the znodes that would be skipped or partly written (a "change" with a ``reason``).
    incomplete = (it for it in plan.items if it.reason and it.action in {"skip", "change"})
    if blocked := [it for it in incomplete if not _is_untouched(it)]:
        paths = _listed(scope, [it.path for it in blocked])
        yield f"{paths} cannot be loaded ({blocked[0].note}); --exclude leaves a znode out"


def _is_untouched(item: Item) -> bool:
    """Whether a load skips this znode and has no target value, new ACL or new type for it."""
    then, now, acl_changed, *_ = item.znode
    is_wanted = then and (then.data is not None or acl_changed or (now and now.mode != then.mode))
    return item.action == "skip" and not is_wanted


def _listed(scope: Scope, paths: list[str]) -> str:
    return listed(map(scope.name, paths), len(paths))


def _digests(scope: Scope) -> list[Identity]:
    """Hash the user's digest logins with every algorithm, since the server's is unknown."""
    logins = [text.partition(":")[::2] for scheme, text in scope.target.auth if scheme == "digest"]
    return [("digest", digest_id(*it, name)) for it in logins for name in DIGEST_ALGORITHMS]


def _plan(scope: Scope, source: Source) -> Plan:
    options = scope.options

    async def read(client: Client) -> None:
        await client.sync(scope.path)
        await read_surroundings(
            partial(scope.ask, client),
            source.past,
            scope.root,
            recursive=scope.recursive,
            counters=not options.skip_counters,
            keep_acls=options.keep_acls,
            excluded=scope.excluded,
            proven=_digests(scope),
        )

    with scope.progress.timing("comparing"):
        context.call(scope.target, read)
        steps = plan_revert(
            source.past,
            scope.root,
            recursive=scope.recursive,
            counters=not options.skip_counters,
            only_missing=options.only_missing,
            keep_acls=options.keep_acls,
            restore_acls=options.restore_acls,
            allow_open=options.allow_open,
            # A load never writes another ACL than its file states. It is refused instead.
            exact_acls=source.is_load,
            excluded=scope.excluded,
            spell=option_of,
        )
        return to_end(steps)


@dataclass(slots=True)
class _Revert:
    """Shows and applies a plan. It reconnects after the prompt, which may outlast a session."""

    scope: Scope
    source: Source
    plan: Plan
    with_values: bool
    is_prompted: bool
    written: list[int] = field(default_factory=list)
    """The revisions of the acknowledged writes. After the first, writes that only advance sequence
    counters are left out, because they need no undo."""

    def present(self, *, in_full: bool, will_ask: bool) -> None:
        scope, plan, title = self.scope, self.plan, self.source.title
        if self.source.is_load:
            plan = replace(plan, items=[it for it in plan.items if not _is_untouched(it)])
        if scope.target.as_json:
            show.show_json(plan, scope.name, with_values=self.with_values)
        else:
            show.show_text(plan, scope.name, in_full=in_full, with_values=self.with_values)
            counts = ", ".join(f"{count:,} to {it}" for it, count in plan.totals().items())
            if self.source.is_load:
                self._summarize_load(counts)
            elif not plan.is_empty:
                output.echo("")
                verb = "restore from" if scope.options.only_missing else "reach"
                output.echo(f"to {'copy' if self.source.is_copy else verb} {title}: {counts}")
            elif self.source.is_copy:
                output.echo(f"nothing to copy from {title} to {scope.path}")
            elif scope.options.only_missing or self.source.file:
                output.echo(f"nothing to restore in {scope.path} from {title}")
            else:
                output.echo(f"nothing to revert in {scope.path} since {title}")
        for note in (*self.source.notes, *self._warnings(), *self._exposures(will_ask)):
            output.note(note)

    def _summarize_load(self, counts: str) -> None:
        scope, title = self.scope, self.source.title
        if counts:
            output.echo("")
            hint = "" if self.with_values else " (--show-values prints the values)"
            output.echo(f"to load {title}: {counts}{hint}")
        else:
            output.echo(f"nothing to load at {scope.path} from {title}")
        for reason, count in Counter(
            it.note for it in self.plan.items if _is_untouched(it)
        ).items():
            output.echo(f"untouched: {count:,} ({reason})")

    def _warnings(self) -> Iterator[str]:
        path, plan, source = self.scope.path, self.plan, self.source
        if source.past.descendants_changed:
            yield f"znodes below {path} have also changed; --recursive includes them"
        for it in plan.unmatched:
            yield unmatched_warning(self.scope.name(it))
        if plan.kept_acls:
            how = how_to_open(source.past, plan.kept_acls, option_of)
            yield (
                f"note: the source would open {_listed(self.scope, plan.kept_acls)}, so the"
                f" stricter ACL is kept; {how} writes the source's"
            )
        if plan.locked_out:
            yield (
                "warning: you will lack read (r) or admin (a) on"
                f" {_listed(self.scope, plan.locked_out)}, {lockout.CONSEQUENCE}"
            )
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
        if unknown := plan.unknown_counters:
            yield (
                f"warning: {_listed(self.scope, unknown)} may issue"
                " sequence numbers that were already used, because the last counter is not in the"
                " history or cannot be restored"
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

    def _exposures(self, will_ask: bool) -> Iterator[str]:
        """Yield notes on znodes that the plan makes or leaves too open, and how to avoid that."""
        scope = self.scope
        exposures = sorted(self.plan.exposures, key=lambda it: (it.is_warning, str(it.protect)))
        for protect, group in groupby(exposures, lambda it: it.protect):
            found = list(group)
            for it in found:
                yield f"{'warning' if it.is_warning else 'note'}: {describe(it, scope.name)}"
            if protect:
                ((name, value),) = protect.items()
                changes: dict[str, Any] = {"keep_acls": False, "restore_acls": False, name: value}
                safer = replace(scope, options=replace(scope.options, **changes))
                # Without a prompt, this run goes on to write the ACLs. The user must undo it before
                # running the command with the opposite --keep-acls setting.
                is_late = not will_ask and name == "keep_acls"
                yield f"{_CHOICES[name, value]}, {'undo this and ' * is_late}run:"
                yield f"  {self.source.command(safer)}"

    def apply(self) -> None:
        """Write the plan. A CoordError after an acknowledged write becomes ResultUnknownError."""
        again, progress = self.source.command(self.scope), self.scope.progress
        noun = "copy" if self.source.is_copy else "load" if self.source.is_load else "revert"
        try:
            context.call(self.scope.target, self._write)
        except errors.CoordError as error:
            reason = reason_of(error)
            if self.written:
                choices = self._choices(again, is_definite=error.definite)
                raise errors.ResultUnknownError(
                    f"the {noun} is incomplete: {reason}. {choices}"
                ) from error
            if is_conflict(error):
                raise errors.CompareError(f"nothing was changed: {reason}; run again") from error
            if not error.definite:
                progress.note(f"to see what is left to {noun}, run: {again}")
            raise
        except KeyboardInterrupt:
            choices = self._choices(again, is_definite=False)
            progress.note(f"the {noun} may be incomplete. {choices}")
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
        """Raise CompareError if a znode to be written has changed, rather than fail halfway.

        If the user lacks ADMIN on a znode to be deleted, only this check detects a change of its
        ACL.
        """
        later = await self.source.reread(client)
        for action, path, znode, *_ in self.plan.items:
            if action != "skip" and _version(later.get(path, znode.now)) != _version(znode.now):
                raise errors.CompareError(self.scope.name(path))
        await self._check_protecting_acls(client, later)

    async def _check_protecting_acls(
        self, client: Client, changed: Mapping[str, State | None]
    ) -> None:
        """Raise CompareError if an ACL that decided a new znode's has changed since planning."""
        past, ask = self.source.past, partial(self.scope.ask, client)
        # This can take a request for each znode, and without a prompt they have just been read.
        last_acls = await read_last_acls(ask, past, changed) if self.is_prompted else {}
        for _, path, znode, *_ in (it for it in self.plan.items if it.action == "create"):
            # A delete that has left the history in the meantime is no change.
            if last_acls.get(path) not in (None, past.last_acls.get(path)):
                raise errors.CompareError(self.scope.name(path))
            # The plan has not read a parent that was unchanged since the target revision.
            parent = parent_of(path)
            above = None if parent in past.znodes or parent in past.around else changed.get(parent)
            if znode.then and above and gained(znode.then.acl, above.acl):
                raise errors.CompareError(self.scope.name(parent))
        for parent in self.plan.protecting_parents:
            known = past.around.get(parent) or past.znodes.get(parent)
            if known and known.now and (await read_acl(ask, parent)).acl != known.now.acl:
                raise errors.CompareError(self.scope.name(parent))

    def undo(self) -> str | None:
        """The command that undoes the acknowledged writes, and no other client's."""
        if not self.written:
            return None
        top, recursive = self.plan.undo_scope(self.scope.root, recursive=self.scope.recursive)
        words = [self.scope.name(top), "--undo", format_spans(spans_of(self.written))]
        excluded = tuple(map(self.scope.name, self.plan.undo_excluded))
        options = self.scope.options
        hides = options.hide_values or (self.source.is_load and not self.with_values)
        words += Options(
            excluded=excluded,
            allow_open=self.plan.undo_opens,
            show_values=options.show_values,
            hide_values=hides,
        ).words()
        return command_line(self.scope.target.hosts, words, recursive=recursive)

    def _choices(self, again: str, *, is_definite: bool) -> str:
        what = "it" if is_definite else "all but its last transaction, which got no reply"
        undo = f"; to undo {what}, run `{self.undo()}`" if self.written else ""
        return f"To finish it, run `{again}`{undo}"


def _version(state: State | None) -> tuple[int, int] | None:
    """Return a version that changes with the znode's value and ACL, but not with its children."""
    return None if state is None else (state.stat.mzxid, state.stat.aversion)
