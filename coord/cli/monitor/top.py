"""``coord top``: poll every server's activity and show it."""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import sys
import time
from collections.abc import AsyncIterator, Sequence
from itertools import count as counting

import click

from coord.cli.cluster.poller import Poller
from coord.cli.cluster.reports import Report
from coord.cli.common import context, output
from coord.cli.common.arguments import DurationType
from coord.cli.common.context import Target
from coord.cli.monitor import checks, layout, rates
from coord.cli.monitor.screen import Screen
from coord.model.errors import ConnectionLostError
from coord.model.requests import ACTIVITY


@click.command("top")
@click.option(
    "--interval",
    "interval_s",
    type=DurationType(low_s=0.2, high_s=3_600),
    default=2.0,
    show_default=True,
    metavar="DURATION",
    help="Time between updates.",
)
@click.option(
    "--count", type=click.IntRange(min=1), metavar="N", help="Print N updates, then exit."
)
@context.data_options
def top_command(target: Target, interval_s: float, count: int | None) -> None:
    """Show live request rates, latency, lag, and the busiest paths and clients.

    On a terminal the view fills the screen; press q to quit. With --count or --json, or in a pipe,
    updates are printed one after another. Rates of paths and clients are estimated from a sample.
    Except in the list of paths, a transaction counts as one write, and so does opening, resuming
    or closing a session. Latencies are measured inside the server, and rounded to the bound of a
    histogram bucket.

    A client is all the connections that share a host, client name and user. The user is "?" if you
    are not an operator. With --json, a client's address, session and server are those of one of its
    connections, the busiest on the server that it uses most.

    Exits with 69 if no server answers at the start.
    """
    with output.until_pipe_closes():
        context.run(_run(target, interval_s, count))


async def _run(target: Target, interval_s: float, count: int | None) -> None:
    arguments = {"interval_ms": round(interval_s * 1_000)}
    with contextlib.closing(Poller(target, ACTIVITY, arguments)) as poller:
        reports = await poller.poll()
        if not any(report.status for report in reports):
            found = checks.health(reports)
            text = "; ".join([found.headline, *found.reasons, *found.advice])
            raise ConnectionLostError(text, definite=True)
        frames = _frames(poller, reports, interval_s, count)
        is_terminal = sys.stdout.isatty() and os.environ.get("TERM") not in ("dumb", "unknown")
        if is_terminal and count is None and not target.as_json:
            await Screen().run(frames)
            return
        async for frame in frames:
            if target.as_json:
                output.json_line(frame)
            else:
                columns = shutil.get_terminal_size().columns if is_terminal else None
                click.echo("".join(f"{line.text}\n" for line in layout.lines_of(frame, columns)))


async def _frames(
    poller: Poller, before: Sequence[Report], interval_s: float, count: int | None
) -> AsyncIterator[rates.Frame]:
    polled_s = time.monotonic()
    for _ in counting() if count is None else range(count):
        await asyncio.sleep(polled_s + interval_s - time.monotonic())
        polled_s = time.monotonic()
        now = await poller.poll()
        yield rates.frame_of(before, now, int(time.time() * 1_000))
        before = now
