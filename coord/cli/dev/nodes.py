"""``coord dev stop`` and ``start``: control individual servers of a running local cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import click

from coord.cli.common import output
from coord.cli.dev.control import ask
from coord.cli.dev.layout import SERVERS_MAX, remembered_nodes
from coord.model.errors import ConfigError

ANSWER_WITHIN_S: Final = 30.0
"""The timeout for the supervisor's reply. It is much longer than a server is given to stop."""

_numbers: Final = click.argument(
    "numbers", metavar="N…", nargs=-1, required=True, type=click.IntRange(1, SERVERS_MAX)
)
_directory: Final = click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory of the running `coord dev`.  [default: .coord]",
)
_as_json: Final = click.option(
    "--json", "as_json", is_flag=True, help="Print JSON, one server per line."
)


@click.command("stop")
@_numbers
@_directory
@_as_json
def stop_command(numbers: tuple[int, ...], directory: Path | None, as_json: bool) -> None:
    """Stop servers of a running `coord dev`.

    Each server is asked to shut down, and stays stopped until `coord dev start`.
    """
    _tell("stop", numbers, directory, as_json=as_json)


@click.command("start")
@_numbers
@_directory
@_as_json
def start_command(numbers: tuple[int, ...], directory: Path | None, as_json: bool) -> None:
    """Start stopped servers of a running `coord dev`.

    Returns once the processes have started. `coord status` shows when they are ready.
    """
    _tell("start", numbers, directory, as_json=as_json)


def _tell(do: str, numbers: tuple[int, ...], directory: Path | None, *, as_json: bool) -> None:
    context = click.get_current_context()
    context.find_root().meta["coord.json"] = as_json
    if directory is None:
        assert context.parent is not None
        directory = context.parent.params["directory"]
    count = remembered_nodes(directory)
    if count is None:
        raise ConfigError(
            f"{directory} is not a coord dev directory: pass the right one with --dir"
        )
    for number in numbers:
        if number > count:
            raise click.UsageError(f"there is no server {number}: server IDs are 1 to {count}")
    wanted = sorted(set(numbers))
    for node in ask(directory, {"do": do, "nodes": wanted}, ANSWER_WITHIN_S):
        if as_json:
            output.json_line(node)
        else:
            click.echo(_line(node))


def _line(node: dict[str, Any]) -> str:
    state = output.styled(
        str(node["state"]), output.GOOD if node["state"] == "running" else output.DOUBTFUL
    )
    process = f", pid {node['pid']}" if node.get("pid") else ""
    return f"server {node['id']} {state}{process}"
