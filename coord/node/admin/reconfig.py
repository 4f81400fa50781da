"""Serves ZooKeeper's reconfig request, if enabled, and replies once the change is applied locally.

Servers are identified by id. The addresses that the request gives for a new server are used until
that server starts and advertises its own.
"""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

from coord.model import requests as rq
from coord.model.errors import (
    BadArgumentsError,
    BadVersionError,
    ConnectionLostError,
    CoordError,
    ReconfigDisabledError,
)
from coord.model.networks import is_everywhere
from coord.node.admin.requests import RECONFIGURE
from coord.node.core.replacement import AWAITED
from coord.node.gateway.base.connection import Pause, Phase
from coord.raft.types import MemberRole, Membership

if TYPE_CHECKING:
    from coord.node.admin.requests import Admin
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.context import Context
    from coord.node.view.views import Views

PARTICIPANT: Final = "participant"
OBSERVER: Final = "observer"
_IN_FORCE_MS_MAX: Final = 10_000
_PROMOTION_MS_MAX: Final = 2_000
"""The longest that the reply waits for a joining server to be promoted, so that it can list the
server as a participant."""
_LOOK_MS: Final = 50
_CLIENT_PORT: Final = "2181"
_HOST: Final = r"(?:\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)"
_PORT: Final = r"[0-9]{1,5}"
_SERVER: Final = re.compile(
    rf"(server\.)?(?P<id>[0-9]{{1,9}})\s*=\s*(?P<host>{_HOST}):(?P<port>{_PORT})"
    rf":(?P<election_port>{_PORT})(:(?P<role>{PARTICIPANT}|{OBSERVER}))?"
    # A line may end with a client address, a TLS client address, or both. coord prefers the former.
    rf"(;;?((?P<client_host>{_HOST}):)?(?P<client_port>{_PORT}))?(;(({_HOST}:)?{_PORT})?)?",
    re.IGNORECASE | re.ASCII,
)
_VERSION: Final = re.compile(rb"^version=([0-9a-f]+)$", re.MULTILINE)


class Reconfigurer:
    KINDS: ClassVar[tuple[type, ...]] = (rq.Reconfig,)

    def __init__(self, context: Context, views: Views, admin: Admin) -> None:
        self._views = views
        self._admin = admin
        self._replies = context.replies
        self._raft = context.driver.raft
        self._store = context.store
        self._clock = context.clock
        self._loop = context.loop
        self._is_allowed = context.settings.reconfig

    def serve(self, conn: Connection, xid: int, request: rq.Reconfig) -> None:
        """Ask the leader for the change, and reply with the new /zookeeper/config once this server
        has applied it. Raises CoordError."""
        arguments = self._checked(conn, request)
        conn.pause(Pause.RECONFIG)
        change = rq.Admin(rq.MEMBER_CHANGE, arguments)
        self._admin.ask_leader(conn, change, partial(self._decided, conn, xid, arguments))

    def _checked(self, conn: Connection, request: rq.Reconfig) -> dict[str, Any]:
        """Validate a request and return the arguments of its MEMBER_CHANGE. The checks are in
        ZooKeeper's order: the version, the arguments, and then the client's permission."""
        if not self._is_allowed:
            raise ReconfigDisabledError("reconfig is disabled on this server")
        found = _VERSION.search(self._views.config()[0])
        current = int(found[1], 16) if found else 0
        if request.version not in (-1, current):
            raise BadVersionError(f"the configuration has version {current}")
        arguments = wanted(request)
        self._views.require_config_write(conn.identities_here)
        return arguments

    def _decided(
        self, conn: Connection, xid: int, arguments: dict[str, Any], outcome: list[Any] | CoordError
    ) -> None:
        if conn.phase is Phase.CLOSED:
            return
        if isinstance(outcome, CoordError):
            self._replies.refuse(conn, xid, outcome)
            self._replies.resume(conn, Pause.RECONFIG)
        else:
            votes = dict.fromkeys(outcome[0]) | dict(arguments["joining"])
            self._await(conn, xid, votes, self._clock.monotonic_ms())

    def _await(
        self, conn: Connection, xid: int, votes: dict[int, bool | None], since_ms: int
    ) -> None:
        """Poll until this server has applied the change or the wait times out, and then reply.

        ``votes`` has the requested role of each member of the new configuration: True for a voter,
        False for an observer, and None if the request did not name the member.
        """
        if conn.phase is Phase.CLOSED:
            return
        waited_ms = self._clock.monotonic_ms() - since_ms
        packed = self._store.machine.membership
        applied = Membership.decode(packed) if packed else self._raft.membership
        if is_in_force(applied, votes, needs_promotion=waited_ms < _PROMOTION_MS_MAX):
            reply = conn.codec.reply(xid, self._views.revision, self._views.config())
            self._replies.send(conn, reply)
        elif waited_ms >= _IN_FORCE_MS_MAX:
            late = ConnectionLostError(
                "timed out waiting for the reconfig; it may still take effect"
            )
            self._replies.refuse(conn, xid, late)
        else:
            again = partial(self._await, conn, xid, votes, since_ms)
            self._loop.call_later(_LOOK_MS, again)
            return
        self._replies.resume(conn, Pause.RECONFIG)


