"""``coord pod run`` and ``coord pod offer``."""

from __future__ import annotations

import asyncio
import signal
import sys
from contextlib import closing
from pathlib import Path

import click

from coord.app import logs
from coord.cli.pod import offer
from coord.cli.pod.kubernetes import Kubernetes
from coord.cli.pod.reconciler import Reconciler
from coord.cli.pod.server import Server
from coord.cli.server.serve import config_of, serve_command
from coord.model.errors import ConfigError

_DIRECTORY = click.Path(exists=True, file_okay=False, path_type=Path)


@click.group("pod")
def pod_group() -> None:
    """Run in a pod of the Helm chart. The chart calls these commands itself."""


@pod_group.command("run")
@click.argument("statefulset")
@click.argument("serve_options", nargs=-1)
@click.option(
    "--account",
    required=True,
    type=_DIRECTORY,
    help="Holds the service account's token, ca.crt and namespace.",
)
@click.option(
    "--api-host",
    required=True,
    envvar="KUBERNETES_SERVICE_HOST",
    metavar="HOST",
    help="Host of the Kubernetes API. [KUBERNETES_SERVICE_HOST]",
)
@click.option(
    "--api-port",
    required=True,
    envvar="KUBERNETES_SERVICE_PORT",
    type=int,
    help="Its port. [KUBERNETES_SERVICE_PORT]",
)
@click.option(
    "--hook-socket",
    required=True,
    metavar="PATH",
    help="Where the preStop hook asks whether the pod may stop.",
)
@click.option(
    "--offer",
    "offered_at",
    metavar="HOST:PORT",
    help="Address of `coord pod offer`. Default: STATEFULSET-bootstrap:2481.",
)
def run_command(
    statefulset: str,
    serve_options: tuple[str, ...],
    account: Path,
    api_host: str,
    api_port: int,
    hook_socket: str,
    offered_at: str | None,
) -> None:
    """Run a server, and make the membership follow the replicas of STATEFULSET.

    SERVE_OPTIONS, after `--`, are those of `coord serve`, and so are the exit codes. A server
    without data joins the cluster. It creates one only if none is known to have run here, or if the
    chart's bootstrap values say so.
    """
    config = config_of(serve_command.make_context("serve", list(serve_options)).params)
    if not config.local.chosen_socket:
        raise ConfigError("coord pod needs a path in local.socket, or the chart's managed=false")
    logs.set_up(config.node.id, config.log.format, config.log.level)
    server, api = (
        Server(config, serve_options),
        Kubernetes(api_host, api_port, account, statefulset),
    )
    reconciler = Reconciler(server, api, offered_at or f"{statefulset}-bootstrap:2481")
    code = asyncio.run(_run(server, reconciler, hook_socket))
    logs.flush()
    sys.exit(code)


async def _run(server: Server, reconciler: Reconciler, hook_socket: str) -> int:
    async def answer(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            writer.write((await reconciler.verdict()).encode())

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, server.end)
    with closing(await asyncio.start_unix_server(answer, hook_socket)):
        await reconciler.check_volume()
        if server.is_ending:
            return 0
        reconciling = asyncio.create_task(reconciler.run())
        try:
            return await server.run()
        finally:
            reconciling.cancel()


@pod_group.command("offer")
@click.argument("directory", type=_DIRECTORY)
@click.argument("file")
@click.option("--host", metavar="HOST", help="Listen address. Default: all addresses.")
@click.option(
    "--port", type=click.IntRange(1, 65_535), default=2481, help="Listen port. Default: 2481."
)
@click.option(
    "--tls-dir",
    type=_DIRECTORY,
    help="The servers' certificates. Without them, anyone who connects gets the backup.",
)
def offer_command(
    directory: Path, file: str, host: str | None, port: int, tls_dir: Path | None
) -> None:
    """Offer the backup FILE in DIRECTORY to the first server of a new cluster."""
    logs.set_up(0, "json", "info")
    try:
        offer.serve(directory, file, host, port, tls_dir)
    except OSError as error:
        raise ConfigError(f"cannot offer the backup: {error}") from error
