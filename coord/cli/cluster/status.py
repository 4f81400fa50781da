"""``coord status`` and ``digest``: query servers directly, without a session."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import click

from coord.cli.cluster import tls_report, upgrade_report
from coord.cli.cluster.poller import Poller
from coord.cli.cluster.reports import Report
from coord.cli.common import ask, context, exits, output
from coord.cli.common.arguments import DurationType
from coord.cli.common.context import Target
from coord.cli.common.progress import Progress
from coord.health import diagnosis, status_views
from coord.health.findings import Diagnosis
from coord.health.status_views import NodeView
from coord.health.status_wait import StatusWait
from coord.model import fault_tolerance, requests
from coord.model.causes import Cause
from coord.model.text import printable, servers_listed

_DIGEST_PAUSE_S = 0.1
_WAIT_PAUSE_S = 0.25


async def gather(target: Target, op: int, *, past_stall: bool = False) -> list[ask.Answer]:
    """Send ``op`` to the servers in --hosts and to the other members.

    Raises ConfigError if the servers belong to different clusters. STATUS is exempt, because its
    answers are needed to diagnose that fault.
    """
    arguments = {"history": True, "subjects": True}
    with contextlib.closing(Poller(target, requests.STATUS, arguments)) as poller:
        poll = poller.poll_addresses
        reports = await (poll_past_stall(poller, poll, target.timeout_s) if past_stall else poll())
    answers = [report.answer for report in reports]
    return answers if op == requests.STATUS else await _ask_again(target, answers, op)


async def poll_past_stall(
    poller: Poller, poll: Callable[[], Awaitable[list[Report]]], timeout_s: float
) -> list[Report]:
    """Call ``poll``. If the servers seemed stalled, which can cause an election, poll again for up
    to ``timeout_s`` while a leader or a ready majority may still appear."""
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + timeout_s
    while True:
        reports = await poll()
        views = [report.view for report in reports]
        is_early = poller.has_waited and (_may_elect(views) or _may_become_ready(views))
        if clock() >= deadline_s or not is_early:
            return reports
        await asyncio.sleep(_WAIT_PAUSE_S)


async def wait_elected(target: Target, *, until_ready: bool = False) -> list[NodeView]:
    """The servers' statuses, after waiting up to the timeout for an election to end.

    It waits only if a majority of the voters answers, or if some servers answer and others time
    out. ``until_ready`` also waits for a majority to be ready. Raises ConfigError if the servers
    span clusters.
    """
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + target.timeout_s
    while True:
        views = list(map(NodeView.of, await gather(target, requests.STATUS)))
        diagnosis.require_one_cluster(views)
        is_early = _may_elect(views) or (until_ready and _may_become_ready(views))
        if clock() >= deadline_s or not is_early:
            return views
        await asyncio.sleep(_WAIT_PAUSE_S)


def _may_elect(views: Sequence[NodeView]) -> bool:
    leaders = {view.id: view.leader for view in views if view.members}
    # Followers may still name a leader that has stepped down, so a leader that answered must name
    # itself. If the leader did not answer, believe the followers: it may only be unreachable from
    # this host.
    is_led = any(it and leaders.get(it, it) == it for it in leaders.values())
    voters = {member.id for member in status_views.members_of(views) if member.voter}
    is_stalled = any(it.is_up for it in views) and any(it.cause is Cause.TIMEOUT for it in views)
    return not is_led and (is_stalled or 2 * len(voters & leaders.keys()) > len(voters))


def _may_become_ready(views: Sequence[NodeView]) -> bool:
    voters = [seat for seat in diagnosis.seats_of(views) if seat.voter]
    return sum(it.ready for it in voters) <= len(voters) // 2 < sum(bool(it.up) for it in voters)


async def _ask_again(target: Target, answers: Sequence[ask.Answer], op: int) -> list[ask.Answer]:
    diagnosis.require_one_cluster([NodeView.of(answer) for answer in answers])
    if target.tls is None:
        named = ask.addresses_of(target.hosts)
        answers = [it if it.address in named else _without_tls(it) for it in answers]
    # A server that gave no status is not asked again: it may belong to another cluster.
    up = [answer.address for answer in answers if answer.body]
    again = await ask.answers_of(up, op, target.timeout_s, auth=target.login, tls=target.tls)
    asked = {answer.address: answer for answer in again}
    return [asked.get(answer.address, answer) for answer in answers]


def _without_tls(status: ask.Answer) -> ask.Answer:
    """Replace ``status`` with an error if its server requires TLS. A plaintext request would fail
    and make the server log a warning."""
    tls = NodeView.of(status).tls
    if tls and tls["modes"]["client"] == "required":
        return ask.Answer(status.address, None, ask.SERVER_REQUIRES_TLS, Cause.TLS)
    return status


@click.command("status")
@click.option(
    "--wait",
    "wait_s",
    type=DurationType(),
    help="Wait up to this long until any one server may be stopped.",
)
@context.data_options
def status_command(target: Target, wait_s: float | None = None) -> None:
    """Show each server's state and diagnose problems.

    Works without a leader. Exits with 69 if the cluster has no leader or quorum.

    With --wait, it waits until any one server may be stopped, and exits with 69 if that does not
    happen. A server may be stopped if the other voters have kept up, synced their logs and
    exchanged large messages since the wait began. That takes three voters or more. The command
    waits up to 30 seconds for a stopped voter that the others can do without, and then succeeds.

    With --json, `healthy` is the verdict, and `history.revision` and `history.wall_ms` give the
    start of the history.
    """
    if wait_s is None:
        answers, is_in_time = context.run(gather(target, requests.STATUS, past_stall=True)), True
    else:
        answers, is_in_time = context.run(_wait(target, wait_s, Progress()))
    views = sorted(map(NodeView.of, answers), key=lambda view: view.id or sys.maxsize)
    found = diagnosis.diagnose(views, believe_links=True)
    warnings = upgrade_report.warnings(views) + tls_report.warnings(views, time.time())
    step = upgrade_report.pending_step([fields_of(answer) for answer in answers])
    if target.as_json:
        output.json_line(
            {**_as_json(answers, found), "warnings": warnings, "pending_upgrade": step}
        )
    else:
        _table(views, found).show()
        _show_cluster(answers)
        for line in tls_report.notes(views):
            output.echo(line)
        show_verdict(found)
        if step:
            state, advice = upgrade_report.describe(step)
            output.echo(state)
            output.echo(f"  → {advice}")
        for warning in warnings:
            click.echo(output.styled(printable(f"warning: {warning}"), output.DOUBTFUL))
    objection = ""
    if not is_in_time:
        objection = f"still waiting after {wait_s:g} s: do not stop a server"
    elif wait_s is not None:
        strength = fault_tolerance.strength(diagnosis.seats_of(views))
        if strength.survives < 1:
            objection = f"{strength.describe()}, so stopping a voter stops all writes"
        elif not found.healthy:
            output.note(f"one more server may be stopped: {strength.describe()}")
    if objection:
        output.note(objection)
    if not found.serving or objection:
        click.get_current_context().exit(exits.UNAVAILABLE)


def _show_cluster(answers: Sequence[ask.Answer]) -> None:
    if names := sorted({fields_of(it).get("cluster_name", "") for it in answers} - {""}):
        output.echo(f"cluster name: {', '.join(names)}")
    if history := _history(answers):
        written = f" ({output.moment(history['wall_ms'])})" if history["wall_ms"] else ""
        output.echo(f"history reaches back to revision {history['revision']}{written}")


async def _wait(target: Target, wait_s: float, progress: Progress) -> tuple[list[ask.Answer], bool]:
    """Poll until ``StatusWait`` ends the wait. Return the last answers, and False on a timeout."""
    # Shorten the timeout so that a request cannot overrun the wait by much. The loop retries.
    target = replace(target, timeout_s=min(target.timeout_s, ask.PATIENCE_S))
    wait, noted = StatusWait(_now_ms(), round(wait_s * 1_000)), list[str]()
    while True:
        asked_ms = _now_ms()
        answers = await gather(target, requests.STATUS)
        pending = wait.observe([NodeView.of(answer) for answer in answers], asked_ms)
        if pending is None:
            return answers, True
        has_failed = pending.is_obstacle and _now_ms() >= wait.deadline_ms
        # Print each cause once, because causes may alternate. On failure, repeat the final cause if
        # necessary, so that it is the last one printed.
        if pending.cause not in (noted[-1:] if has_failed else noted):
            progress.note(f"waiting: {pending.cause}")
            noted.append(pending.cause)
        if has_failed:
            return answers, False
        await asyncio.sleep(_WAIT_PAUSE_S)


def _now_ms() -> int:
    return time.monotonic_ns() // 1_000_000


def _as_json(answers: Sequence[ask.Answer], found: Diagnosis) -> dict[str, Any]:
    return {
        "serving": found.serving,
        "healthy": found.healthy,
        "leader": found.leader or None,
        "headline": found.headline,
        "reasons": list(found.reasons),
        "advice": list(found.advice),
        "history": _history(answers),
        "nodes": [
            {"address": answer.address, "error": answer.error or None, **plain(fields_of(answer))}
            for answer in answers
        ],
    }


def _history(answers: Sequence[ask.Answer]) -> dict[str, Any] | None:
    """The start of the history on the most up-to-date server. A lagging server may still report
    history that the others have dropped."""
    told = [fields for fields in map(fields_of, answers) if fields.get("history")]
    if len({it["cluster"] for it in told}) != 1:
        return None
    return dict(max(told, key=lambda it: it["applied"])["history"])


def fields_of(answer: ask.Answer) -> dict[str, Any]:
    return dict(answer.body[0]) if answer.body else {}


def plain(value: Any) -> Any:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [plain(item) for item in value]
    return value


def _table(views: Sequence[NodeView], found: Diagnosis) -> output.Table:
    tls = ("tls", "expires") if any(view.tls for view in views) else ()
    counts = ("term", "applied", "sessions", "watches")
    table = output.Table(("server", "address", "role", *counts, "uptime", "version", *tls))
    observers = {member.id for member in status_views.members_of(views) if member.observer}
    removed = status_views.removed(views) if found.serving else []
    for view in views:
        if not view.is_up:
            table.add(
                "-", view.address, output.Cell(view.error, output.BAD), *[""] * (6 + len(tls))
            )
            continue
        leads = view.id == found.leader and view.id in found.ready
        role = "observer" if view.id in observers else view.role
        if view.address in found.duplicates:
            leads, role = False, f"{view.role} (duplicate id)"
        elif view.id in removed:
            role = "removed"
        elif view.id in found.outsiders:
            role = "not a member"
        elif view.id in found.unfit:
            role += f" ({diagnosis.why_unfit(view)})"
        elif found.serving and view.id not in found.ready:
            role += " (not ready)"
        uptime = output.elapsed(view.uptime_ms)
        figures = (view.term, view.applied, view.sessions, view.watches, uptime)
        table.add(
            view.id,
            view.address,
            output.Cell("leader" if leads else role, output.GOOD if leads else None),
            *(figures if view.has_started else ["-"] * len(figures)),
            view.version,
            *(tls_report.cells(view) if tls else ()),
        )
    return table


def show_verdict(found: Diagnosis) -> None:
    colour = output.GOOD if found.healthy else output.DOUBTFUL if found.serving else output.BAD
    click.echo(output.styled(printable(found.headline), output.BAD if found.has_rival else colour))
    for reason in found.reasons:
        output.echo(f"  {reason}")
    for advice in found.advice:
        output.echo(f"  → {advice}")


@dataclass(frozen=True, slots=True)
class DigestView:
    """One replica's hexadecimal digests, by log index."""

    address: str
    applied: int
    digests: dict[int, str]

    @classmethod
    def of(cls, answer: ask.Answer) -> DigestView | None:
        if answer.body is None:
            return None
        applied, digest, samples = answer.body[:3]
        found = {int(index): _hexadecimal(sample) for index, sample in samples}
        return cls(answer.address, int(applied), {**found, int(applied): _hexadecimal(digest)})


