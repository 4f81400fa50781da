"""Chooses the servers for a command that must work when no session can be opened."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from coord.cli.common import context
from coord.cli.common.context import Target
from coord.model import requests
from coord_client._network.hosts import parse_connect_string

if TYPE_CHECKING:
    from coord.health.status_views import NodeView


def without_session(target: Target, is_usable: Callable[[NodeView], bool]) -> Target:
    """Return a copy of ``target`` that uses no session and lists only the usable servers, or
    ``target`` if there are none. A client without a session stays with the first server it reaches.

    Raises OperationTimeoutError if no server seems reachable and a request timed out. Raises
    ConfigError if the servers span clusters, which a client without a session does not check.
    """
    from coord.cli.common import ask
    from coord.health import diagnosis, status_views

    answers = context.run(
        ask.answers_of(
            ask.addresses_of(target.hosts),
            requests.STATUS,
            target.timeout_s,
            auth=target.login,
            tls=target.tls,
        )
    )
    ask.require_in_time(answers)
    views = [status_views.NodeView.of(answer) for answer in answers]
    diagnosis.require_one_cluster(views)
    usable = [view.address for view in views if is_usable(view)]
    if not usable:
        return target  # The client retries, and reports why it cannot connect.
    chroot = parse_connect_string(target.hosts).chroot
    return replace(target, hosts=",".join(usable) + chroot, session=False)
