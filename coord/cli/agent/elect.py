"""The ``elect`` task of ``coord agent``, and ``coord handover``."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import click

from coord.agent.failover import handover
from coord.agent.tasks import Task
from coord.cli.agent import election_options as options
from coord.cli.agent.runner import TaskCommand
from coord.cli.common import context, output
from coord.cli.common.arguments import DURATION, path_argument
from coord.cli.common.checks import check_options
from coord.model.errors import OperationTimeoutError

if TYPE_CHECKING:
    from coord_client import Client


@click.command("elect", cls=TaskCommand)
@path_argument
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@options.identity_option
@options.grace_option
@check_options
@options.ocf_options
def elect_task_command(**values: Any) -> Task:
    """Run a command or an OCF resource whenever this host is the leader."""
    return options.elect_task(**values)


@click.command("handover")
@path_argument
@click.option("--to", metavar="IDENTITY", help="The successor. Default: the next candidate.")
@click.option(
    "--wait",
    "wait_s",
    type=DURATION,
    default="60s",
    show_default=True,
    help="How long to wait for the leader to step down.",
)
@context.data_options
def handover_command(target: context.Target, path: str, to: str | None, wait_s: float) -> None:
    r"""Ask the 'coord vip' or 'coord elect' that leads at PATH to hand over.

    The leader stops its address, command or resource, and a waiting candidate is elected.
    Nothing changes if no healthy candidate is waiting.

    \b
    Example:
      coord handover /vips/192.0.2.10 --to lb2
    """

    async def ask(client: Client) -> tuple[str, str]:
        try:
            async with asyncio.timeout(wait_s):
                return await handover.request(client, path, to or "")
        except OperationTimeoutError:
            raise
        except TimeoutError:
            text = f"{path} has no new leader after {wait_s:g} s; see the leader's log"
            raise OperationTimeoutError(text) from None

    old, new = context.call(target, ask)
    if target.as_json:
        output.json_line({"path": path, "previous": old, "leader": new})
    else:
        output.note(f"{new} leads at {path}" + ("" if new == old else f", after {old}"))
    if to and new != to:
        raise click.ClickException(f"{to} stopped waiting during the handover")