def _hexadecimal(digest: int | str) -> str:
    return digest if isinstance(digest, str) else f"{digest:016x}"


def compare_digests(views: Sequence[DigestView]) -> tuple[list[int], list[int]]:
    """Return two sorted lists: the indexes at which the digests agree, and those at which they
    differ. An index that only one view has is ignored."""
    seen: defaultdict[int, list[str]] = defaultdict(list)
    for view in views:
        for index, digest in view.digests.items():
            seen[index].append(digest)
    shared = {index: digests for index, digests in seen.items() if len(digests) > 1}
    agreed = sorted(index for index, digests in shared.items() if len(set(digests)) == 1)
    return agreed, sorted(shared.keys() - set(agreed))


@dataclass(frozen=True, slots=True)
class Comparison:
    agreed: list[int]
    """The indexes at which every member that answered has the same digest."""
    differing: list[int]
    read: list[int]
    unread: list[int]
    """The ids of the members whose digest could not be read."""

    @classmethod
    def of(cls, members: Sequence[int], views: Mapping[int, DigestView]) -> Comparison:
        found = [views[member] for member in members if member in views]
        _, differing = compare_digests(found)
        shared = set.intersection(*(set(view.digests) for view in found)) if found else set()
        read = [member for member in members if member in views]
        return cls(sorted(shared - set(differing)), differing, read, sorted({*members} - {*read}))

    @property
    def agree(self) -> bool | None:
        """Whether all members have the same digest, or None if unknown."""
        if self.differing:
            return False
        return True if self.agreed and not self.unread else None


