"""``coord elect`` and ``coord lock``: run a command as the leader or lock holder."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import click

from coord.agent.checks import Check, Monitor
from coord.agent.failover import handover
from coord.agent.jobs.holding import hold_environment, run_while_held
from coord.agent.jobs.job import inherited_environment
from coord.cli.agent import election_options as options
from coord.cli.agent.runner import run_task
from coord.cli.common import context, exits, output, report, signals, tls
from coord.cli.common.arguments import path_argument
from coord.cli.common.checks import check_options
from coord.cli.common.context import Target
from coord.cli.data.revert.undo import command_line
from coord.cli.locks.job import Command, SignalState
from coord.model.errors import ConfigError, CoordError, OperationTimeoutError

if TYPE_CHECKING:
    from coord_client import Client
    from coord_client.recipes import Hold, Lock


@dataclass(frozen=True, slots=True)
class Job:
    """A command, and the lock or election that it runs under."""

    path: str
    role: str
    argv: tuple[str, ...]
    identity: str
    wait_s: float | None
    grace_s: float
    again: bool
    check: Check | None = None

    @property
    def subject(self) -> str:
        return f"{'leadership of' if self.role == 'leader' else 'lock'} {self.path}"


@click.command("elect")
@path_argument
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@options.identity_option
@options.grace_option
@options.waiting_options
@check_options
@options.ocf_options
@context.data_options
def elect_command(
    target: Target,
    path: str,
    command: tuple[str, ...],
    identity: str,
    wait_s: float | None,
    again: bool,
    check: Check | None,
    **rest: Any,
) -> None:
    r"""Run COMMAND as the leader of the election at PATH.

    Waits to be elected, runs COMMAND and forwards signals to it. When COMMAND exits, any
    processes that it left running are terminated before the leadership is released.

    If the session is about to expire, because the cluster is unreachable or coord is
    suspended (Ctrl-Z), COMMAND and its descendants get SIGTERM and then SIGKILL. If the
    leadership is already lost or coord is killed, they get SIGKILL at once.

    On systems other than Linux, coord terminates only COMMAND's process group.

    With a health check, coord campaigns only while the check passes. A failing check or `coord
    handover` terminates COMMAND and gives up the leadership.

    With --ocf, coord starts, monitors and stops an OCF resource instead, and campaigns until
    interrupted. To replace a leader that has crashed, it needs --fence-cmd or --assume-stopped.

    Put -- before COMMAND if it has options.

    \b
    Environment of COMMAND:
      COORD_TOKEN  fencing token, greater for each new leader
                   unless a restore lowers it
      COORD_ROLE   leader
      COORD_PATH   PATH
      COORD_GUARD  znode to guard transactions with, for example
                   coord txn "guard $COORD_GUARD $COORD_TOKEN" 'set /jobs/state done'
      COORD_HOSTS  the value of --hosts

    \b
    Unless coord itself fails, the exit code is that of COMMAND, or:
      75     the leadership was lost, given up, or not obtained within --wait
      126    COMMAND could not be executed
      127    COMMAND was not found
      128+N  signal N killed COMMAND or ended the wait
    """
    if bool(command) == (rest["ocf"] is not None):
        raise click.UsageError("give either COMMAND or --ocf")
    if not command and wait_s is not None:
        raise click.UsageError("--wait does not apply to --ocf")
    try:
        options.check_ocf_options(rest)
        task = None if command else options.elect_task(path, (), identity, check, **rest)
    except ConfigError as error:
        raise click.UsageError(str(error)) from None
    if task is not None:
        run_task(replace(target, identity=identity), task)
    else:
        job = Job(path, "leader", command, identity, wait_s, rest["grace_s"], again, check)
        _finish(target, job)


@click.command("lock")
@path_argument
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@options.identity_option
@options.grace_option
@options.waiting_options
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
    processes that it left running are terminated before the lock is released.

    If the session is about to expire, because the cluster is unreachable or coord is
    suspended (Ctrl-Z), COMMAND and its descendants get SIGTERM and then SIGKILL. If the
    lock is already lost or coord is killed, they get SIGKILL at once.

    On systems other than Linux, coord terminates only COMMAND's process group.

    Put -- before COMMAND if it has options.

    \b
    Environment of COMMAND:
      COORD_TOKEN  fencing token, greater for each new holder
                   unless a restore lowers it
      COORD_ROLE   holder
      COORD_PATH   PATH
      COORD_GUARD  znode to guard transactions with, for example
                   coord txn "guard $COORD_GUARD $COORD_TOKEN" 'set /jobs/state done'
      COORD_HOSTS  the value of --hosts

    \b
    Unless coord itself fails, the exit code is that of COMMAND, or:
      75     the lock was lost, or not obtained within --wait
      126    COMMAND could not be executed
      127    COMMAND was not found
      128+N  signal N killed COMMAND or ended the wait
    """
    _finish(target, Job(path, "holder", command, identity, wait_s, grace_s, again))


