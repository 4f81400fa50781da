"""Authorizes operator actions and backups, and filters the paths shown in session reports."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.model import authorization
from coord.model.acl import identities_of_address
from coord.server.http.common.trust import is_proxied

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.model.steps import Steps
    from coord.node.view.views import ReportView
    from coord.server.http.context.calls import Call


def require_operator(call: Call) -> None:
    """Raise NoAuthError unless the caller is an operator, by the client port's rules."""
    call.node.settings.operators.require(_who(call), _address(call))


def require_backup_access(call: Call) -> None:
    has_grant = call.node.accounts.may_back_up(call.asked.identities)
    call.node.settings.operators.require_backup_access(
        _who(call), _address(call), has_grant=has_grant
    )


async def listed(call: Call, query: Callable[[ReportView], Steps[list[str]]]) -> list[str]:
    """The paths of a report that the caller may see. An operator sees all of them."""
    return await call.run(call.node.views.report(lambda: _who(call), _address(call), query))


def _who(call: Call) -> authorization.Who:
    asked = call.asked
    return (*identities_of_address(asked.address), *call.node.accounts.who(asked.identities))


def _address(call: Call) -> str:
    """The client's address, or "" if headers reveal a proxy, whose clients must not count as
    local."""
    return "" if is_proxied(call.request) else call.asked.address
