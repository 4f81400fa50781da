"""``coord set-aside``: take a stopped server's data out of use without deleting it."""

from __future__ import annotations

from pathlib import Path

import click

from coord.app import local_socket
from coord.cli.common import output
from coord.cli.common.arguments import stopped_directory_option
from coord.store.datadir import aside
from coord.store.recovery.space import free_bytes_of


@click.command("set-aside")
@stopped_directory_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON, with sizes in bytes.")
def set_aside_command(directory: Path, *, as_json: bool) -> None:
    r"""Set a stopped server's data aside, so that the server can join a cluster afresh.

    The data goes to a new, numbered subdirectory of quarantine/ in the data directory, where
    `coord verify` and `coord restore` can read it. Certificate revocation lists stay in force. If
    the command is interrupted, run it again.

    First confirm with `coord status` that a healthy majority holds the data. Without one, use
    `coord restore`. Afterwards, start the server with --join.

    \b
    Exit codes:
      0   set aside, or there was no data
      74  not a data directory, or disk failure
      75  the server is running
    """
    click.get_current_context().find_root().meta["coord.json"] = as_json
    with aside.changing(directory, strict=True):
        local_socket.remove_from(directory)
        place = aside.set_aside(directory)
    if as_json:
        output.json_line({"directory": str(directory), **quarantine_fields(directory, place)})
        return
    verdict = "set aside" if place else "holds no data"
    click.echo(output.styled(f"{directory}: {verdict}", output.GOOD))
    show_quarantine(directory, place)
    click.echo("  → start the server with --join")


def quarantine_fields(directory: Path, place: Path | None) -> dict[str, object]:
    return {
        "quarantine": str(place) if place else None,
        "quarantine_bytes": aside.quarantine_bytes(directory),
    }


def show_quarantine(directory: Path, place: Path | None) -> None:
    if place:
        output.echo(f"  the former data is in {place}")
    if used := aside.quarantine_bytes(directory):
        output.echo(
            f"  {aside.QUARANTINE}/ takes {output.size(used)} until you delete it, and"
            f" {output.size(free_bytes_of(directory)())} is free"
        )
