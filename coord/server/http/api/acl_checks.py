"""Computes password hashes and the caller's permissions for the ACL endpoints."""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from coord.model import authorization
from coord.model import requests as rq
from coord.model.acl import ADMIN, Acl
from coord.model.acl_advice import explained
from coord.model.acl_validation import resolve_acl_in_steps
from coord.model.authorization import Who
from coord.model.errors import BadVersionError, InvalidAclError, NoAuthError
from coord.model.steps import Steps
from coord.model.types import ReadLevel
from coord.model.znode import Stat
from coord.node.gateway.auth.identity import digest_of
from coord.server.http.backend.local_client import Caller
from coord.server.http.common.errors import NotSecureError
from coord.server.http.common.forms import ENTRIES_AT_ONCE, PERMISSIONS, stat_fields
from coord.server.http.common.params import member
from coord.server.http.context.calls import Call

_CHECKED_AT_ONCE: Final = 64


def hash_passwords(call: Call, entries: list[Any]) -> Steps[None]:
    """Replace each digest entry's ``password`` with a hash in its id, because clients do not know
    ``zookeeper.digest_algorithm``.

    Raises CoordError, or UnicodeEncodeError for a lone surrogate.
    """
    for number, entry in enumerate(entries, 1):
        if not number % ENTRIES_AT_ONCE:
            yield
        if not isinstance(entry, dict) or "password" not in entry:
            continue
        if not call.services.trust.is_confidential(call.request):
            raise NotSecureError
        name, password = member(entry, "id", str), member(entry, "password", str)
        if entry.get("scheme") != "digest" or not name or ":" in name:
            raise InvalidAclError("a password needs scheme digest and a name without a colon as id")
        if name in call.node.accounts.users:
            raise InvalidAclError(f"{name} is a user, whom no digest entry matches: use sasl")
        entry["id"] = digest_of(f"{name}:{password}", call.node.settings.digest_algorithm)
        del entry["password"]


async def current_permissions(call: Call, caller: Caller, path: str) -> list[str]:
    granted = await call.read(caller, lambda view: view.permissions(path))
    return [name for name, bit in PERMISSIONS.items() if granted & bit]


class Checked(NamedTuple):
    """The result of a write's checks."""

    acl: tuple[Acl, ...]
    """The new ACL as it would be stored."""
    permissions: list[str]
    """The caller's permissions under the present ACL."""
    revision: int
    stat: bytes


async def check_write(call: Call, caller: Caller, write: rq.SetAcl) -> Checked:
    """Raise the CoordError that the write would, by making its checks in the same order."""
    path = write.path
    assert not isinstance(write.acl, str)  # Only the gateway replaces an ACL with an error text.
    await call.run(call.view(caller).check_quota_write(write))
    authorization.require_role(path, ADMIN, caller.conn.identities_here)
    proven = caller.conn.identities or ()
    acl = await call.run(resolve_acl_in_steps(write.acl, proven, is_zookeeper=False))
    if isinstance(acl, str):
        raise InvalidAclError(acl)
    reply = await caller.ask(rq.GetAcl(path, int(ReadLevel.LINEARIZABLE)))
    permissions = await current_permissions(call, caller, path)
    if "admin" not in permissions:
        raise explained(write, NoAuthError(f"the ACL of {path} does not allow this"))
    stat = reply.body[1]
    version = Stat.unpack(stat).aversion
    if write.version not in (-1, version):
        raise BadVersionError(f"the ACL of {path} has version {version}, not {write.version}")
    return Checked(acl, permissions, reply.revision, stat)


async def preview(call: Call, write: rq.SetAcl) -> dict[str, Any]:
    """Report the permissions that the caller would lose by setting this ACL. Raises CoordError."""
    async with call.caller() as caller:
        who = caller.conn.identities_here
        acl, before, revision, stat = await check_write(call, caller, write)
    lost = await call.run(_not_granted(write.path, acl, before, who))
    return {"path": write.path, "revision": revision, "stat": stat_fields(stat), "lost": lost}


def _not_granted(path: str, acl: tuple[Acl, ...], names: list[str], who: Who) -> Steps[list[str]]:
    """Return the permissions in ``names`` that ``acl`` does not grant. Entries only add
    permissions, so a long ACL can be checked in parts."""
    for at in range(0, len(acl), _CHECKED_AT_ONCE):
        part = acl[at : at + _CHECKED_AT_ONCE]
        names = [it for it in names if not authorization.allows(path, part, PERMISSIONS[it], who)]
        yield
    return names