def _finish(target: Target, job: Job) -> None:
    target = replace(target, background=job.again and job.wait_s != 0, identity=job.identity)
    code = context.call(target, lambda client: work(client, target, job))
    click.get_current_context().exit(code)


async def work(client: Client, target: Target, job: Job) -> int:
    """Acquire the lock or leadership, run the command, release, and return the exit code. A stop
    signal ends the wait, or is forwarded to the running command."""
    inherited = SignalState.current()
    with signals.signals() as arrived:
        async with Monitor(job.check, _note_health) as health:
            while True:
                hold = await _obtain(client, target, job, health, arrived)
                if isinstance(hold, int):
                    return hold
                hold.defer_release()
                hold.log_as("")  # Disable the lost-lock warning: ``_run`` prints its own.
                leaving = asyncio.create_task(_wait_step_down(client, job, hold, health))
                arrived.passes_hangup = True
                try:
                    code = await _run(hold, target, job, arrived, inherited, leaving)
                finally:
                    arrived.passes_hangup = False
                    successor = "" if leaving.cancel() else leaving.result()
                    wait_s = min(target.timeout_s, client.cleanup_wait_s)
                    await _release(hold, job, successor, wait_s)
                if code is not None:
                    return code
                if arrived.has_stop or not job.again:
                    return exits.TEMPORARY


def _note_health(healthy: bool, failure: str) -> None:
    output.note("coord: the health check passes" if healthy else f"coord: unhealthy: {failure}")


async def _wait_step_down(client: Client, job: Job, hold: Hold, health: Monitor) -> str:
    """Wait for a failing check or a handover request. Return the successor, if one is named."""
    waits: list[asyncio.Task[Any]] = [asyncio.create_task(health.wait_unhealthy())]
    if job.role == "leader":
        waits.append(asyncio.create_task(handover.wait_requested(client, job.path, hold)))
    try:
        done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result() or ""
    finally:
        for each in waits:
            each.cancel()


async def _warn_of_empty_znode(client: Client, target: Target, job: Job) -> None:
    """Warn before an empty znode becomes a lock. It may be a configuration key named by mistake."""
    try:
        stat = await client.exists(job.path)
    except CoordError as error:
        if job.wait_s == 0 and isinstance(error, OperationTimeoutError):
            raise  # With --wait 0, fail now rather than time out again on the lock.
        return  # The acquisition retries or reports the error.
    if stat and not (stat.data_length or stat.num_children):
        kind = "an election" if job.role == "leader" else "a lock"
        undo = command_line(target.hosts, [job.path, ""], recursive=False, name="set")
        output.warn(
            f"the empty znode {job.path} becomes {kind}, which changes its value; if it has"
            f" another use, run this afterwards: {undo}",
            as_json=target.as_json,
        )


