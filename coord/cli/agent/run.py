"""``coord agent``: run the tasks of a configuration file in one process."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import signal
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from coord.agent.supervisor import Supervisor
from coord.app.supervision import Notifier
from coord.cli.agent import config
from coord.cli.agent.runner import client_warnings, export_connection, printer
from coord.cli.common import context, credentials, output
from coord.cli.common.signals import Signals, signals
from coord.model.errors import CoordError

if TYPE_CHECKING:
    from coord_client import Client


@click.command("agent")
@click.option(
    "--config",
    "file",
    required=True,
    envvar="COORD_AGENT_CONFIG",
    type=click.Path(dir_okay=False, path_type=Path),
    help="TOML file of tasks. [COORD_AGENT_CONFIG]",
)
@click.option("--check", is_flag=True, help="Check the file and its templates, then exit.")
def agent_command(file: Path, check: bool, **options: Any) -> None:
    r"""Run register, render, dns, vip, elect and cron tasks from one file.

    Each table of the file is a task. Its keys are the options and arguments of the command with the
    table's name. Connection options go above the first table; flags and variables override them.

    \b
      hosts = "h1:2181,h2:2181,h3:2181"
      [[register]]
      name = "web"
      address = "10.0.0.5"
      port = 8080
      check_http = "http://127.0.0.1:8080/health"
      [[cron]]
      schedule = "30 2 * * *"
      path = "/cron/backup"
      command = ["backup.sh", "--full"]

    SIGHUP reloads the file and restarts only the tasks that changed. An invalid file changes
    nothing. A task that fails is restarted, and the others keep running.
    """
    ctx = click.get_current_context()
    ctx.find_root().meta["coord.json"] = options["as_json"]
    user = options.pop("auth_user")
    typed = () if check else credentials.credentials_of(None, user, {})  # A reload cannot prompt.
    given = {ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT}
    overrides = {name: v for name, v in options.items() if ctx.get_parameter_source(name) in given}

    def load() -> config.Config:
        found = config.load(file, overrides)
        return found._replace(target=replace(found.target, auth=(*found.target.auth, *typed)))

    first = load()
    if not check:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)  # Reloading must also work under nohup.
        context.run(_Agent(first, load, context.opener()).run())
    elif first.target.as_json:
        output.json_line({"valid": True, "tasks": [each.name for each in first.tasks]})
    else:
        output.echo(f"{file} is valid: {', '.join(each.name for each in first.tasks)}")


agent_command.params += config.CONNECTION_PARAMS


class _Agent:
    def __init__(
        self, first: config.Config, load: Callable[[], config.Config], opener: context.Opener
    ) -> None:
        self._config = first
        self._load = load
        self._opener = opener
        self._report = printer(first.target.as_json)
        self._notifier = Notifier(os.environ, os.getpid())
        os.environ.pop("NOTIFY_SOCKET", None)  # Commands must not report in the agent's name.
        self._supervisor = Supervisor(functools.partial(printer, first.target.as_json))
        self._connections: dict[Client, contextlib.AsyncExitStack] = {}
        self._closing: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        with signals() as arrived, client_warnings(self._report):
            try:
                await self._connect(replace(self._config.target, background=True), arrived)
                _ = self._supervisor.apply(self._client, self._config.tasks)
                names = [each.name for each in self._config.tasks]
                self._report("started", f"agent started: {', '.join(names)}", tasks=names)
                self._notifier.tell("READY=1")
                while await arrived.get() == signal.SIGHUP and not arrived.has_stop:
                    await self._reload(arrived)
                self._notifier.tell("STOPPING=1")
            finally:
                await self._stop(arrived)
        if self._client.failure is not None:
            raise self._client.failure
        self._report("stopped", "agent stopped")

    async def _stop(self, arrived: Signals) -> None:
        async def hurry_on_signal() -> None:
            while True:
                if await arrived.get() != signal.SIGHUP:
                    self._supervisor.hurry()

        hurrying = asyncio.create_task(hurry_on_signal())
        self._supervisor.stop()
        await asyncio.gather(*self._closing, *map(self._disconnect, list(self._connections)))
        hurrying.cancel()

    async def _connect(self, target: context.Target, arrived: Signals) -> None:
        connection = contextlib.AsyncExitStack()
        client = await connection.enter_async_context(self._opener(target))

        def stop_if_rejected(_state: object) -> None:
            if client is self._client and client.failure is not None and not arrived.has_stop:
                arrived.arrive(signal.SIGTERM)

        export_connection(target)
        self._client, self._connections[client] = client, connection
        connection.callback(client.on_state(stop_if_rejected))

    async def _disconnect(self, client: Client) -> None:
        """Close a client once its tasks have stopped."""
        async with self._connections.pop(client, contextlib.AsyncExitStack()):
            await self._supervisor.wait_stopped(client)

    async def _reload(self, arrived: Signals) -> None:
        old, old_client = self._config, self._client
        try:
            # Imports and templates take long enough to delay the running tasks.
            new = await asyncio.to_thread(self._load)
            if (new.connection, new.target.auth) != (old.connection, old.target.auth):
                await self._connect(new.target, arrived)
        except Exception as error:  # noqa: BLE001 - No fault of a reload may stop the tasks.
            reason = str(error) if isinstance(error, CoordError) else repr(error)
            text = f"reload failed, nothing was changed: {reason}"
            self._report.warning("reload_failed", text, error=reason)
            return
        self._config = new
        counts = self._supervisor.apply(self._client, new.tasks)
        if old_client is not self._client:
            closing = asyncio.create_task(self._disconnect(old_client))
            self._closing.add(closing)
            closing.add_done_callback(self._closing.discard)
        summary = ", ".join(f"{count} {what}" for what, count in counts.items())
        self._report("reloaded", f"configuration reloaded; tasks: {summary}", **counts)
