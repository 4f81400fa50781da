"""``coord vip``: hold virtual IP addresses as the leader."""

from __future__ import annotations

import socket
from typing import Any

import click

from coord.agent.failover.commands import CommandSettings
from coord.agent.failover.election import EXPIRY_GRACE_S, Election
from coord.agent.tasks import Task
from coord.agent.vip import task as vip
from coord.agent.vip.settings import KEEP_ANNOUNCE_S, VipSettings, parse_binding
from coord.cli.agent.election_options import fence_options
from coord.cli.agent.role_options import role_options
from coord.cli.agent.runner import TaskCommand
from coord.cli.common.arguments import DURATION_OR_ZERO, PATH
from coord.cli.common.checks import check_options


class _VipCommand(TaskCommand):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.MissingParameter:
            # Given only an address, click parses it as DEV and reports the address as missing.
            text = "give the addresses and then the device, such as 192.0.2.10/24 eth0"
            raise click.UsageError(text, ctx) from None


@click.command("vip", cls=_VipCommand)
@click.argument("address", metavar="ADDRESS/PREFIX...", nargs=-1, required=True)
@click.argument("device", metavar="DEV")
@click.option(
    "--path",
    type=PATH,
    help="The election's znode. Hosts with different paths hold the addresses at the same time,"
    " which suits only separate networks. Required with several addresses. Default for one"
    " address: /vips/ADDRESS.",
)
@click.option(
    "--identity",
    default=socket.gethostname,
    show_default="host name",
    help="Name that other clients see for this host.",
)
@role_options
@click.option(
    "--announce-interval",
    "announce_s",
    type=DURATION_OR_ZERO,
    help="Repeat the announcement at this interval; 0 for never. Default: never, or"
    f" {KEEP_ANNOUNCE_S:g}s with --on-outage keep.",
)
@check_options
@fence_options
def vip_command(
    *,
    address: tuple[str, ...],
    device: str,
    path: str | None,
    on_outage: str,
    failover_s: float,
    on_gain: str | None,
    on_loss: str | None,
    on_standby: str | None,
    announce_s: float | None,
    **election: Any,
) -> Task:
    r"""Keep virtual IP addresses on the device DEV of one healthy host.

    Run the same command on each host. The elected host adds the IPv4 or IPv6 addresses and
    announces them. They move together when that host's check fails, a device goes down, coord is
    stopped, or `coord handover` asks for it. Write ADDRESS/PREFIX@DEV for an address that belongs
    on another device.

    If coord is killed, frozen or cut off from the cluster, the addresses are by default removed
    before another host can be elected. A paused machine keeps them, so it needs --fence-cmd.

    Needs Linux, and root or CAP_NET_ADMIN and CAP_NET_RAW. For IPv4, coord turns on
    net.ipv4.conf.DEV.promote_secondaries, so that removing one address leaves the others.

    The commands of --on-gain, --on-loss and --on-standby run one at a time. They get
    COORD_ADDRESSES, COORD_PATH and COORD_ROLE, and COORD_TOKEN once the host has led. If the
    cluster does not answer at startup, --on-standby runs after the failover time. The host
    cannot take over before that command has ended and the health check has passed again.

    \b
    Examples:
      coord vip 192.0.2.10/24 eth0 --path /vips/192.0.2.10 \
        --check-http http://127.0.0.1/health
      coord vip 192.0.2.10/24 2001:db8::10/64 eth0 --path /vips/192.0.2.10 \
        --on-outage keep --failover-time 3s
    """
    bindings = tuple(parse_binding(each, device) for each in address)
    default_path = f"/vips/{bindings[0].address.ip}"
    if path is None and len(bindings) > 1:
        raise click.UsageError(
            "several addresses need --path, with the same value on every host; a host that already"
            f" runs this list without it uses {default_path}"
        )
    settings = VipSettings(
        bindings=bindings,
        election=Election(
            path=path or default_path,
            session_timeout_s=failover_s - EXPIRY_GRACE_S,
            **election,
        ),
        keeps=on_outage == "keep",
        commands=CommandSettings(on_gain=on_gain, on_loss=on_loss, on_standby=on_standby),
        announce_s=announce_s,
    )
    return Task(vip.run, settings, settings.claims)
