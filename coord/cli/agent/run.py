"""``coord agent``: run the tasks of a configuration file in one process."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ipaddress
import itertools
import os
import signal
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from coord.agent import monitoring, waiting
from coord.agent.shell import RETRY_S
from coord.agent.state import state_directory
from coord.agent.supervisor import Supervisor
from coord.agent.tasks import Metric, Status
from coord.agent.vip.moves import warn_of_moves
from coord.app.supervision import Notifier
from coord.cli.agent import config
from coord.cli.agent.runner import client_warnings, connection_log, export_connection, printer
from coord.cli.agent.status import deregister_command, status_command
from coord.cli.common import context, credentials, output
from coord.cli.common.signals import Signals, signals
from coord.model.credential_text import Credential
from coord.model.errors import ConfigError, CoordError
from coord_client import Client, ConnectionState

_ROLES: Final = frozenset({"vip", "elect"})
_UNSTARTED: Final = Status("waiting", "the agent cannot connect yet", ok=False)
_WITHDRAWN: Final = Status("stopped", "stopped on request; a reload starts it again", ok=False)


@click.group("agent", invoke_without_command=True, subcommand_metavar="[status|deregister]")
@click.option(
    "--config",
    "file",
    envvar="COORD_AGENT_CONFIG",
    type=click.Path(dir_okay=False, path_type=Path),
    help="TOML file of tasks. [COORD_AGENT_CONFIG]",
)
@click.option(
    "--check",
    is_flag=True,
    help="Check the file and its templates, then exit, with code 78 on an error. It contacts no"
    " server and opens no port, and a missing program is only a warning.",
)
def agent_command(file: Path | None, check: bool, **options: Any) -> None:
    r"""Run register, render, dns, vip, elect and cron tasks from one file.

    Write each task as a table named after its command. Most keys are that command's options and
    arguments. Connection options go above the first table; flags and variables override them.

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

    SIGHUP reloads the file. A changed task applies its new settings without a restart if it can,
    and is restarted otherwise. An invalid file changes nothing. A task that fails is restarted, and
    the others keep running, but a rejected login ends the agent. At startup, the agent waits for
    missing files that the configuration names; --check reports them.
    """
    ctx = click.get_current_context()
    if ctx.invoked_subcommand:
        is_narrowed = check or ctx.get_parameter_source("file") is ParameterSource.COMMANDLINE
        if ctx.invoked_subcommand == "deregister" and is_narrowed:
            raise click.UsageError("deregister acts on all agents: omit --config and --check")
        ctx.default_map = {"status": {"file": file, "as_json": options["as_json"]}}
        return
    if file is None:
        raise click.UsageError("Missing option '--config'.")
    ctx.find_root().meta["coord.json"] = options["as_json"]
    user = options.pop("auth_user")
    # Ask for the password now, because a reload cannot prompt.
    typed = () if check else credentials.credentials_of(None, user, {})
    given = {ParameterSource.COMMANDLINE, ParameterSource.ENVIRONMENT}
    overrides = {name: v for name, v in options.items() if ctx.get_parameter_source(name) in given}

    def load(*, may_wait: bool = False) -> config.Config:
        found = config.load(file, overrides, may_wait=may_wait)
        _ = _metrics_endpoint(found)
        return found

    first = load(may_wait=not check)
    if not check:
        # nohup ignores SIGHUP, and an ignored SIGHUP gets no handler. Reset it to allow reloads.
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        context.run(_Agent(file.absolute(), first, load, context.opener(), typed).run())
        return
    for each in first.tasks:
        # Only warn: as a service, the agent may have another PATH, which contains the program.
        if reason := waiting.missing_program(each.task):
            output.note(f"warning: {each.name} would wait: {reason}")
    if first.target.as_json:
        output.json_line({"valid": True, "tasks": [each.name for each in first.tasks]})
    else:
        output.echo(f"{file} is valid: {', '.join(each.name for each in first.tasks)}")


agent_command.params += [config.METRICS_PARAM, *config.CONNECTION_PARAMS]
agent_command.add_command(status_command)
agent_command.add_command(deregister_command)


def _metrics_endpoint(found: config.Config) -> tuple[str, int] | None:
    if not found.metrics_listen:
        return None
    host, _, port = found.metrics_listen.rpartition(":")
    with contextlib.suppress(ValueError):
        if 0 < int(port) < 65_536:
            address = ipaddress.ip_address("127.0.0.1" if host == "localhost" else host.strip("[]"))
            import prometheus_client  # noqa: F401 - A missing package must show at once.

            return str(address), int(port)
    raise ConfigError(
        f"metrics_listen {found.metrics_listen!r} is invalid: give an IP address and a port, such"
        " as 127.0.0.1:9181"
    )


class _Agent:
    def __init__(
        self,
        file: Path,
        first: config.Config,
        load: Callable[[], config.Config],
        opener: context.Opener,
        typed: tuple[Credential, ...],
    ) -> None:
        self._file = file
        self._config = first
        self._load = load
        self._opener = opener
        self._typed = typed
        self._target = first.target
        """The settings that opened ``_client``."""
        self._client: Client | None = None
        """None until the credentials and certificates have been read."""
        self._withdrawn: set[str] = set()
        """The kinds of task that stay stopped until a reload."""
        self._has_worked = False
        self._is_stopping = False
        self._report = printer(first.target.as_json)
        self._notifier = Notifier(os.environ, os.getpid())
        os.environ.pop("NOTIFY_SOCKET", None)  # Child processes must not notify systemd.
        self._supervisor = Supervisor(functools.partial(printer, first.target.as_json))
        self._connections: dict[Client, contextlib.AsyncExitStack] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._reload_error = ""
        self._metrics: asyncio.Task[None] | None = None
        self._status = contextlib.AsyncExitStack()

    async def run(self) -> None:
        with signals() as arrived, client_warnings(self._report):
            try:
                await self._adopt(self._config, arrived, background=True)
                _ = self._apply()
                await self._serve_status()
                await self._serve_metrics(_metrics_endpoint(self._config))
                names = [each.name for each in self._config.tasks]
                self._report("started", f"agent started: {', '.join(names)}", tasks=names)
                self._notifier.follow(self._summary)
                self._notifier.tell("READY=1")
                while await self._wait_signal(arrived) == signal.SIGHUP and not arrived.has_stop:
                    await self._reload(arrived)
                self._report("stopping", "stopping all tasks; a second signal cuts draining short")
                self._notifier.tell("STOPPING=1")
                self._notifier.follow(lambda: "stopping")
            finally:
                await self._stop(arrived)
        if self._client is not None and self._client.failure is not None:
            raise self._client.failure
        self._report("stopped", "agent stopped")

    async def _wait_signal(self, arrived: Signals) -> int:
        """Wait for a signal. Meanwhile, poll for missing files, and start the tasks that need them
        once they exist."""
        while self._awaits_files():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(waiting.POLL_S):
                    return await arrived.get()
            new = await asyncio.to_thread(config.read_late_files, self._config)
            if not arrived.has_stop:
                await self._adopt(new, arrived, background=True)
                _ = self._apply()
        return await arrived.get()

    def _awaits_files(self) -> bool:
        # Optional credential files may appear late. Stop waiting for them once the agent has been
        # healthy, because using them would need a new connection, which restarts every task.
        self._has_worked = self._has_worked or self._describe()["ok"]
        may_lack_credentials = bool(self._config.absent_credentials) and not self._has_worked
        return may_lack_credentials or not self._config.is_complete

    async def _adopt(self, new: config.Config, arrived: Signals, *, background: bool) -> None:
        """Switch to ``new``, connecting anew if needed. If this raises, nothing has changed.

        Call :meth:`_apply` before the next await, or the old connection will close while tasks
        still use it.
        """
        old, old_client = self._config, self._client
        if new.waits_for:
            if new is old or new.waits_for != old.waits_for:
                text = f"waiting to connect: {new.waits_for}"
                self._report.warning("waiting", text, error=new.waits_for)
        elif old_client is None or not self._connection_serves(new):
            target = replace(new.target.with_source(self._typed), background=background)
            await self._connect(target, arrived)
            self._target = target
        self._config = new
        if old_client is not None and old_client is not self._client:
            closing = asyncio.create_task(self._disconnect(old_client))
            self._closing.add(closing)
            closing.add_done_callback(self._closing.discard)

    def _connection_serves(self, new: config.Config) -> bool:
        """Whether the open connection suits ``new``. The client rereads ``auth_file`` when it
        reconnects, so it may already use the credentials in ``new``."""
        old, source = self._config, self._target.auth_source
        if source is None or not source.working or new.target is old.target:
            return new.connects_like(old)
        if source.working != tuple(dict.fromkeys((*new.target.auth, *self._typed))):
            return False
        return new.connects_like(old._replace(target=replace(old.target, auth=new.target.auth)))

    def _apply(self) -> dict[str, int]:
        if self._client is None or self._is_stopping:
            return {}
        wanted = [each for each in self._config.tasks if each.kind not in self._withdrawn]
        return self._supervisor.apply(self._client, wanted)

    async def _stop(self, arrived: Signals) -> None:
        async def hurry_on_signal() -> None:
            while True:
                if await arrived.get() != signal.SIGHUP:
                    self._supervisor.hurry()

        hurrying = asyncio.create_task(hurry_on_signal())
        self._is_stopping = True
        self._supervisor.stop()
        await asyncio.gather(*self._closing, *map(self._disconnect, list(self._connections)))
        hurrying.cancel()
        await self._serve_metrics(None)
        await self._status.aclose()
        self._notifier.follow(lambda: "")

    def _on_request(self, request: bytes) -> None:
        running = {each.kind for each in self._config.tasks} - self._withdrawn
        if request == monitoring.DEREGISTER and "register" in running:
            text = "stopping the register and render tasks on request, until a reload"
            self._report("deregistering", text)
            # Stop rendering too. This host may be a load balancer that registers its own backends,
            # and would render a configuration that lacks them. The load balancer would use that
            # configuration while it still holds the virtual IP address, and after a reboot.
            self._withdrawn |= {"register", "render"}
        elif request == monitoring.RESIGN and _ROLES & running:
            self._report("resigning", "stopping the vip and elect tasks on request, until a reload")
            self._withdrawn |= _ROLES
        else:
            return
        _ = self._apply()

    @property
    def _is_connected(self) -> bool:
        return self._client is not None and self._client.state is ConnectionState.CONNECTED

    def _summary(self) -> str:
        _ = self._supervisor.inspect()  # Refresh the tasks' statuses for the next call.
        agent = self._describe()
        parts = ["connected" if agent["connected"] else "not connected"]
        if agent["waits_for"]:
            parts.append(f"waiting: {agent['waits_for']}")
        if agent["reload_error"]:
            parts.append("the last reload failed")
        tasks = sorted(agent["tasks"], key=lambda task: task["ok"])
        return "; ".join([*parts, *(f"{task['name']}: {task['state']}" for task in tasks)])

    def _idle_tasks(self) -> list[tuple[str, Status]]:
        stopping = {each.named.name for each in self._supervisor.stopping}
        return [
            (each.name, _WITHDRAWN if each.kind in self._withdrawn else _UNSTARTED)
            for each in self._config.tasks
            if (self._client is None or each.kind in self._withdrawn) and each.name not in stopping
        ]

    def _describe(self) -> dict[str, Any]:
        everyone = (*self._supervisor.tasks, *self._supervisor.stopping)
        statuses = [(each.named.name, each.status) for each in everyone] + self._idle_tasks()
        is_connected = self._is_connected
        return {
            "pid": os.getpid(),
            "config": str(self._file),
            "hosts": self._config.target.hosts,
            "connected": is_connected,
            "waits_for": self._config.waits_for,
            "reload_error": self._reload_error,
            "ok": is_connected and all(status.ok for _, status in statuses),
            "register_tasks": sum(each.named.kind == "register" for each in everyone),
            "role_tasks": sum(each.named.kind in _ROLES for each in everyone),
            "tasks": [
                {"name": name, "state": it.state, "ok": it.ok, "summary": it.summary}
                for name, it in statuses
            ],
        }

    async def _inspect(self) -> dict[str, Any]:
        await self._supervisor.wait_inspected()
        return self._describe()

    async def _collect(self) -> list[Metric]:
        await self._supervisor.wait_inspected()
        is_connected = self._is_connected
        tasks = [(it.named.name, monitoring.task_metrics(it)) for it in self._supervisor.tasks]
        tasks += [(name, monitoring.status_metrics(it)) for name, it in self._idle_tasks()]
        return [
            Metric("connected", is_connected),
            Metric("last_reload_ok", not self._reload_error),
            *(
                replace(metric, labels={"task": name, **metric.labels})
                for name, metrics in tasks
                for metric in metrics
            ),
        ]

    async def _serve_status(self) -> None:
        directory = state_directory()
        try:
            await self._status.enter_async_context(
                monitoring.serving_status(directory, self._inspect, self._on_request)
            )
        except OSError as error:
            text = (
                f"'coord agent status' cannot reach this agent: no socket in {directory}:"
                f" {error.strerror or error}; set STATE_DIRECTORY to another directory"
            )
            self._report.warning("status_unavailable", text)

    async def _serve_metrics(self, endpoint: tuple[str, int] | None) -> None:
        """Restart the metrics server on ``endpoint``, or stop it. A failed bind is retried."""

        async def serve(address: str, port: int) -> None:
            where = self._config.metrics_listen
            for attempt in itertools.count():
                try:
                    async with monitoring.serving_metrics(address, port, self._collect):
                        self._report("metrics", f"serving metrics at http://{where}/metrics")
                        await asyncio.Event().wait()
                except OSError as error:
                    if not attempt:
                        reason = os.strerror(error.errno) if error.errno else error
                        text = f"cannot serve metrics on {where}: {reason}; retrying"
                        self._report.warning("metrics_unavailable", text)
                await asyncio.sleep(RETRY_S)

        if self._metrics is not None:
            self._metrics.cancel()
            await asyncio.wait([self._metrics])
        self._metrics = asyncio.create_task(serve(*endpoint)) if endpoint else None

    async def _connect(self, target: context.Target, arrived: Signals) -> None:
        connection = contextlib.AsyncExitStack()
        client = await connection.enter_async_context(self._opener(target))

        def stop_if_rejected(_state: object) -> None:
            if client is self._client and client.failure is not None and not arrived.has_stop:
                arrived.arrive(signal.SIGTERM)

        export_connection(target)
        self._client, self._connections[client] = client, connection
        connection.callback(client.on_state(stop_if_rejected))
        connection.callback(client.on_state(connection_log(client, target.hosts, self._report)))

    async def _disconnect(self, client: Client) -> None:
        async with self._connections.pop(client, contextlib.AsyncExitStack()):
            await self._supervisor.wait_stopped(client)

    async def _reload(self, arrived: Signals) -> None:
        old = self._config
        try:
            # Load in a thread, so that imports and templates do not delay the tasks.
            new = await asyncio.to_thread(self._load)
            await self._adopt(new, arrived, background=self._client is None)
        except Exception as error:  # noqa: BLE001 - No fault of a reload may stop the tasks.
            reason = str(error) if isinstance(error, CoordError) else repr(error)
            text = f"reload failed, nothing was changed: {reason}"
            self._report.warning("reload_failed", text, error=reason)
            self._reload_error = reason
            return
        self._reload_error, self._withdrawn = "", set()
        warn_of_moves(old.vip_elections, new.vip_elections, self._report)
        counts = self._apply()
        for each in self._supervisor.tasks:
            each.refresh()
        if new.metrics_listen != old.metrics_listen:
            await self._serve_metrics(_metrics_endpoint(new))
        summary = ", ".join(f"{count} {what}" for what, count in counts.items())
        self._report("reloaded", f"configuration reloaded; tasks: {summary}", **counts)
