"""Helpers for ``coord user``, ``coord role`` and ``coord token``."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from coord.cli.common import context, output
from coord.cli.common.context import Target
from coord.model.errors import AuthFailedError, NoAuthError, NotReadyError

if TYPE_CHECKING:
    from coord_client import Client
    from coord_client._api.admin import Admin

T = TypeVar("T")

_STATUS_S: Final = 2.0
"""The longest wait for a status while ``call`` looks for a usable server."""
_POLL_S: Final = 0.2

force_option: Final = click.option(
    "--force", is_flag=True, help="Proceed even if no administrator could log in afterwards."
)


def call(target: Target, body: Callable[[Admin], Awaitable[T]]) -> T:
    """Run ``body`` without a session: a user could not close one after changing their password.

    Without a session, the client does not move away from a server that lacks a leader or data. Such
    a server changes nothing, so ``body`` is retried on one that has both. For that to be safe,
    ``body`` must make at most one change, as its last step.
    """
    from coord.cli.common import ask

    async def checked(client: Client) -> T:
        # If the status is denied, run ``body`` anyway, so that its refusal is audited.
        with contextlib.suppress(NoAuthError):
            if ask.is_empty(await client.admin.status()):
                raise NotReadyError(
                    "this server does not have the cluster's data yet: raise --timeout, or add"
                    " another server to --hosts"
                )
        return await body(client.admin)

    target = replace(target, session=False)
    try:
        return context.call(target, checked)
    except (NotReadyError, AuthFailedError, NoAuthError) as error:
        is_denied = not isinstance(error, NotReadyError)
        if not (hosts := context.run(_wait_usable_hosts(target, is_denied=is_denied))):
            raise
    return context.call(replace(target, hosts=hosts), checked)


async def _wait_usable_hosts(target: Target, *, is_denied: bool) -> str:
    """Return the hosts that have a leader and data, or "" if a retry is pointless. Waits up to the
    timeout for a joining server."""
    from coord.cli.common import ask
    from coord.health.diagnosis import require_one_cluster
    from coord.health.status_views import NodeView
    from coord_client._network.hosts import parse_connect_string

    addresses, timeout_s = ask.addresses_of(target.hosts), min(target.timeout_s, _STATUS_S)
    deadline_s = time.monotonic() + target.timeout_s
    is_joining = False
    while True:
        asked = (ask.public_status(it, timeout_s, target.tls) for it in addresses)
        answers = zip(addresses, await asyncio.gather(*asked), strict=True)
        found = {address: status for address, status in answers if status}
        require_one_cluster([NodeView.of_status(*it) for it in found.items()])
        usable = [at for at, it in found.items() if it.get("leader") and not ask.is_empty(it)]
        is_joining = is_joining or any(map(ask.is_empty, found.values()))
        if is_denied and not is_joining and len(usable) == len(found):
            return ""  # The denial is final: it was not caused by a server that lacks data.
        if usable:
            return ",".join(usable) + parse_connect_string(target.hosts).chroot
        if not is_joining or time.monotonic() >= deadline_s:
            return ""
        await asyncio.sleep(_POLL_S)


def report(target: Target, kind: str, name: str, result: str) -> None:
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
    if target.as_json:
        for record in records:
            output.json_line(record)
        return
    table = output.Table(headers)
    for record in records:
        for row in rows_of(record):
            table.add(*row)
    table.show()