@click.command("digest")
@context.data_options
def digest_command(target: Target) -> None:
    r"""Compare the replicas' data by digest.

    Digests are compared at every log index for which at least two members have one. The command
    succeeds only if all members agree at one index.

    \b
    Exit codes:
      0   all replicas agree
      1   replicas differ
      69  a member could not be read or compared
      78  the servers belong to different clusters
    """
    answers, found = context.run(_compare(target))
    if target.as_json:
        output.json_line(_digest_fields(answers, found))
    else:
        _digest_table(answers).show()
        _digest_verdict(found)
    if not found.agree:
        click.get_current_context().exit(exits.REFUSED if found.differing else exits.UNAVAILABLE)


async def _compare(target: Target) -> tuple[list[ask.Answer], Comparison]:
    """Compare digests. Under load the replicas may share no index, so retry up to the timeout."""
    deadline_s = time.monotonic() + target.timeout_s
    while True:
        statuses = await gather(target, requests.STATUS)
        answers = await _ask_again(target, statuses, requests.DIGEST)
        nodes = [NodeView.of(answer) for answer in statuses]
        views = zip(nodes, map(DigestView.of, answers), strict=True)
        extra = status_views.duplicates(nodes)
        found = Comparison.of(
            [member.id for member in status_views.members_of(nodes)],
            {node.id: view for node, view in views if view is not None and node not in extra},
        )
        if found.agreed or found.differing or not found.read or time.monotonic() >= deadline_s:
            return answers, found
        await asyncio.sleep(_DIGEST_PAUSE_S)


