"""``coord vip``: hold a virtual IP address as the leader."""

from __future__ import annotations

import socket

import click

from coord.agent.checks import Check
from coord.agent.failover.candidate import Election
from coord.agent.tasks import Task
from coord.agent.vip import task as vip
from coord.cli.agent.election_options import fence_options
from coord.cli.agent.runner import TaskCommand
from coord.cli.common.arguments import PATH
from coord.cli.common.checks import check_options


@click.command("vip", cls=TaskCommand)
@click.argument("address", metavar="ADDRESS/PREFIX")
@click.argument("device", metavar="DEV")
@click.option("--path", type=PATH, help="The election's znode. Default: /vips/ADDRESS.")
@click.option(
    "--identity",
    default=socket.gethostname,
    show_default="host name",
    help="Name that other clients see for this host.",
)
@check_options
@fence_options
def vip_command(
    address: str,
    device: str,
    path: str | None,
    identity: str,
    check: Check | None,
    fence_cmd: str | None,
    fence_timeout_s: float,
) -> Task:
    r"""Keep a virtual IP address on the device DEV of one healthy host.

    Run the same command on each host. The elected host adds the IPv4 or IPv6 address and
    announces it. The address moves when that host's check fails, DEV goes down, coord is
    stopped, or 'coord handover' asks for it.

    If coord is killed, frozen or cut off from the cluster, the address is removed before another
    host can be elected. Only --fence-cmd covers a paused machine.

    Needs Linux, and root or CAP_NET_ADMIN and CAP_NET_RAW.

    \b
    Example:
      coord vip 192.0.2.10/24 eth0 --check-http http://127.0.0.1/health
    """
    parsed = vip.parse_address(address)
    election = Election(
        path=path or f"/vips/{parsed.ip}",
        identity=identity,
        check=check,
        fence_cmd=fence_cmd,
        fence_timeout_s=fence_timeout_s,
    )
    return Task(vip.run, vip.VipSettings(parsed, device, election))
