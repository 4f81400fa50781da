"""Finds out before a recursive delete whether its user could undo it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any

from coord.cli.common import context, output
from coord.model import requests as rq
from coord.model.acl import CREATE, Acl, is_masked
from coord.model.errors import CoordError, NoAuthError
from coord.model.paths import parent_of
from coord.model.znode import CreateMode
from coord.revert.deletes import can_refill
from coord_client._session.operations import Kind

if TYPE_CHECKING:
    from coord.cli.common.context import Target
    from coord_client import Client


async def warn_if_final(target: Target, client: Client, path: str) -> bool:
    """Warn and return True if the client could not restore the subtree after deleting it. A
    check that fails, for example by a timeout, is reported and does not prevent the delete."""
    await client.sync(path)
    try:
        reason = await _obstacle(target, client, path)
    except CoordError as error:
        text = f"could not check whether you can undo this delete: {error}"
        output.warn(text, as_json=target.as_json)
        return False
    if reason:
        output.warn(f"you will not be able to undo this delete: {reason}", as_json=target.as_json)
    return bool(reason)


async def _obstacle(target: Target, client: Client, path: str) -> str:
    """Return the first reason why the client could not restore the subtree, or ""."""
    root = client.server_path(path)
    barred: dict[str, str] = {}  # By path, what the client lacks to restore the children.
    try:
        async for full, state in _states(target, client, root):
            if len(full) < len(root):
                if not state["perms"] & CREATE:
                    barred[full] = f"the CREATE permission on the parent of {path}"
            elif not CreateMode(state["mode"]).is_ephemeral:
                name = client.client_path(full)
                if parent_of(full) in barred:
                    return f"you lack {barred[parent_of(full)]}"
                if any(is_masked(Acl(*it)) for it in state["acl"]):
                    return f"you need ADMIN to read the password hashes in the ACL of {name}"
                if not can_refill(state["perms"]):
                    barred[full] = f"both the CREATE and the ADMIN permission on {name}"
    except NoAuthError as error:
        return str(error)
    return ""


async def _states(
    target: Target, client: Client, root: str
) -> AsyncIterator[tuple[str, dict[str, Any]]]:
    """Yield the parent of ``root`` and then the subtree, parents first. Unlike ``read_current``,
    this holds the values of only one page."""
    after: str | None = ""
    while after is not None:
        scope = {"path": root, "recursive": True, "current": True, "after": after}
        (page,) = await context.send(target, client, rq.Admin(rq.HISTORY, scope), Kind.READ)
        for entry in page["states"].items():
            yield entry
        after = page["next"]
