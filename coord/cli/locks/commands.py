"""``coord elect`` and ``coord lock``: run a command as the leader or lock holder."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, TypeVar

import click

from coord.agent.jobs.holding import hold_environment, run_while_held
from coord.agent.jobs.job import inherited_environment
from coord.cli.common import context, exits, output, report, signals
from coord.cli.common.arguments import path_argument
from coord.cli.common.context import Target
from coord.cli.locks.job import Command, SignalState
from coord.model.errors import CoordError, OperationTimeoutError

if TYPE_CHECKING:
    from coord_client import Client
    from coord_client.recipes import Hold

F = TypeVar("F", bound=Callable[..., Any])

GRACE_S = 3.0
"""Time for a command to end by itself; a session of 10 s leaves the rest for running."""

GRACE_MAX_S = context.SESSION_TIMEOUT_S / 2
"""A session is renewed every third of its timeout: with two thirds, healthy commands would end."""


@dataclass(frozen=True, slots=True)
class Job:
    """What to run under which hold."""

    path: str
    role: str
    argv: tuple[str, ...]
    identity: str
    wait_s: float | None
    grace_s: float
    again: bool

    @property
    def subject(self) -> str:
        """The lock or leadership, as messages name it."""
        return f"{'leadership of' if self.role == 'leader' else 'lock'} {self.path}"


def default_identity() -> str:
    """How others see this process: its host and process id."""
    return f"{socket.gethostname()}:{os.getpid()}"


def hold_options(function: F) -> F:
    """What both commands take."""
    for decorate in (
        click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED),
        path_argument,
        click.option(
            "--identity",
            default=default_identity,
            show_default="host:pid",
            help="Name that other clients see for this process.",
        ),
        click.option(
            "--wait",
            "wait_s",
            type=click.FloatRange(min=0),
            metavar="SECONDS",
            help="Exit with code 75 after waiting this long; 0 tries once. Default: no limit.",
        ),
        click.option(
            "--grace",
            "grace_s",
            type=click.FloatRange(min=0.5, max=GRACE_MAX_S),
            default=GRACE_S,
            show_default=True,
            metavar="SECONDS",
            help="Time between SIGTERM and SIGKILL when coord has to terminate processes.",
        ),
        click.option(
            "--again",
            is_flag=True,
            help="If the lock or leadership is lost, wait for it and run COMMAND again."
            " Also wait for a cluster that is down at startup.",
        ),
    ):
        function = decorate(function)
    return function


@click.command("elect")
@hold_options
@context.data_options
def elect_command(
    target: Target,
    path: str,
    command: tuple[str, ...],
    identity: str,
    wait_s: float | None,
    grace_s: float,
    again: bool,
) -> None:
    r"""Run COMMAND as the leader of the election at PATH.

    Waits to be elected, runs COMMAND and forwards signals to it. When COMMAND exits, any
    processes that it left running are terminated before the leadership is released. On
    systems other than Linux, this covers only COMMAND's process group.

    If the session is about to expire, because the cluster is unreachable or coord is
    suspended (Ctrl-Z), COMMAND and its descendants get SIGTERM and then SIGKILL. If the
    leadership is already lost or coord is killed, they get SIGKILL at once.

    Put -- before COMMAND if it has options.

    \b
    Environment of COMMAND:
      COORD_TOKEN  fencing token, greater for each new leader
      COORD_ROLE   leader
      COORD_PATH   PATH
      COORD_GUARD  znode to guard transactions with, for example
                   coord txn "guard $COORD_GUARD $COORD_TOKEN" 'set /jobs/state done'
      COORD_HOSTS  the value of --hosts

    \b
    The exit code is that of COMMAND, or:
      75     the leadership was lost, or not obtained within --wait
      126    COMMAND could not be executed
      127    COMMAND was not found
      128+N  COMMAND was killed by signal N
    """
    _finish(target, Job(path, "leader", command, identity, wait_s, grace_s, again))


@click.command("lock")
@hold_options
@context.data_options
def lock_command(
    target: Target,
    path: str,
    command: tuple[str, ...],
    identity: str,
    wait_s: float | None,
    grace_s: float,
    again: bool,
) -> None:
    r"""Run COMMAND while holding the lock at PATH.

    Waits for the lock, runs COMMAND and forwards signals to it. When COMMAND exits, any
    processes that it left running are terminated before the lock is released. On
    systems other than Linux, this covers only COMMAND's process group.

    If the session is about to expire, because the cluster is unreachable or coord is
    suspended (Ctrl-Z), COMMAND and its descendants get SIGTERM and then SIGKILL. If the
    lock is already lost or coord is killed, they get SIGKILL at once.

    Put -- before COMMAND if it has options.

    \b
    Environment of COMMAND:
      COORD_TOKEN  fencing token, greater for each new holder
      COORD_ROLE   holder
      COORD_PATH   PATH
      COORD_GUARD  znode to guard transactions with, for example
                   coord txn "guard $COORD_GUARD $COORD_TOKEN" 'set /jobs/state done'
      COORD_HOSTS  the value of --hosts

    \b
    The exit code is that of COMMAND, or:
      75     the lock was lost, or not obtained within --wait
      126    COMMAND could not be executed
      127    COMMAND was not found
      128+N  COMMAND was killed by signal N
    """
    _finish(target, Job(path, "holder", command, identity, wait_s, grace_s, again))


def _finish(target: Target, job: Job) -> None:
    target = replace(target, background=job.again and job.wait_s != 0)
    code = context.call(target, lambda client: work(client, target, job))
    click.get_current_context().exit(code)


async def work(client: Client, target: Target, job: Job) -> int:
    """Obtain, run, release; the exit code. A signal ends the wait or reaches the command."""
    inherited = SignalState.current()
    with signals.signals() as arrived:
        while True:
            hold = await _obtain(client, job, arrived)
            if isinstance(hold, int):
                return hold
            hold.defer_release()
            try:
                code = await _run(hold, target, job, arrived, inherited)
            finally:
                await _release(hold, job, min(target.timeout_s, client.cleanup_wait_s))
            if code is not None:
                return code
            if arrived.has_stop or not job.again:
                return exits.TEMPORARY


async def _obtain(client: Client, job: Job, arrived: asyncio.Queue[int]) -> Hold | int:
    """The hold, or the exit code that ends the command."""
    from coord_client.recipes import ForeignPathError, LeaderElection, Lock

    recipe: Lock
    if job.role == "leader":
        recipe = LeaderElection(client, job.path, job.identity)
    else:
        recipe = Lock(client, job.path, job.identity.encode())
    # Without time to wait there must still be time to ask.
    wanted = recipe.acquire_nowait() if job.wait_s == 0 else recipe.acquire(job.wait_s)
    acquiring: asyncio.Task[Hold | None] = asyncio.create_task(wanted)
    asked = asyncio.create_task(arrived.get())
    both: set[asyncio.Task[Any]] = {acquiring, asked}
    try:
        await asyncio.wait(both, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in both:
            task.cancel()
        await asyncio.gather(*both, return_exceptions=True)
    if acquiring.cancelled():
        return exits.of_signal(asked.result())
    if not asked.cancelled():
        arrived.put_nowait(asked.result())  # It came with the hold: the command hears of it.
    if client.failure is not None:
        raise client.failure
    try:
        hold = acquiring.result()
    except OperationTimeoutError:
        output.note(f"coord: {job.subject} not obtained: timed out")
        return exits.TEMPORARY
    except ForeignPathError as error:
        report.error(error)
        return exits.REFUSED
    if hold is None:
        output.note(f"coord: {job.subject} not obtained: another client holds it or is waiting")
        return exits.TEMPORARY
    return hold


def environment_of(hold: Hold, target: Target, job: Job) -> dict[str, str]:
    """The command's environment."""
    return {
        **inherited_environment(),
        **hold_environment(hold, job.path, job.role),
        "COORD_HOSTS": target.hosts,
    }


