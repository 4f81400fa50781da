"""The ``elect`` task of ``coord agent``, and ``coord handover``."""

from __future__ import annotations

import socket
from typing import Any, Final

import click
from click.core import ParameterSource

from coord.agent.failover import handover
from coord.agent.failover.election import EXPIRY_GRACE_S, Election
from coord.agent.tasks import Task
from coord.cli.agent import election_options as options
from coord.cli.agent.role_options import role_options
from coord.cli.agent.runner import TaskCommand
from coord.cli.common import context, output
from coord.cli.common.arguments import DURATION, path_argument
from coord.cli.common.checks import check_options
from coord.model.errors import ConfigError

_COMMANDS: Final = ("on_gain", "on_loss", "on_standby")
_ROLE_ONLY: Final = ("on_outage", "failover_s", "priority", "preempt_after_s")


@click.command("elect", cls=TaskCommand)
@path_argument
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@options.identity_option
@options.grace_option
@check_options
@options.ocf_options
@role_options
def elect_task_command(**values: Any) -> Task:
    """Run a command or an OCF resource as the leader, or run commands when the role changes."""
    commands = {name: values.pop(name) for name in _COMMANDS}
    if any(each is not None for each in commands.values()):
        options.check_ocf_options(values)
        _refuse(("command", "ocf", "grace_s"), "cannot be combined with")
        return _role_task(commands, values)
    _refuse(_ROLE_ONLY, "needs")
    return options.elect_task(**values)


def _refuse(names: tuple[str, ...], relation: str) -> None:
    ctx = click.get_current_context()
    for param in ctx.command.params:
        is_given = ctx.get_parameter_source(param.name or "") is ParameterSource.COMMANDLINE
        if param.name in names and is_given:
            raise ConfigError(f"{param.opts[0]} {relation} --on-gain, --on-loss or --on-standby")


def _role_task(commands: dict[str, str | None], values: dict[str, Any]) -> Task:
    from coord.agent import role
    from coord.agent.failover.commands import CommandSettings

    # The commands' effects outlast the agent's process, so the default identity names just the
    # host, without the process ID.
    is_default = values["identity"] == options.default_identity()
    election = Election(
        identity=socket.gethostname() if is_default else values["identity"],
        session_timeout_s=values["failover_s"] - EXPIRY_GRACE_S,
        **{name: values[name] for name in ("path", "check", "priority", "preempt_after_s")},
    )
    settings = role.RoleSettings(
        election=election, commands=CommandSettings(**commands), keeps=values["on_outage"] == "keep"
    )
    return Task(role.run, settings, frozenset({election.claim}))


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
    r"""Ask the `coord vip` or `coord elect` that leads at PATH to hand over.

    The leader removes its addresses or stops its command or resource, and a waiting candidate is
    elected. Nothing changes if no healthy candidate is waiting. A Python leader ignores the
    request.

    \b
    Example:
      coord handover /vips/192.0.2.10 --to lb2
    """
    old, new = context.call(target, lambda client: handover.request(client, path, to or "", wait_s))
    if target.as_json:
        output.json_line({"path": path, "previous": old, "leader": new})
    else:
        output.note(f"{new} leads at {path}" + ("" if new == old else f", after {old}"))
    if to and new != to:
        raise click.ClickException(f"{to} stopped waiting during the handover")
