"""``coord config from-keepalived``: read keepalived.conf and write a file for ``coord agent``."""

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
    type=click.Path(resolve_path=True),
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
@click.option("--json", "as_json", is_flag=True, help="Print the tables and the report as JSON.")
def from_keepalived_command(
    file: Path,
    *,
    hosts: str,
    auth_file: str | None,
    config_id: str,
    target: Path | None,
    as_json: bool,
) -> None:
    """Translate keepalived.conf into a file for `coord agent --config`.

    Run it for each host. It translates vrrp_instance, vrrp_sync_group, vrrp_script and
    virtual_server blocks, and follows includes. Each line that is not carried over in full is
    named on standard error and at the end of the result. Passwords are never copied or printed.

    \b
    Example:
      coord config from-keepalived /etc/keepalived/keepalived.conf \\
          --hosts h1,h2,h3 -o /etc/coord-agent/agent.toml
    """  # noqa: D301 - click's marker for text that must not be wrapped
    from coord.agent.keepalived import syntax, translate

    made = translate.translate(syntax.read(file, config_id), config_id)
    if made.tables and target is not None:
        write_new_file(target, made.toml(hosts, auth_file))
    if as_json:
        output.json_line({name: [e._asdict() for e in v] for name, v in made._asdict().items()})
    else:
        if made.tables and target is None:
            click.echo(made.toml(hosts, auth_file), nl=False)
        for each in sorted(made.omitted, key=lambda each: each.is_partial):
            output.note(f"{each.verdict}: {each}")
    if not made.tables:
        raise ConfigError(f"{file} has no vrrp_instance or virtual_server that can be translated")
    if not as_json and any(each.kind == "render" for each in made.tables):
        output.note(
            "note: keepalived still programs LVS for the virtual servers; replace the contents of"
            " keepalived.conf with: include /etc/keepalived/coord-*.conf"
        )
    if not as_json and target is not None:
        output.note(f"wrote {target}; check it with `coord agent --check --config {target}`")
