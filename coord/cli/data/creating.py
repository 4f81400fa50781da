"""Create a znode and choose its ACL, for ``coord create`` and ``coord set --create``."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from coord.cli.common import context
from coord.cli.common.context import Target
from coord.cli.data import given_acl, protection
from coord.cli.data.protection import Caller, Source
from coord.model.acl import CREATE, OPEN, Acl
from coord.model.errors import CoordError, NoAuthError, NodeExistsError, NoNodeError
from coord.model.paths import ROOT, parent_of
from coord.model.requests import Create
from coord.model.znode import CreateMode, Stat
from coord_client._api.subtree import RACES_MAX, create_above
from coord_client._session.operations import Kind

if TYPE_CHECKING:
    from coord_client import Client
    from coord_client._session.values import Created


class NewZnode(NamedTuple):
    path: str
    data: bytes
    parents: bool
    mode: CreateMode = CreateMode.PERSISTENT
    ttl_s: float | None = None
    acl: tuple[Acl, ...] = ()
    """The entries of --acl, if any. Missing parents do not get them."""


async def create(target: Target, client: Client, new: NewZnode, inherit: bool | None) -> Created:
    """Create the znode. ``inherit`` is the value of ``protection.inherit_option``."""
    attempt = partial(client.create, new.path, new.data, mode=new.mode, ttl_s=new.ttl_s)
    if inherit is None:
        return await attempt(acl=new.acl or None, make_parents=new.parents)
    acl = await _inheriting_acl(target, client, new) if inherit else OPEN
    # Create the ancestors here: ``make_parents`` would give them the default ACL.
    for _ in range(RACES_MAX if new.parents else 0):
        with suppress(NoNodeError):
            return await attempt(acl=acl)
        await create_above(
            lambda above: context.send(
                target, client, Create(above, b"", acl, CreateMode.PERSISTENT, 0), Kind.WRITE
            ),
            _server_path(client, new),
        )
    return await attempt(acl=acl)


async def put(target: Target, client: Client, new: NewZnode, inherit: bool | None) -> Stat:
    """Set or create the znode."""
    for _ in range(RACES_MAX):
        with suppress(NoNodeError):
            return await _set(client, new)
        with suppress(NodeExistsError):
            return (await create(target, client, new, inherit)).stat
    return await _set(client, new)


async def _set(client: Client, new: NewZnode) -> Stat:
    """Set an existing znode. With --acl it must have that ACL already, so that the value gets the
    readers that the user has named, and no other user's access changes. Raises NoNodeError."""
    if not new.acl:
        return await client.set(new.path, new.data)
    try:
        stored, stat = await client.get_acl(new.path)
    except NoAuthError as error:
        raise NoAuthError(f"cannot compare --acl with the ACL of {new.path}: {error}") from error
    if not given_acl.is_stored_as(new.acl, await Caller.of(client), stored):
        raise NodeExistsError(
            f"nothing was changed: {new.path} exists, and its ACL ({protection.listed(stored)})"
            " cannot be confirmed to equal --acl; change it with `coord acl set`, or leave out"
            " --acl to keep it"
        )
    # Another client may replace the znode meanwhile with one that has its own ACL.
    txn = client.transaction().compare(new.path, "czxid", "=", stat.czxid)
    written = (await txn.set(new.path, new.data).commit())[-1]
    assert isinstance(written, Stat)
    return written


async def _inheriting_acl(target: Target, client: Client, new: NewZnode) -> tuple[Acl, ...]:
    caller = await Caller.of(client)
    source = None if caller.is_named else await _nearest_ancestor(target, client, new)
    if source and not await _is_refused(target, client, new, source):
        protection.warn_of_lockout(target, caller, new.path, source)
    return (caller.inherit_rule,)


def _server_path(client: Client, new: NewZnode) -> str:
    """Return the path with the chroot. For a sequential znode, "0" stands in for the sequence
    number, because a path that ends in a slash is not valid without one."""
    return client.server_path(new.path + "0" if new.mode.is_sequential else new.path)


async def _nearest_ancestor(target: Target, client: Client, new: NewZnode) -> Source | None:
    path = _server_path(client, new)
    while path != ROOT:
        path = parent_of(path)
        try:
            return await protection.read_source(target, client, path)
        except NoNodeError:
            if not new.parents:
                break
    return None


async def _is_refused(target: Target, client: Client, new: NewZnode, source: Source) -> bool:
    """Whether the create is known to fail, so that a warning would only confuse."""
    if not source.is_protected:
        return False
    try:
        if not new.mode.is_sequential and await client.exists(new.path):
            return True
    except NoAuthError:
        return True  # The znode exists and is unreadable, or the user's roles do not cover it.
    # ``read_current`` reveals the user's permissions even on an unreadable ancestor.
    from coord.revert.past import read_current

    path = _server_path(client, new)
    ask = partial(context.send, target, client, kind=Kind.READ)
    try:
        states = await read_current(ask, path, False, lambda _count: None)
    except CoordError:
        return False
    return path not in states and bool(states) and not states[max(states, key=len)].granted & CREATE