async def _acquire(
    client: Client, target: Target, recipe: Lock, job: Job, health: Monitor
) -> Hold | None:
    """Acquire the lock, competing for it only while the health check passes. With ``--wait 0``, try
    once, and return None if the lock is taken or the check fails."""
    from coord.agent.failover.candidate import campaign_while_fit

    if job.wait_s == 0:
        if not health.healthy and not health.failure:
            await health.wait_changed()
        if not health.healthy:
            return None
        await _warn_of_empty_znode(client, target, job)
        return await recipe.acquire_nowait()
    try:
        async with asyncio.timeout(job.wait_s):
            await _warn_of_empty_znode(client, target, job)
            if job.check is None:
                return await recipe.acquire()
            return await campaign_while_fit(
                recipe.acquire, health.wait_healthy, health.wait_unhealthy
            )
    except TimeoutError:
        raise OperationTimeoutError(f"acquire {job.path} timed out") from None


async def _next_stop(arrived: asyncio.Queue[int]) -> int:
    """Wait for SIGINT or SIGTERM. Skip SIGHUP, so that a reload does not end the wait."""
    while (number := await arrived.get()) not in signals.STOP_SIGNALS:
        pass
    return number


async def _obtain(
    client: Client, target: Target, job: Job, health: Monitor, arrived: asyncio.Queue[int]
) -> Hold | int:
    from coord_client.recipes import ForeignPathError, LeaderElection, Lock

    recipe: Lock
    if job.role == "leader":
        recipe = LeaderElection(client, job.path, job.identity)
    else:
        recipe = Lock(client, job.path, job.identity.encode())
    acquiring = asyncio.create_task(_acquire(client, target, recipe, job, health))
    asked = asyncio.create_task(_next_stop(arrived))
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
        arrived.put_nowait(asked.result())  # Keep the signal for the command.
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
        reason = "another client holds it or is waiting" if health.healthy else "unhealthy"
        output.note(f"coord: {job.subject} not obtained: {reason}")
        return exits.TEMPORARY
    return hold


def environment_of(hold: Hold, target: Target, job: Job) -> dict[str, str]:
    return {
        **inherited_environment(),
        **hold_environment(hold, job.path, job.role),
        **tls.environment_of(target.tls),
        "COORD_HOSTS": target.hosts,
    }


async def _run(
    hold: Hold,
    target: Target,
    job: Job,
    arrived: asyncio.Queue[int],
    inherited: SignalState,
    leaving: asyncio.Task[str],
) -> int | None:
    """Run the command. Return its exit code, or None if coord ended it, as after a lost lock."""
    if target.as_json:
        output.json_line({"event": "held", "path": job.path, "token": hold.token})
    environment = environment_of(hold, target, job)
    command = Command(
        job.argv,
        environment,
        inherited,
        lambda: hold.remaining_s,
        job.grace_s,
        is_alone=job.check is None or job.check.cmd is None,
    )
    try:
        await command.start()
        leaving.add_done_callback(lambda _: command.terminate())
        code = await run_while_held(command, lost=hold.wait_lost(), signals=arrived)
    except FileNotFoundError:
        return _not_started(job.argv, "command not found", exits.NOT_FOUND)
    except OSError as error:
        return _not_started(job.argv, error.strerror or str(error), exits.NOT_EXECUTABLE)
    if code is None and command.helper_died:
        output.note(f"coord: command killed: a guardian process for {job.subject} died")
    elif code is None and leaving.done():
        output.note(f"coord: command terminated: giving up the {job.subject}")
    elif code is None:
        output.note(f"coord: command terminated: {job.subject} was lost or about to expire")
    return code


def _not_started(argv: Sequence[str], reason: str, code: int) -> int:
    output.note(f"coord: {argv[0]}: {reason}")
    return code


async def _release(hold: Hold, job: Job, successor: str, wait_s: float) -> None:
    """Release now, so that the next client need not wait for the session to end."""
    if successor:
        with contextlib.suppress(CoordError):  # Fall back to a plain release.
            await hold.hand_over(successor, wait_s)
    try:
        await hold.release(wait_s)
    except CoordError as error:
        output.note(f"coord: {job.subject} will be released when the session ends: {error}")