async def _run(
    hold: Hold, target: Target, job: Job, arrived: asyncio.Queue[int], inherited: SignalState
) -> int | None:
    """The command's exit code, or None if the hold was lost."""
    if target.as_json:
        output.json_line({"event": "held", "path": job.path, "token": hold.token})
    environment = environment_of(hold, target, job)
    command = Command(job.argv, environment, inherited, lambda: hold.remaining_s, job.grace_s)
    try:
        await command.start()
        code = await run_while_held(command, lost=hold.wait_lost(), signals=arrived)
    except FileNotFoundError:
        return _not_started(job.argv, "command not found", exits.NOT_FOUND)
    except OSError as error:
        return _not_started(job.argv, error.strerror or str(error), exits.NOT_EXECUTABLE)
    if code is None and command.helper_died:
        output.note(f"coord: command killed: a guardian process for {job.subject} died")
    elif code is None:
        output.note(f"coord: command terminated: {job.subject} was lost or about to expire")
    return code


def _not_started(argv: Sequence[str], reason: str, code: int) -> int:
    output.note(f"coord: {argv[0]}: {reason}")
    return code


async def _release(hold: Hold, job: Job, wait_s: float) -> None:
    """Release now, so that the next client need not wait for the session to end."""
    try:
        await hold.release(wait_s)
    except CoordError as error:
        output.note(f"coord: {job.subject} will be released when the session ends: {error}")
