"""Publishes the membership in /zookeeper/config for ZooKeeper clients, one line per server:

    server.ID=host:peerport:electionport:role;clienthost:clientport

A ``version=`` line gives the revision of the change in hexadecimal.

Curator replaces its server list with the client addresses that it finds here, and keeps its list if
there are none. A partial list would hide servers from it, so the client addresses are listed only
if every member has ``publish_client`` set. Otherwise all are left out, as ZooKeeper does with a
static ``clientPort``.
"""

from __future__ import annotations

import re
from typing import Final

from coord.model import requests
from coord.model.acl import SUPER
from coord.model.errors import OK, CorruptionError
from coord.model.paths import CONFIG
from coord.raft.types import Member, MemberRole, Membership
from coord.store.apply.batch import ApplyContext
from coord.store.tables.znode_record import Node

_ADDRESS: Final = re.compile(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+):(?P<port>[1-9][0-9]{0,4})")
_EVERYWHERE: Final = ("0.0.0.0:", "[::]:")
_PORT_MAX: Final = 65_535
_VERSION: Final = b"version="


def publish_members(ctx: ApplyContext, payload: bytes) -> None:
    """Update /zookeeper/config for a new membership, if the list of servers has changed.

    The update is an ordinary set. Its mtime is 0, because a membership entry has no timestamp.
    Raises CorruptionError.
    """
    try:
        listed = _servers(Membership.decode(payload))
    except ValueError as error:
        raise CorruptionError(f"membership {ctx.index} does not decode: {error}") from error
    tree = ctx.tree
    _, record = tree.find(CONFIG)
    before = tree.data_of(record, Node.of(record))
    if before.rpartition(_VERSION)[0] == listed:
        return
    data = listed + _VERSION + f"{ctx.index:x}".encode() if listed else b""
    ctx.enter(ctx.index, 0, ctx.log_ms, 0, [SUPER])
    tree.set(CONFIG, data, -1)
    tree.who = None
    ctx.keep(requests.RECONFIG, 0, 0, 0, (OK, None, ()))


def _servers(membership: Membership) -> bytes:
    """Return one line per member, or b"" if any peer or client address is invalid or a wildcard.

    Members with an ``election_port`` are exempt from this check. Their addresses were given in a
    ZooKeeper reconfig request, and are listed even if they are wildcards.
    """
    members = membership.members
    if not all(m.election_port or (can_dial(m.peer) and can_dial(m.client)) for m in members):
        return b""
    with_client = all(member.publish_client for member in members)
    return "".join(_line(member, with_client=with_client) for member in members).encode()


def _line(member: Member, *, with_client: bool) -> str:
    host, _, port = member.peer.rpartition(":")
    role = "participant" if member.role is MemberRole.VOTER else "observer"
    # coord uses no election port, so make one up if the member has none. Parsers of this line
    # require it to differ from the peer port.
    beside = int(port) + 1 if int(port) < _PORT_MAX else int(port) - 1
    client = f";{member.client}" if with_client else ""
    return f"server.{member.id}={host}:{port}:{member.election_port or beside}:{role}{client}\n"


def is_address(address: str) -> bool:
    found = _ADDRESS.fullmatch(address)
    return found is not None and int(found["port"]) <= _PORT_MAX


def can_dial(address: str) -> bool:
    """Whether ``address`` is a valid "host:port" whose host is neither 0.0.0.0 nor [::]."""
    return is_address(address) and not address.startswith(_EVERYWHERE)
