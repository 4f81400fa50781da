"""What ``coord user``, ``coord role`` and ``coord token`` share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from coord.cli.common import context, output
from coord.cli.common.context import Target

if TYPE_CHECKING:
    from coord_client.admin import Admin

T = TypeVar("T")

force_option: Final = click.option(
    "--force", is_flag=True, help="Proceed even if no administrator could log in afterwards."
)


def call(target: Target, body: Callable[[Admin], Awaitable[T]]) -> T:
    """Without a session, which could not be closed after a change of one's own password."""
    return context.call(replace(target, session=False), lambda client: body(client.admin))


def report(target: Target, kind: str, name: str, result: str) -> None:
    """Print the outcome of a change."""
    if target.as_json:
        output.json_line({kind: name, "result": result})
    else:
        output.echo(f"{result} {kind} {name}")


def show(
    target: Target,
    records: list[dict[str, Any]],
    headers: tuple[str, ...],
    rows_of: Callable[[dict[str, Any]], Sequence[tuple[str, ...]]],
) -> None:
    """Print records as JSON lines or as a table."""
    if target.as_json:
        for record in records:
            output.json_line(record)
        return
    table = output.Table(headers)
    for record in records:
        for row in rows_of(record):
            table.add(*row)
    table.show()
