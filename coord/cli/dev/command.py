"""``coord dev``: start a local cluster and report its events."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib.util
import os
import shlex
import shutil
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from coord.cli.common import context, exits, output, signals
from coord.cli.common.progress import Progress
from coord.cli.dev import certificates
from coord.cli.dev.control import served
from coord.cli.dev.layout import CLIENT, NODES_MAX, OBSERVERS_MAX, TLS_PORT_OFFSET, Layout
from coord.cli.dev.nodes import start_command, stop_command
from coord.cli.dev.settings import with_checked_settings
from coord.cli.dev.supervisor import READY_WITHIN_S, Supervisor
from coord.model.error_text import needs_extra
from coord.model.errors import ConfigError
from coord.model.text import printable

PORT_MAX = 65_535


@click.group("dev", invoke_without_command=True)
@click.option(
    "--nodes",
    type=click.IntRange(1, NODES_MAX),
    default=3,
    show_default=True,
    help="Number of voting servers.",
)
@click.option(
    "--observers",
    type=click.IntRange(0, OBSERVERS_MAX),
    default=0,
    show_default=True,
    help="Number of additional servers that serve clients without voting.",
)
@click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(".coord"),
    show_default=True,
    help="Directory for data and logs; kept between runs.",
)
@click.option(
    "--port",
    type=click.IntRange(1, PORT_MAX - TLS_PORT_OFFSET - NODES_MAX),
    default=2181,
    show_default=True,
    help="Client port of server 1; the others count up. Peer ports are 100 higher, HTTP ports 200"
    " higher.",
)
@click.option("--tls", is_flag=True, help="Create certificates and require mutual TLS.")
@click.option("--no-restart", is_flag=True, help="Do not restart a server that exits.")
@click.option(
    "--set",
    "settings",
    multiple=True,
    metavar="KEY=VALUE",
    help="Apply a setting to every server (see `coord config keys`). Repeatable.",
)
@click.option("--json", "as_json", is_flag=True, help="Print events as JSON lines.")
@click.pass_context
def dev_command(
    ctx: click.Context,
    nodes: int,
    observers: int,
    directory: Path,
    port: int,
    tls: bool,
    no_restart: bool,
    settings: tuple[str, ...],
    as_json: bool,
) -> None:
    """Run a local cluster until interrupted.

    Each server is a `coord serve` process on loopback, and by default is restarted one second after
    it exits. All servers stop when this command exits or is killed. Data is kept for the next run.

    From another shell, `coord dev stop 2` stops server 2 and `coord dev start 2` starts it again.
    """
    if ctx.invoked_subcommand is not None:
        _refuse_options_of_run(ctx)
        return
    ctx.find_root().meta["coord.json"] = as_json
    if importlib.util.find_spec("lmdb") is None:
        raise ConfigError(needs_extra("'coord dev'", "server"))
    layout = replace(Layout.of(directory, port, nodes, settings, observers), tls=tls)
    layout = with_checked_settings(layout)
    layout.prepare()
    layout.check_ports()
    if tls:
        certificates.create(layout)
    was_asked = context.run(_supervise(layout, restart=not no_restart, as_json=as_json))
    if not as_json:
        output.note(f"all servers have stopped; the data is in {directory}")
    if not was_asked:
        ctx.exit(exits.REFUSED)


dev_command.add_command(start_command)
dev_command.add_command(stop_command)


def _refuse_options_of_run(ctx: click.Context) -> None:
    """Reject any option except --dir that is typed between ``dev`` and ``stop`` or ``start``."""
    for parameter in ctx.command.params:
        name = parameter.name or ""
        given = ctx.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE
        if given and name != "directory":
            raise click.UsageError(
                f"{parameter.opts[0]} cannot be used with {ctx.invoked_subcommand!r}"
            )


async def _supervise(layout: Layout, *, restart: bool, as_json: bool) -> bool:
    """Run until the supervisor ends, and return whether a signal stopped it."""
    announced = asyncio.Event()

    def report(event: dict[str, Any]) -> None:
        if not announced.is_set():
            return  # During startup, a server's exit is reported as an error instead.
        if as_json:
            output.json_line(event)
        else:
            output.note(_event_line(event, restart=restart))

    supervisor = Supervisor(layout, restart=restart, report=report)
    obey = functools.partial(_obey, supervisor, announced)
    async with served(layout.directory, obey) as failure:
        if failure:
            output.note(f"`coord dev stop` and `start` will not find this cluster: {failure}")
        return await _run(supervisor, announced, as_json=as_json)


async def _obey(
    supervisor: Supervisor, announced: asyncio.Event, request: dict[str, Any]
) -> dict[str, Any]:
    numbers = request["nodes"]
    if not announced.is_set():
        return {"error": "the servers are still starting: try again in a second"}
    if not all(1 <= number <= len(supervisor.running) for number in numbers):
        return {"error": f"server IDs are 1 to {len(supervisor.running)}"}
    if request.get("do") == "stop":
        steered = await supervisor.stop_nodes(numbers)
    elif request.get("do") == "start":
        steered = await supervisor.start_nodes(numbers)
    else:
        return {"error": "the action must be stop or start"}
    return {
        "nodes": [
            {"id": one.node.id, "state": "running" if one.pid else "stopped", "pid": one.pid}
            for one in steered
        ]
    }


async def _run(supervisor: Supervisor, announced: asyncio.Event, *, as_json: bool) -> bool:
    with signals.signals(signals.STOP_SIGNALS) as arrived:
        running = asyncio.create_task(supervisor.run())
        ready = asyncio.create_task(_announce(supervisor, announced, as_json=as_json))
        stopper = asyncio.create_task(_stop_on_signal(supervisor, arrived))
        try:
            await asyncio.wait({running, ready}, return_when=asyncio.FIRST_COMPLETED)
            if ready.done():
                ready.result()
            await running
            return supervisor.is_stopping
        finally:
            supervisor.stop()
            for task in (ready, stopper):
                task.cancel()
            await asyncio.gather(running, ready, stopper, return_exceptions=True)


async def _stop_on_signal(supervisor: Supervisor, arrived: asyncio.Queue[int]) -> None:
    while True:
        await arrived.get()
        supervisor.stop()


async def _announce(supervisor: Supervisor, announced: asyncio.Event, *, as_json: bool) -> None:
    # Wait without a timeout, because a server may have to rebuild a large tree.
    with Progress(is_quiet=as_json).timing("waiting for the servers to load their data"):
        await supervisor.wait_loaded()
    try:
        async with asyncio.timeout(READY_WITHIN_S):
            await supervisor.wait_ready()
    except TimeoutError as error:
        raise ConfigError(
            f"no leader within {READY_WITHIN_S:g} s; check the logs in"
            f" {supervisor.layout.directory}"
        ) from error
    announced.set()
    if as_json:
        layout = supervisor.layout
        output.json_line(
            {
                **({"tls_dir": str(layout.certificates_of(CLIENT))} if layout.tls else {}),
                "nodes": [
                    {
                        "id": one.node.id,
                        "pid": one.pid,
                        "client": one.node.client,
                        "http": one.node.http,
                        **({"observer": True} if one.node.is_observer else {}),
                    }
                    for one in supervisor.running
                ],
            }
        )
        return
    _greet(supervisor)


def _greet(supervisor: Supervisor) -> None:
    layout = supervisor.layout
    scheme = "https" if layout.tls else "http"
    tls_dir = layout.certificates_of(CLIENT) if layout.tls else None
    for one in supervisor.running:
        click.echo(
            f"server {one.node.id}  {one.node.client}  {scheme}://{one.node.http}  pid {one.pid}"
            + ("  observer" if one.node.is_observer else "")
        )
    directory = printable(str(layout.directory))
    click.echo(f"{output.styled('ready', output.GOOD)}: data in {directory}. Try:\n")
    for line in lines_to_paste(layout.hosts, tls_dir):
        output.echo(f"  {line}")
    if tls_dir is not None:
        click.echo()
        output.echo(f"For a browser, import ca.crt and tls.p12 from {tls_dir}.")
        output.echo("The password of tls.p12 is in tls.p12.password.")
    sys.stdout.flush()


def lines_to_paste(hosts: str, tls_dir: Path | None = None) -> list[str]:
    """Return example commands to run from the current directory."""
    coord = shlex.join(own_command())
    if tls_dir is not None:
        hosts += f" --tls-dir {shlex.quote(str(tls_dir))}"
    return [
        f"{coord} status --hosts {hosts}",
        f"{coord} set --create --hosts {hosts} /hello world",
        f"{coord} elect --hosts {hosts} /leader -- sh -c 'echo I lead, token $COORD_TOKEN'",
    ]


def own_command() -> list[str]:
    """Return the words that invoke this ``coord`` from the current directory."""
    script = Path(sys.argv[0])
    if script.name != "coord":
        return [sys.executable, "-m", "coord"]
    found = shutil.which("coord")
    if found is not None and Path(found).resolve() == script.resolve():
        return ["coord"]
    absolute = script.absolute()
    with contextlib.suppress(ValueError):
        return [os.fspath(absolute.relative_to(Path.cwd()))]
    return [os.fspath(absolute)]


def _event_line(event: dict[str, Any], *, restart: bool) -> str:
    if event["event"] in {"restart", "start"}:
        return f"server {event['id']} {event['event']}ed, pid {event['pid']}"
    if event["event"] == "stop":
        return f"server {event['id']} stopped (pid {event['pid']}): `coord dev start {event['id']}`"
    code = int(event["code"])
    how = f"killed by signal {-code}" if code < 0 else f"exited with code {code}"
    then = "; restarting it in a second" if restart else ""
    return f"server {event['id']} {how} (pid {event['pid']}){then}"
