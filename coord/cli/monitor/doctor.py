"""``coord doctor``: collect the servers' diagnostics and check them."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import sys
import textwrap
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Final

import click

from coord.cli.cluster.poller import Poller
from coord.cli.cluster.reports import Report
from coord.cli.cluster.status import poll_past_stall
from coord.cli.common import context, exits, output
from coord.cli.common.context import Opener, Target
from coord.cli.monitor import checks
from coord.cli.monitor.checks import CRITICAL, LEVELS, NOT_CHECKED, OK, WARNING, Result
from coord.model.errors import CoordError
from coord.model.requests import DIAGNOSTICS
from coord.model.text import printable, servers_listed

PROBE_S: Final = 3.0
_COLOURS: Final = {
    OK: output.GOOD, NOT_CHECKED: None, WARNING: output.DOUBTFUL, CRITICAL: output.BAD
}  # fmt: skip
_LEVEL_COLUMNS: Final = 13
_NAME_COLUMNS: Final = 14


@click.command("doctor")
@click.option(
    "--fail-on",
    type=click.Choice(LEVELS[1:]),
    default=WARNING,
    show_default=True,
    help="Exit with 1 if a result is at least this severe.",
)
@click.option(
    "--skip",
    type=click.Choice(list(checks.CHECKS)),
    multiple=True,
    metavar="CHECK",
    help=f"Leave out a check; may be repeated. The checks are {', '.join(checks.CHECKS)}.",
)
@click.option("-q", "--quiet", is_flag=True, help="Print only the results that reach --fail-on.")
@context.data_options
def doctor_command(target: Target, fail_on: str, skip: Sequence[str], *, quiet: bool) -> None:
    """Check every server for problems, and suggest a remedy for each.

    One reachable member is enough: it fetches the reports of its connected peers. On an idle
    cluster, a few sessions are opened and closed to time the disks. No znode is changed. Settings
    are compared between servers, but the values of secrets are not.

    With --json, it prints the worst `level`, the `servers`, and `results`, each of which has a
    `check`, `level`, `message`, `remedy` and `servers`.

    The first exit code that applies is used: 69 if the cluster has no quorum or is unreachable, 1
    if a result reaches --fail-on, 69 if a server could not be examined. The last case is ignored
    with --fail-on critical or --skip members.
    """
    opener = None if "disk-latency" in skip else context.opener()
    reports = context.run(_collect(target, opener))
    results = checks.examine(reports, skip)
    worst = max(
        (it.level for each in results.values() for it in each), key=LEVELS.index, default=OK
    )
    if quiet:
        results = {
            name: [it for it in each if LEVELS.index(it.level) >= LEVELS.index(fail_on)]
            for name, each in results.items()
        }
    if target.as_json:
        output.json_line({
            "level": worst,
            "servers": [
                {"id": it.id or None, "address": it.address, "via": it.via or None,
                 "error": it.error or None}
                for it in reports
            ],
            "results": [{"check": name, **asdict(it)} for name in results for it in results[name]],
        })  # fmt: skip
    else:
        _show(results, [report.id for report in reports if report.id])
        if not quiet:
            output.echo("")
            output.echo(_summary(results))
    if not checks.health(reports).serving:
        click.get_current_context().exit(exits.UNAVAILABLE)
    if LEVELS.index(worst) >= LEVELS.index(fail_on):
        click.get_current_context().exit(exits.REFUSED)
    unexamined = [report.id for report in reports if report.id and not report.details]
    if unexamined and fail_on != CRITICAL and "members" not in skip:
        output.note(f"{servers_listed(unexamined)} could not be examined")
        click.get_current_context().exit(exits.UNAVAILABLE)


async def _collect(target: Target, opener: Opener | None) -> list[Report]:
    with contextlib.closing(Poller(target, DIAGNOSTICS)) as poller:
        reports = await poll_past_stall(poller, poller.poll, target.timeout_s)
        if opener and any(map(checks.lacks_log_writes, reports)) and checks.health(reports).serving:
            await _write_to_log(target, opener, reports)
        # Poll again: connecting and logging in may have distorted the first clock offsets. Asking
        # all servers at once also makes their log positions comparable.
        return list(await asyncio.gather(*map(poller.again, reports)))


async def _write_to_log(target: Target, opener: Opener, reports: Sequence[Report]) -> None:
    """Generate log writes by opening and closing sessions, which needs no ACL. Each session causes
    two writes."""
    address = next(report.address for report in reports if report.status and not report.via)
    # If this fails, the disk latency may be reported as not checked.
    with contextlib.suppress(CoordError, TimeoutError):
        async with asyncio.timeout(min(target.timeout_s, PROBE_S)):
            for _ in range(checks.LOG_WRITES_MIN * 3 // 4):
                async with opener(replace(target, hosts=address)):
                    pass


def _show(results: Mapping[str, Sequence[Result]], everyone: Sequence[int]) -> None:
    """Print the results. A cause that prevents several checks is printed once."""
    rows = [(name, result) for name, each in results.items() for result in each]
    skipped = Counter(result for _, result in rows if result.level == NOT_CHECKED)
    rows = [(name, result) for name, result in rows if skipped[result] < 2]
    rows += [(f"{count} checks", result) for result, count in skipped.items() if count > 1]
    for name, result in rows:
        is_general = not result.servers or (result.level == OK and list(result.servers) == everyone)
        about = "" if is_general else f"{servers_listed(result.servers)}: "
        lines = _wrapped(about + result.message, "")
        if result.remedy:
            lines += _wrapped(f"→ {result.remedy}", "  ")
        level = result.level.replace("-", " ").ljust(_LEVEL_COLUMNS)
        click.echo(
            f"{output.styled(level, _COLOURS[result.level])}{name:{_NAME_COLUMNS}}{lines[0]}"
        )
        for line in lines[1:]:
            click.echo(" " * (_LEVEL_COLUMNS + _NAME_COLUMNS) + line)


def _wrapped(text: str, indent: str) -> list[str]:
    """Escape ``text`` and wrap it. Piped output stays unwrapped, for grep."""
    if not sys.stdout.isatty():
        return [printable(text)]
    width = max(30, shutil.get_terminal_size().columns - _LEVEL_COLUMNS - _NAME_COLUMNS)
    return textwrap.wrap(
        printable(text), width, subsequent_indent=indent, break_on_hyphens=False
    ) or [""]


def _summary(results: Mapping[str, Sequence[Result]]) -> str:
    levels = [each[0].level for each in results.values()]
    names = {
        CRITICAL: "critical",
        WARNING: "with warnings",
        NOT_CHECKED: "incomplete",
        OK: "passed",
    }
    counts = [f"{levels.count(level)} {name}" for level, name in names.items() if level in levels]
    return f"{len(levels)} checks: {', '.join(counts)}"
