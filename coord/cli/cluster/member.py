"""``coord member``: list and change the membership."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

import click

from coord.cli.cluster import status
from coord.cli.common import ask, context, output
from coord.cli.common.context import Target
from coord.cli.common.progress import Progress
from coord.health import caught_up, diagnosis, status_views
from coord.health.diagnosis import seats_of
from coord.health.status_views import NodeView
from coord.model import fault_tolerance, requests
from coord.model.causes import LOGIN_FAULTS, Cause
from coord.model.errors import (
    ConnectionLostError,
    MembershipError,
    NotLeaderError,
    NotReadyError,
)
from coord.model.fault_tolerance import Effect, Seat
from coord.model.text import listed

_POLL_S: Final = 0.2
_TEMPORARY: Final = {Cause.LEARNER_BEHIND, Cause.CHANGE_IN_PROGRESS, Cause.TERM_NOT_COMMITTED}

dry_run_option = click.option(
    "--dry-run", is_flag=True, help="Only show the effect on fault tolerance."
)
force_option = click.option(
    "--force", is_flag=True, help="Skip the check of the quorum here. The leader still makes one."
)


@click.group("member")
def member_group() -> None:
    """List and change the members of the cluster."""


def _views(target: Target) -> list[NodeView]:
    """Fetch the statuses. During an election, wait up to the timeout for a ready majority."""
    return _of_cluster(context.run(status.wait_elected(target, until_ready=True)))


def _of_cluster(views: list[NodeView]) -> list[NodeView]:
    diagnosis.require_one_cluster(views)
    if not status_views.members_of(views):
        found = diagnosis.diagnose(views)
        error = NotReadyError("; ".join([found.headline, *found.reasons, *found.advice]))
        raise error.because(
            next((it.cause for it in views if it.cause in LOGIN_FAULTS), Cause.NONE)
        )
    return views


@member_group.command("list")
@context.data_options
def list_command(target: Target) -> None:
    """List the members and how many failures the cluster tolerates."""
    views = _of_cluster(list(map(NodeView.of, context.run(status.gather(target, requests.STATUS)))))
    by_id = status_views.by_id(views)
    seats = {seat.id: seat for seat in seats_of(views)}
    strength = fault_tolerance.strength(list(seats.values()))
    table = output.Table(("server", "role", "client", "peer", "state", "applied"))
    for member in status_views.members_of(views):
        seat, view = seats[member.id], by_id.get(member.id)
        role = "voter" if member.voter else "observer" if member.observer else "joining"
        if target.as_json:
            output.json_line(
                {
                    "id": member.id,
                    "role": "voter" if member.voter else "learner",
                    "observer": member.observer,
                    "client": member.client,
                    "peer": member.peer,
                    "up": seat.up,
                    "ready": seat.ready,
                    "leader": seat.leader,
                    "applied": view.applied if view else None,
                }
            )
            continue
        state = output.Cell("up", output.GOOD)
        if view is None and member.joining and member.reachable:
            state = output.Cell("no answer yet", output.DOUBTFUL)
        elif not seat.up:
            state = output.Cell(_why_not_up(view), output.BAD)
        elif not seat.ready:
            state = output.Cell("not ready", output.DOUBTFUL)
        leads = " (leader)" if seat.leader else ""
        applied = view.applied if view and view.has_started else ""
        table.add(member.id, role + leads, member.client, member.peer, state, applied)
    # Omit an empty server with a member's id: it replaces that member without being added.
    waiting = [it for it in _waiting(target) if it["id"] not in seats]
    if target.as_json:
        for one in waiting:
            output.json_line({"id": one["id"], "role": "waiting", "peer": one.get("peer", "")})
        return
    for one in waiting:
        table.add(one["id"], "none", "", one.get("peer", ""), "waiting to be added", "")
    table.show()
    found = diagnosis.diagnose(views, believe_links=True)
    if found.advice:
        status.show_verdict(found)
    click.echo(strength.describe())


def _why_not_up(view: NodeView | None) -> str:
    if view is None:
        return "not reachable"
    if view.wait_cause:
        return "not serving"
    return diagnosis.why_unfit(view) if view.members else "no data"


def _waiting(target: Target) -> list[dict[str, Any]]:
    """Servers that wait to be added, or to replace the member with their id."""
    answers = context.run(status.gather(target, requests.MEMBERS))
    found = {one["id"]: one for a in answers if a.body and len(a.body) > 2 for one in a.body[2]}
    return [found[node] for node in sorted(found)]


def _known(seats: Sequence[Seat], member: int) -> Seat:
    found = next((seat for seat in seats if seat.id == member), None)
    if found is None:
        ids = listed([seat.id for seat in seats])
        raise click.UsageError(
            f"there is no member {member}; the members are {ids}. A server that is waiting to join"
            " becomes one with `coord member add`"
        )
    return found


def _show_effect(effect: Effect, what: str) -> None:
    output.note(f"now:   {effect.before.describe()}")
    output.note(f"after: {effect.after.describe()}")
    for remark in effect.remarks:
        output.note(f"  {what}: {remark}")


def _carry_out(
    target: Target,
    effect: Effect,
    what: str,
    request: tuple[int, dict[str, Any]],
    *,
    dry_run: bool,
    force: bool,
) -> None:
    if not target.as_json:
        _show_effect(effect, what)
    if dry_run:
        if target.as_json:
            output.json_line(_effect_fields(effect, done=False))
        return
    if effect.fatal and not force:
        raise MembershipError(f"{what}: {effect.remarks[-1]}")
    context.run(_send(target, *request))
    _show_done(target, effect, what)


def _show_done(target: Target, effect: Effect, what: str) -> None:
    if target.as_json:
        output.json_line(_effect_fields(effect, done=True))
    else:
        click.echo(f"{what}: {output.styled('done', output.GOOD)}")


def _effect_fields(effect: Effect, *, done: bool) -> dict[str, Any]:
    return {
        "done": done,
        "fatal": effect.fatal,
        "before": {"voters": effect.before.voters, "survives": effect.before.survives},
        "after": {"voters": effect.after.voters, "survives": effect.after.survives},
        "remarks": list(effect.remarks),
    }


async def _send(target: Target, op: int, arguments: dict[str, Any]) -> None:
    """Send a request to the first server that can be reached, has data and knows a leader. The last
    server in --hosts is the fallback."""
    *others, last = ask.addresses_of(target.hosts)
    for address in others:
        found = await ask.public_status(address, target.timeout_s, target.tls)
        if found is None or ask.is_empty(found):
            continue
        try:
            await context.limited(target, ask.ask(address, op, arguments, target.login, target.tls))
        except ConnectionLostError as error:
            if not error.definite:
                raise
        except (NotLeaderError, NotReadyError):
            continue
        else:
            return
    await context.limited(target, ask.ask(last, op, arguments, target.login, target.tls))


def _change(
    target: Target,
    member: int,
    verb: str,
    effect_of: Callable[[Sequence[Seat], int], Effect],
    *,
    dry_run: bool,
    force: bool,
) -> None:
    seats = seats_of(_views(target))
    _known(seats, member)
    effect = effect_of(seats, member)
    request = (requests.MEMBER_CHANGE, {"action": verb, "id": member})
    _carry_out(target, effect, f"{verb} {member}", request, dry_run=dry_run, force=force)


@member_group.command("add")
@click.argument("member", type=click.IntRange(min=1))
@dry_run_option
@context.data_options
def add_command(target: Target, member: int, dry_run: bool) -> None:
    """Add server MEMBER as an observer, which serves clients but does not vote.

    Start the server first, with an empty data directory, --join and this cluster's peer addresses;
    `coord member list` then shows it as waiting. It stays an observer until promoted, for example
    with `coord member promote`. A server started with --observer is added without this command.
    """
    seats = seats_of(_views(target))
    if any(seat.id == member for seat in seats):
        raise click.UsageError(f"server {member} is already a member")
    effect = fault_tolerance.added(seats, member)
    request = (requests.MEMBER_CHANGE, {"action": "add", "id": member})
    _carry_out(target, effect, f"add {member}", request, dry_run=dry_run, force=False)


@member_group.command("promote")
@click.argument("member", type=click.IntRange(min=1))
@dry_run_option
@force_option
@context.data_options
def promote_command(target: Target, member: int, dry_run: bool, force: bool) -> None:
    """Make the observer MEMBER a voter.

    Waits up to --timeout for it to connect to the leader and catch up.
    """
    what, progress, started_s = f"promote {member}", Progress(), time.monotonic()
    request = (requests.MEMBER_CHANGE, {"action": "promote", "id": member})
    while True:
        views = _views(target)
        seats = seats_of(views)
        effect = fault_tolerance.promoted(seats, member)
        ready = [replace(it, up=True, ready=True) if it.id == member else it for it in seats]
        once_ready = fault_tolerance.promoted(ready, member)
        seat = _known(seats, member)
        if seat.voter or dry_run or (once_ready.fatal and not force):
            _carry_out(target, effect, what, request, dry_run=dry_run, force=force)
            return
        cause = _why_not_ready(views, member)
        # The leader tolerates a small lag, so it would promote an observer that is stuck a few
        # entries behind. Therefore check readiness first.
        if force or not (effect.fatal or seat.is_unready):
            try:
                context.run(_send(target, *request))
                break
            except MembershipError as error:
                # The leader counts a voter as alive only if it has caught up, so a brief lag
                # can cause this refusal. Retry if the statuses show a ready majority.
                is_early = error.cause == Cause.TOO_FEW_ALIVE and not effect.fatal
                if error.cause not in _TEMPORARY and not is_early:
                    raise
                cause = cause or str(error)
        waited_s = time.monotonic() - started_s
        if waited_s >= target.timeout_s:
            progress.clear()
            raise MembershipError(
                f"server {member} was not promoted within {target.timeout_s:g} s: {cause}"
            )
        if not target.as_json:
            progress.progress(f"s waiting for server {member} to catch up", int(waited_s))
        time.sleep(_POLL_S)
    progress.clear()
    # The leader promoted the observer, so show it as ready even if this host cannot reach it.
    shown = effect if seat.is_unready else once_ready
    if not target.as_json:
        _show_effect(shown, what)
    _show_done(target, shown, what)


def _why_not_ready(views: Sequence[NodeView], member: int) -> str:
    found = diagnosis.diagnose(views)
    by_id = status_views.by_id(views)
    members = by_id[found.leader].members if found.leader in by_id else ()
    seen = next((it for it in members or status_views.members_of(views) if it.id == member), None)
    own = by_id.get(member)
    if seen and not seen.reachable:
        why = f" ({seen.error})" if seen.error else ""
        return f"it is not connected{why}; check that it is running and reachable at {seen.peer}"
    if member in found.unfit:
        return "; ".join([*found.reasons, *found.advice])
    if own is None:
        return "it does not answer here; check that it is running, and list it in --hosts"
    if seen and member not in found.ready:
        behind = caught_up.not_caught_up(list(by_id.values()), found.leader, [seen])
        cause = f"it {behind[member]}" if member in behind else "; ".join(found.reasons)
        return f"{cause}; run this again, or raise --timeout"
    return ""


@member_group.command("demote")
@click.argument("member", type=click.IntRange(min=1))
@dry_run_option
@force_option
@context.data_options
def demote_command(target: Target, member: int, dry_run: bool, force: bool) -> None:
    """Make the voter MEMBER an observer. It keeps its data and its clients."""
    effect_of = fault_tolerance.demoted
    _change(target, member, "demote", effect_of, dry_run=dry_run, force=force)


@member_group.command("remove")
@click.argument("member", type=click.IntRange(min=1))
@dry_run_option
@force_option
@context.data_options
def remove_command(target: Target, member: int, dry_run: bool, force: bool) -> None:
    """Remove server MEMBER from the cluster."""
    effect_of = fault_tolerance.removed
    _change(target, member, "remove", effect_of, dry_run=dry_run, force=force)


@member_group.command("transfer")
@click.argument("member", type=click.IntRange(min=1))
@dry_run_option
@context.data_options
def transfer_command(target: Target, member: int, dry_run: bool) -> None:
    """Transfer leadership to server MEMBER."""
    seats = seats_of(_views(target))
    _known(seats, member)
    effect = fault_tolerance.transferred(seats, member)
    request = (requests.TRANSFER, {"to": member})
    _carry_out(target, effect, f"transfer to {member}", request, dry_run=dry_run, force=False)
