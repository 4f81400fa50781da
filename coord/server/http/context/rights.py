"""Authorization outside ACLs: operator actions and the paths shown in session reports."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coord.model import authorization
from coord.model.acl import identities_of_address
from coord.server.http.common.trust import is_proxied

if TYPE_CHECKING:
    from coord.server.http.context.calls import Call


def require_operator(call: Call) -> None:
    """As for any other connection. Raises NoAuthError."""
    authorization.require_operator(
        call.asked.identities, _address(call), call.node.settings.super_digest
    )


def listed(call: Call, paths: list[str]) -> list[str]:
    """Those whose names the caller may know; the operator may know all."""
    asked = call.asked
    here = (*identities_of_address(asked.address), *asked.identities)
    who = authorization.session_viewer(here, _address(call), call.node.settings.super_digest)
    return authorization.visible_paths(call.node.reader, paths, who)


def _address(call: Call) -> str:
    """Behind a proxy nobody sits at this machine."""
    return "" if is_proxied(call.request) else call.asked.address
