"""``coord dns``: answer DNS queries for registered services."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from coord.agent.dns import task
from coord.agent.tasks import Task
from coord.cli.agent.runner import TaskCommand
from coord.cli.agent.services import retain_option
from coord.cli.common.arguments import DURATION_OR_ZERO, PATH

_DEFAULTS = task.DnsSettings()


@click.command("dns", cls=TaskCommand)
@click.option(
    "--listen",
    multiple=True,
    default=_DEFAULTS.listen,
    show_default=True,
    metavar="ADDRESS:PORT",
    help="Where to listen, over UDP and TCP. Can be repeated.",
)
@click.option("--domain", default=_DEFAULTS.domain, show_default=True, help="The zone's name.")
@click.option(
    "--ttl",
    "ttl_s",
    type=DURATION_OR_ZERO,
    default=f"{_DEFAULTS.ttl_s}s",
    show_default=True,
    help="How long resolvers may cache an answer, including a negative one.",
)
@click.option(
    "--root", type=PATH, default=_DEFAULTS.root, show_default=True, help="Parent of the services."
)
@retain_option
@click.option(
    "--state-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Where to keep the last known state. Default: a file in $STATE_DIRECTORY or"
    " ~/.local/state/coord.",
)
def dns_command(**options: Any) -> Task:
    r"""Answer DNS queries with the healthy instances of registered services.

    Queries outside the domain are refused, not forwarded. While the cluster is unreachable, answers
    come from the last known state, also after a restart. Without such a state, the reply is
    SERVFAIL. An unknown service or tag gets NXDOMAIN, and one without an available
    instance gets an empty answer. A reply too long for UDP is truncated; TCP returns up to 64 KiB.

    \b
    Names, each with A, AAAA and SRV records:
      NAME.service.coord        the instances of service NAME
      TAG.NAME.service.coord    those that have the tag
      _NAME._tcp.service.coord  the same as NAME.service.coord

    \b
    Example:
      dig @127.0.0.1 -p 8600 web.service.coord SRV
    """
    settings = task.DnsSettings(**options)
    # A claim names just the port, because a wildcard address conflicts with specific addresses.
    return Task(task.run, settings, frozenset(f"port {port}" for _, port in settings.endpoints))
