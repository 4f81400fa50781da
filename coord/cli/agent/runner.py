"""Run an agent task as a command: connect, print its events and stop it on a signal."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TextIO

import click

from coord.agent.failover.session import OPEN_CLIENT
from coord.agent.tasks import CONNECTION_VARIABLES, Event, Report, Task
from coord.app import journal
from coord.cli.common import context, output, tls
from coord.cli.common.signals import Signals, signals
from coord.model.errors import CoordError
from coord.model.text import printable, printable_json
from coord.server.output import standard
from coord_client import ConnectionState

if TYPE_CHECKING:
    from coord_client import Client


class TaskCommand(click.Command):
    """A command whose function turns its options into a Task, without running it.

    The class adds the connection options and runs the task. ``coord agent`` calls the same
    function to build the tasks in its configuration file.
    """

    reads_files = False
    """Whether the command's function reads files, so that SIGHUP must call it again."""

    def __init__(
        self, name: str, callback: Callable[..., Task], params: list[click.Parameter], **rest: Any
    ) -> None:
        @click.command()
        @context.data_options
        def run(target: context.Target, /, **options: Any) -> None:
            ctx = click.get_current_context()

            def rebuild() -> Task:
                with ctx.scope(cleanup=False):
                    return callback(**options)

            target = replace(target, identity=options.get("identity") or "")
            run_task(target, callback(**options), rebuild if self.reads_files else None)

        super().__init__(name, callback=run.callback, params=[*params, *run.params], **rest)
        self.build = callback
        self.task_params = params


def run_task(target: context.Target, task: Task, rebuild: Callable[[], Task] | None = None) -> None:
    """Run ``task`` until it ends or is stopped, and exit with the code that it returns.

    SIGHUP calls ``rebuild``, if given, to reread the task's files. The task keeps running, unless
    the terminal has closed.
    """
    open_client = context.opener()
    if rebuild is not None:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)  # Reloading must also work under nohup.

    async def main() -> int | None:
        report = printer(target.as_json)
        export_connection(target)
        with signals() as arrived, client_warnings(report):
            async with open_client(replace(target, background=True)) as client:
                client.on_state(connection_log(client, target.hosts, report, reports_first=False))
                return await _supervise(client, task, report, arrived, rebuild or (lambda: task))

    if code := context.run(main()):
        click.get_current_context().exit(code)


async def _supervise(
    client: Client, task: Task, report: Report, arrived: Signals, rebuild: Callable[[], Task]
) -> int | None:
    running = asyncio.create_task(task.run(client, task.settings, report))
    # running.cancelling() cannot replace this flag, because a timeout in the task increments it.
    is_stopping = False

    def stop() -> None:
        nonlocal is_stopping
        is_stopping = True
        running.cancel()

    async def cancel_on_signals() -> None:
        current = task
        while True:
            if await arrived.get() == signal.SIGHUP:
                current = await _reload(current, rebuild, report)
            else:  # A second signal interrupts the task's cleanup.
                stop()

    def cancel_if_rejected(_state: object) -> None:
        if client.failure is not None and not is_stopping:
            stop()

    listener = asyncio.create_task(cancel_on_signals())
    unregister = client.on_state(cancel_if_rejected)
    try:
        await asyncio.wait([running])
    finally:
        unregister()
        listener.cancel()
    code = None if running.cancelled() else running.result()
    if client.failure is not None:
        raise client.failure
    return code


async def _reload(old: Task, rebuild: Callable[[], Task], report: Report) -> Task:
    try:
        new = await asyncio.to_thread(rebuild)
        if new == old:
            report("reload_skipped", "received SIGHUP; there is nothing new to load")
            if report.hooks.refresh is not None:
                report.hooks.refresh()
            return old
        if report.hooks.reload is not None and report.hooks.reload(new.settings):
            report("updated", "received SIGHUP; applied the changes")
            return new
        reason = "the change needs a restart"
    except Exception as error:  # noqa: BLE001 - No fault of a reload may stop the task.
        reason = str(error) if isinstance(error, CoordError | click.UsageError) else repr(error)
    report.warning("reload_failed", f"reload failed, nothing was changed: {reason}", error=reason)
    return old


def export_connection(target: context.Target) -> None:
    """Make tasks started from now on use ``target`` for child processes and extra sessions."""
    variables = {"COORD_HOSTS": target.hosts, **tls.environment_of(target.tls)}
    # Omit an auth file that is a pipe, because this process has already consumed its contents.
    if target.auth_file is not None and target.auth_file.is_file():
        variables["COORD_AUTH_FILE"] = str(target.auth_file.absolute())
    _ = CONNECTION_VARIABLES.set(variables)
    _ = OPEN_CLIENT.set(
        lambda seconds: context.opener()(
            replace(target, background=True, session_timeout_s=seconds)
        )
    )


@contextlib.contextmanager
def client_warnings(report: Report) -> Iterator[None]:
    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if record.name != "coord_client.outages":  # connection_log reports outages.
                report.warning("client", self.format(record))

    log, handler = logging.getLogger("coord_client"), Handler(logging.WARNING)
    log.addHandler(handler)
    try:
        yield
    finally:
        log.removeHandler(handler)


def connection_log(
    client: Client, hosts: str, report: Report, *, reports_first: bool = True
) -> Callable[[ConnectionState], None]:
    """A state listener that reports each lost connection and each reconnection once."""
    was_connected, is_news = client.state is ConnectionState.CONNECTED, reports_first

    def on_state(state: ConnectionState) -> None:
        nonlocal was_connected, is_news
        is_connected = state is ConnectionState.CONNECTED
        if is_connected and not was_connected and is_news:
            report("connected", f"connected to {hosts}")
        elif was_connected and not is_connected and state is not ConnectionState.CLOSED:
            report.warning("disconnected", f"lost the connection to {hosts}; reconnecting")
            is_news = True
        was_connected = is_connected

    return on_state


def printer(as_json: bool, task: str | None = None) -> Report:
    write = _line_writer(sys.stdout if as_json else sys.stderr)
    warn = _line_writer(sys.stderr) if as_json else write

    def show(event: Event) -> None:
        now = output.moment(time.time_ns() // 1_000_000)
        if as_json:
            for text in output.take_warnings():
                warn(printable_json({"warning": text}), "warning")
            head = {"time": now.replace(" ", "T"), "level": event.level, "event": event.name}
            head |= {"task": task} if task else {}
            line = {**head, "message": event.message, **event.fields, **head}
            write(printable_json(line, separators=(",", ":")), event.level)
        else:
            source = f"[{task}] " if task else ""
            level = "warning: " if event.level == "warning" else ""
            write(printable(f"{now} {source}{level}{event.message}"), event.level)

    return Report(show)


def _line_writer(stream: TextIO | None) -> Callable[[str, str], object]:
    """Return a log writer. A blocked or closed pipe, or a full disk, must not stop the tasks."""
    if stream not in (sys.__stdout__, sys.__stderr__) or stream is None:
        return lambda line, _level: click.echo(line, file=stream)
    descriptor = stream.fileno()
    background = standard(descriptor)
    click.get_current_context().call_on_close(background.drain)
    return lambda line, level: background.write(journal.marked(line, level, descriptor))
