"""``coord register``: keep a service instance registered."""

from __future__ import annotations

from typing import Any

import click

from coord.agent import register
from coord.agent.checks import Check
from coord.agent.tasks import Task
from coord.cli.agent.runner import TaskCommand
from coord.cli.agent.services import checked, root_option
from coord.cli.common.arguments import DURATION_OR_ZERO
from coord.cli.common.checks import Command, check_options
from coord.model.instances import (
    WEIGHT_MAX,
    Instance,
    checked_address,
    checked_meta,
    checked_name,
    checked_tags,
)


def _own_endpoint(given: dict[str, Any]) -> str:
    return Instance(service=given["name"], address=given["address"], port=given["port"]).endpoint


def _meta(assignments: tuple[str, ...]) -> dict[str, str]:
    parts = (each.partition("=") for each in assignments)
    return checked_meta({name.strip(): value.strip() for name, _, value in parts})


def _check_options(function: Command) -> Command:
    return check_options(function, own_endpoint=_own_endpoint)


@click.command("register", cls=TaskCommand)
@click.argument("name", callback=checked(lambda name: checked_name("service name", name)))
@click.option(
    "--address",
    required=True,
    metavar="HOST",
    callback=checked(checked_address),
    help="The IP address or host name that clients connect to.",
)
@click.option(
    "--port",
    required=True,
    type=click.IntRange(1, 65_535),
    metavar="PORT",
    help="The port that clients connect to.",
)
@click.option(
    "--id",
    "instance_id",
    metavar="ID",
    callback=checked(lambda name: checked_name("instance id", name)),
    help="The instance's name, unique within the service.  [default: HOST:PORT]",
)
@click.option(
    "--weight",
    type=click.IntRange(1, WEIGHT_MAX),
    default=1,
    show_default=True,
    metavar="N",
    help="The instance's relative share of requests.",
)
@click.option(
    "--tag",
    "tags",
    multiple=True,
    metavar="TAG",
    callback=checked(checked_tags),
    help="A label that consumers can select by. Repeatable.",
)
@click.option(
    "--meta",
    multiple=True,
    metavar="NAME=VALUE",
    callback=checked(_meta),
    help="Metadata that templates and programs can read. Repeatable.",
)
@click.option(
    "--backup", is_flag=True, help="Take requests only when no other instance is healthy."
)
@root_option
@_check_options
@click.option(
    "--drain-time",
    "drain_s",
    type=DURATION_OR_ZERO,
    default=f"{register.DRAIN_S:g}s",
    show_default=True,
    help="How long to keep serving after the instance is marked as draining.",
)
@click.option(
    "--grace",
    "grace_s",
    type=DURATION_OR_ZERO,
    default=f"{register.GRACE_S:g}s",
    show_default=True,
    help="How long the command has between SIGTERM and SIGKILL.",
)
@click.argument("command", nargs=-1, metavar="[-- CMD...]")
def register_command(
    *,
    name: str,
    instance_id: str | None,
    root: str,
    check: Check | None,
    drain_s: float,
    grace_s: float,
    command: tuple[str, ...],
    **fields: Any,
) -> Task:
    """Register an instance of the service NAME, and publish its health.

    A check decides whether the instance is healthy and gets requests. Without one it is healthy at
    once, so requests fail until CMD listens: give at least --check-tcp.

    SIGTERM or Ctrl-C drains the instance and waits for --drain-time if it is healthy, then stops
    CMD and deregisters. A second signal ends the wait. If CMD exits, coord deregisters and exits
    with the same code.

    \b
    Example:
      coord register web --address 10.0.0.5 --port 8080 --check-tcp -- ./server
    """  # noqa: D301
    settings = register.RegisterSettings(
        instance=Instance(service=name, id=instance_id or "", **fields),
        root=root,
        check=check,
        command=tuple(command),
        drain_s=drain_s,
        grace_s=grace_s,
    )
    return Task(register.run, settings, settings.claims, command[0] if command else "")