def is_in_force(
    applied: Membership, votes: dict[int, bool | None], *, needs_promotion: bool
) -> bool:
    """Whether ``applied`` is a non-joint configuration with the members and roles in ``votes``.

    A JOINING member counts as a voter. With ``needs_promotion``, a requested voter whose
    server has connected must first be promoted.
    """
    if applied.is_joint or {member.id for member in applied.members} != votes.keys():
        return False
    for member in applied.members:
        if votes[member.id] is (member.role is MemberRole.LEARNER):
            return False
        is_catching_up = member.role is MemberRole.JOINING and member.incarnation != AWAITED
        if votes[member.id] and is_catching_up and needs_promotion:
            return False
    return True


def wanted(request: rq.Reconfig) -> dict[str, Any]:
    """Translate a reconfig request into the arguments of a MEMBER_CHANGE. Raises
    BadArgumentsError."""
    if request.members:
        if request.joining or request.leaving:
            raise BadArgumentsError(
                "specify either the full member list or joining and leaving servers, not both"
            )
        return _arguments(_servers(request.members), [], keep=False)
    leaving = [_id(text) for text in _split(request.leaving)]
    joining = _servers(request.joining)
    if not joining and not leaving:
        raise BadArgumentsError("no joining or leaving servers were specified")
    return _arguments(joining, leaving, keep=True)


def _arguments(servers: list[re.Match[str]], leaving: list[int], *, keep: bool) -> dict[str, Any]:
    return {
        "action": RECONFIGURE,
        "joining": [[int(it["id"]), (it["role"] or "").lower() != OBSERVER] for it in servers],
        "addresses": [
            [int(it["id"]), f"{it['host']}:{it['port']}", _client(it), int(it["election_port"])]
            for it in servers
        ],
        "leaving": leaving,
        "keep": keep,
    }


def _client(server: re.Match[str]) -> str:
    port = server["client_port"] or _CLIENT_PORT
    named = f"{server['client_host'] or '0.0.0.0'}:{port}"  # noqa: S104 (ZooKeeper's default)
    return f"{server['host']}:{port}" if is_everywhere(named) else named


def _split(text: str) -> list[str]:
    return [part.strip() for part in re.split(r"[,\n]", text) if part.strip()]


def _servers(text: str) -> list[re.Match[str]]:
    """Parse server lines in the format of /zookeeper/config."""
    found = []
    for line in _split(text):
        if line.startswith(("version=", "#")):
            continue
        match = _SERVER.fullmatch(line)
        if match is None:
            raise BadArgumentsError(f"{line[:80]!r} is not server.ID=HOST:PORT:PORT[:ROLE];PORT")
        found.append(match)
    return found


def _id(text: str) -> int:
    if not (text.isascii() and text.isdecimal() and len(text) <= 9):
        raise BadArgumentsError(f"{text[:80]!r} is not a valid server id")
    return int(text)
