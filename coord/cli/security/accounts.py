"""What ``coord user``, ``coord role`` and ``coord token`` share."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from coord.cli.common import context, output
from coord.cli.common.context import Target
from coord.model.errors import AuthFailedError, NotReadyError
from coord.model.requests import STATUS

if TYPE_CHECKING:
    from coord_client.admin import Admin

T = TypeVar("T")

_STATUS_S: Final = 2.0
"""How long a silent host may delay the second attempt."""

force_option: Final = click.option(
    "--force", is_flag=True, help="Proceed even if no administrator could log in afterwards."
)


def call(target: Target, body: Callable[[Admin], Awaitable[T]]) -> T:
    """Without a session, which could not be closed after a change of one's own password.

    Such a client stays on a server that has no leader. That server refuses before it proposes
    anything, so ``body`` is repeated on another. It must make at most one change, as its last step.
    """
    target = replace(target, session=False)
    try:
        return context.call(target, lambda client: body(client.admin))
    except (NotReadyError, AuthFailedError):  # A server that is not added yet knows no users.
        if "," not in target.hosts or not (hosts := context.run(_hosts_with_leader(target))):
            raise
    return context.call(replace(target, hosts=hosts), lambda client: body(client.admin))


async def _hosts_with_leader(target: Target) -> str:
    from coord.cli.common import ask
    from coord.health.diagnosis import require_one_cluster
    from coord.health.status_views import NodeView
    from coord_client.hosts import parse_connect_string

    addresses, timeout_s = ask.addresses_of(target.hosts), min(target.timeout_s, _STATUS_S)
    answers = await ask.answers_of(addresses, STATUS, timeout_s, auth=target.login, tls=target.tls)
    views = [NodeView.of(answer) for answer in answers]
    require_one_cluster(views)
    hosts = ",".join(view.address for view in views if view.leader)
    return hosts and hosts + parse_connect_string(target.hosts).chroot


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
