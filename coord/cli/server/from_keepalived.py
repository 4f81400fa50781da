"""``coord config from-keepalived``: translate keepalived.conf for ``coord agent``."""

from __future__ import annotations

import socket
from pathlib import Path

import click

from coord.cli.common import output
from coord.cli.common.arguments import HOSTS
from coord.cli.common.context import DEFAULT_HOSTS
from coord.cli.server.translated_file import output_option, write_new_file
from coord.model.errors import ConfigError


@click.command("from-keepalived")
@click.argument("file", type=click.Path(path_type=Path))
@click.option(
    "--hosts",
    type=HOSTS,
    envvar="COORD_HOSTS",
    default=DEFAULT_HOSTS,
    show_default=True,
    metavar="H:P,…",
    help="The coord servers to name in the file. [COORD_HOSTS]",
)
@click.option(
    "--auth-file",
    type=click.Path(),
    # Do not resolve symbolic links: a secret store may rotate the file by changing a link.
    callback=lambda _ctx, _param, file: file and str(Path(file).absolute()),
    metavar="FILE",
    help="The credentials file to name in the file. It is not read.",
)
@click.option(
    "--config-id",
    default=lambda: socket.gethostname().partition(".")[0],
    show_default="host name",
    metavar="ID",
    help="The host to translate for, as in keepalived's @ID lines.",
)
@output_option
@click.option(
    "--strict",
    is_flag=True,
    help="Write nothing and exit with code 78 if a difference can cost availability or data.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the tables and the report as JSON.")
def from_keepalived_command(
    file: Path,
    *,
    hosts: str,
    auth_file: str | None,
    config_id: str,
    target: Path | None,
    strict: bool,
    as_json: bool,
) -> None:
    """Translate keepalived.conf into a file for `coord agent --config`.

    Run it on each host, because it also reads the scripts and looks up devices and routes.
    It translates vrrp_instance, vrrp_sync_group, vrrp_script, vrrp_track_process and
    virtual_server blocks, and follows includes.

    A report is printed to standard error and appended to the new file. It lists the differences
    that can cost availability or data, then general notes, and then harmless omissions.
    keepalived's passwords are never copied or printed.

    \b
    Example:
      coord config from-keepalived /etc/keepalived/keepalived.conf \\
          --hosts h1,h2,h3 -o /etc/coord-agent/agent.toml
    """  # noqa: D301 - click's marker for text that must not be wrapped
    from coord.agent.keepalived import routes, syntax, translate

    made = translate.translate(
        syntax.read(file, config_id),
        config_id,
        routes.devices_to(hosts),
        routes.devices_without_arp(),
    )
    is_refused = strict and any(each.is_risk for each in made.omitted)
    if made.tables and not is_refused:
        if target is not None:
            write_new_file(target, made.toml(hosts, auth_file))
        elif not as_json:
            output.raw_value(made.toml(hosts, auth_file).encode())
    if as_json:
        tables, omitted = ([each._asdict() for each in it] for it in (made.tables, made.omitted))
        output.json_line({"tables": tables, "omitted": omitted, "notes": made.notes})
    else:
        for line in made.report():
            output.note(line)
    if not made.tables:
        raise ConfigError(f"{file} has no vrrp_instance or virtual_server that can be translated")
    if is_refused:
        raise ConfigError(
            "nothing was written, because the translation can cost availability or data: change"
            f" {file}, or run without --strict and edit the result as the report says"
        )
    if not as_json and target is not None:
        output.note(f"wrote {target}; check it with `coord agent --check --config {target}`")
