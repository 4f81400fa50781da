"""Connect for a read at a given consistency level."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TYPE_CHECKING, TypeVar

from coord.cli.common import context
from coord.cli.common.context import Target
from coord.model import requests
from coord.model.types import ReadLevel
from coord_client.hosts import parse_connect_string

if TYPE_CHECKING:
    from coord_client import Client

T = TypeVar("T")


def call(target: Target, level: ReadLevel, body: Callable[[Client], Awaitable[T]]) -> T:
    """Connect and run ``body``. A stale read uses no session if possible, because opening one needs
    a quorum."""
    if level is ReadLevel.STALE:
        target = context.run(_without_session(target))
    return context.call(target, body)


async def _without_session(target: Target) -> Target:
    """Return a copy of ``target`` that uses no session, or ``target`` if that is not possible.

    Raises OperationTimeoutError if no server seems reachable and a request timed out. Raises
    ConfigError if the servers span clusters, which a client without a session does not check.
    """
    from coord.cli.common import ask
    from coord.health import diagnosis, status_views

    answers = await ask.answers_of(
        ask.addresses_of(target.hosts),
        requests.STATUS,
        target.timeout_s,
        auth=target.login,
        tls=target.tls,
    )
    ask.require_in_time(answers)
    views = [status_views.NodeView.of(answer) for answer in answers]
    diagnosis.require_one_cluster(views)
    # Skip servers that are waiting to join: their tree is empty.
    usable = [view.address for view in views if view.members]
    if not usable:
        return target  # The client retries, and reports why it cannot connect.
    chroot = parse_connect_string(target.hosts).chroot
    return replace(target, hosts=",".join(usable) + chroot, session=False)
