"""``coord cron``: run a scheduled command on one host, start a run now, or show the history."""

from __future__ import annotations

import itertools
import re
import socket
import time
from dataclasses import asdict
from typing import Any, Final

import click

from coord.agent.cron import task
from coord.agent.tasks import Task
from coord.cli.agent.runner import TaskCommand
from coord.cli.common import context, output, parsing
from coord.cli.common.arguments import DURATION, path_argument
from coord.model.errors import BadArgumentsError, ConfigError, NoNodeError
from coord.model.text import printable
from coord_client import Client
from coord_client.recipes.scheduling.history import KEEP_MAX, History, RunRecord
from coord_client.recipes.scheduling.request import request_run
from coord_client.recipes.scheduling.schedule import Schedule
from coord_client.recipes.scheduling.store import directory_of, read_history

OVERDUE_S: Final = 60.0
"""A run that is still unrecorded this long after it was due is shown as missed."""

_COLOURS: Final = {"succeeded": output.GOOD, "running": None, "skipped": output.DOUBTFUL}


def parse_schedule(expression: str, timezone: str) -> Schedule:
    try:
        return Schedule.parse(expression, timezone)
    except BadArgumentsError as error:
        raise ConfigError(re.sub(r"^timezone", "--timezone", str(error))) from None


async def _history_of_job(client: Client, path: str) -> History:
    history = await read_history(client, path)
    if not history.schedule:
        raise NoNodeError(f"there is no cron job at {path}")
    return history


@click.command("cron", options_metavar="--history [OPTIONS]")
@click.option("--history", is_flag=True, expose_value=False, help="Show the history.")
@path_argument
@context.data_options
def history_command(target: context.Target, path: str) -> None:
    """Show the recorded runs of the command or Python function at PATH, oldest first."""
    history = context.call(target, lambda client: _history_of_job(client, path))
    schedule, now = parse_schedule(history.schedule, history.timezone), time.time()
    # Add the missed runs that nobody recorded, as when all hosts are down.
    if overdue := history.missed(schedule, now - OVERDUE_S):
        history = history.add([overdue], KEEP_MAX)
    if target.as_json:
        for run in history.runs:
            output.json_line(asdict(run))
        return
    output.echo(f"Schedule: {schedule.expression} ({schedule.timezone})")
    output.echo(f"Next run: {schedule.show(next(schedule.after(max(now, history.settled))))}")
    output.echo("")
    table = output.Table(("DUE", "STATUS", "HOST", "DURATION", "DETAILS"))
    for run in history.runs:
        status = output.Cell(run.status, _COLOURS.get(run.status, output.BAD))
        duration = "" if run.duration_s is None else output.elapsed(run.duration_s * 1_000)
        due = schedule.show(run.scheduled)
        table.add(due, status, run.host or "", duration, run.describe(schedule))
    if history.runs:
        table.show()
    else:
        output.echo("No runs yet.")


@click.command("cron", options_metavar="--run-now [OPTIONS]")
@click.option("--run-now", is_flag=True, expose_value=False, help="Start a run now.")
@path_argument
@context.data_options
def run_now_command(target: context.Target, path: str) -> None:
    """Have one of the hosts of the job at PATH run its command or Python function now.

    Returns once the run has started; coord cron --history PATH shows its result. The request waits
    for an active run to end, unless the job allows overlap. If no run starts within --timeout, the
    command tries to withdraw the request, and fails.
    """

    async def ask(client: Client) -> RunRecord:
        await _history_of_job(client, path)
        return await request_run(directory_of(client, path), target.timeout_s)

    run = context.call(target, ask)
    if target.as_json:
        output.json_line(asdict(run))
    else:
        output.echo(f"Started a run of {path} on {printable(run.host or '')}.")


class CronCommand(TaskCommand):
    def make_context(
        self, info_name: str | None, args: list[str], parent: Any = None, **extra: Any
    ) -> click.Context:
        forms = {"--history": history_command, "--run-now": run_now_command}
        for argument in itertools.takewhile(lambda each: each != "--", args):
            if argument in forms:
                parsing.add_checks(forms[argument])
                return forms[argument].make_context(info_name, args, parent, **extra)
        return super().make_context(info_name, args, parent, **extra)


@click.command("cron", cls=CronCommand)
@click.argument("schedule")
@path_argument
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option(
    "--timezone",
    default="UTC",
    show_default=True,
    metavar="ZONE",
    help="Time zone of SCHEDULE, such as Europe/Paris.",
)
@click.option(
    "--overlap",
    type=click.Choice(["skip", "allow"]),
    default="skip",
    show_default=True,
    help="What to do with a run that is due while an earlier one is active on any host. With skip,"
    " a run is terminated if its host's session is about to expire.",
)
@click.option(
    "--max-delay",
    "max_delay_s",
    type=DURATION,
    default="1m",
    show_default=True,
    help="How late a run may start, for example after an outage. A later one is missed.",
)
@click.option(
    "--max-runtime",
    "max_runtime_s",
    type=DURATION,
    help="Terminate a run after this long. Default: no limit.",
)
@click.option(
    "--grace",
    "grace_s",
    type=DURATION,
    default="3s",
    show_default=True,
    help="Time between SIGTERM and SIGKILL when a run is terminated.",
)
@click.option("--keep", default=50, show_default=True, metavar="N", help="History entries to keep.")
@click.option(
    "--identity",
    default=socket.gethostname,
    show_default="host name",
    help="Name of this host in the history.",
)
def cron_command(schedule: str, timezone: str, overlap: str, **rest: Any) -> Task:
    r"""Run COMMAND on SCHEDULE, on one of the hosts that use PATH.

    Start the same command on several hosts. Results and missed runs are recorded below PATH. Unless
    this history is deleted, or rewound after a clock jump, each scheduled run starts on at most one
    host and is never retried.

    SCHEDULE is 'MINUTE HOUR DAY MONTH WEEKDAY' as in crontab(5), optionally preceded by SECOND,
    or @hourly, @daily, @weekly, @monthly, @yearly, or an interval such as '@every 90s'.

    \b
    Examples:
      coord cron '30 2 * * *' /cron/backup -- backup.sh --full
      coord cron --history /cron/backup     # show the recorded runs
      coord cron --run-now /cron/backup     # have one of the hosts start a run now

    \b
    A run in the history is running, succeeded, failed, or:
      timed_out  terminated after --max-runtime
      stopped    terminated, as when coord stopped or lost the cluster
      lost       its host's session ended without a result
      skipped    due while an earlier run was active
      missed     no host could start it in time

    \b
    Environment of COMMAND:
      COORD_SCHEDULED  when the run was due, such as 2030-01-31T02:30:00Z
      COORD_TOKEN      fencing token, greater for each run
                       unless a restore lowers it
      COORD_GUARD      znode to guard transactions with, as for coord lock
      COORD_PATH       PATH
      COORD_HOSTS      the value of --hosts
    """
    parsed = parse_schedule(schedule, timezone)
    settings = task.CronSettings(parsed, allow_overlap=overlap == "allow", **rest)
    return Task(task.run, settings, program=settings.command[0])