def _digest_fields(answers: Sequence[ask.Answer], found: Comparison) -> dict[str, Any]:
    nodes = []
    for answer in answers:
        view = DigestView.of(answer)
        fields = {"applied": view.applied, "digest": view.digests[view.applied]} if view else {}
        nodes.append({"address": answer.address, "error": answer.error or None, **fields})
    return {
        "agree": found.agree,
        "compared_at": found.agreed if len(found.read) > 1 else [],
        "unread": found.unread,
        "nodes": nodes,
    }


def _digest_table(answers: Sequence[ask.Answer]) -> output.Table:
    table = output.Table(("address", "applied", "digest"))
    for answer in answers:
        view = DigestView.of(answer)
        if view is None:
            table.add(answer.address, "", output.Cell(answer.error, output.BAD))
        else:
            table.add(view.address, view.applied, view.digests[view.applied])
    return table


def _digest_verdict(found: Comparison) -> None:
    count = len(found.read)
    if found.differing:
        text = f"the replicas differ at index {found.differing[0]}"
    elif not count:
        text = "nothing was compared: no member answered"
    elif not found.agreed:
        text = "not compared: the replicas have no digest at the same index; see `coord status`"
    elif found.unread:
        servers = servers_listed(found.unread)
        rest = f"the others agree at index {found.agreed[-1]}"
        text = f"{servers} could not be read; {rest if count > 1 else 'nothing was compared'}"
    elif count == 1:
        text = "the cluster has one replica, so there is nothing to compare"
    else:
        text = f"the replicas agree at index {found.agreed[-1]}"
    click.echo(output.styled(text, output.GOOD if found.agree else output.BAD))
