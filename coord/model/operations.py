"""Declares each operation: its effect, the permission that it needs and what is audited.

The role checks, the dispatcher, read-only mode, the audit log and the statistics derive their sets
of operations from the two tables here. They do so at import, so a request costs only a lookup. A
server refuses an operation that is not declared.

See "Adding an opcode" in ``docs/internals/architecture.md``.
"""

from __future__ import annotations

from enum import Enum
from typing import Final, NamedTuple

from coord.model import acl
from coord.model import requests as rq


class Effect(Enum):
    """What an operation does. This decides how it is served, and when it is audited."""

    WRITE = "write"
    """Changes znodes through the log, in session order, at most once per sequence number."""
    CONDITION = "condition"
    """Occurs only inside a multi, which it can cause to fail."""
    CLUSTER_CHANGE = "cluster change"
    """Changes something other than znodes, such as the members, the accounts or the snapshots."""
    ZNODE_READ = "znode read"
    """Reads one znode. The request has a ``path`` and a read ``level``."""
    READ = "read"
    """A read other than ZNODE_READ and SENSITIVE_READ, or the start of a watch."""
    SENSITIVE_READ = "sensitive read"
    """An administrative read that is audited even if other reads are not."""
    LOGIN = "login"
    """Presents a credential."""
    SESSION = "session"
    """Concerns the caller's own session, connection or existing watches."""


ALWAYS_AUDITED: Final = (Effect.WRITE, Effect.CLUSTER_CHANGE, Effect.SENSITIVE_READ, Effect.LOGIN)
"""Requests with these effects are audited even if they succeed and ``audit.reads`` is off."""


class Needs(Enum):
    """What is checked before an operation's handler runs. ACLs are always left to the handler."""

    NOTHING = "nothing"
    """Nothing, even if ``auth.required`` is set. The handler may still require a login."""
    LOGIN = "login"
    """A login is needed if ``auth.required`` is set, except on the local socket. The handler must
    check the caller's roles for anything that it reveals or changes."""
    READ = "read"
    """A user's roles must grant this permission on the request's ``path``. The same holds
    for the next four values. As an exception, ``confined_reads`` lets a user browse the ancestors
    of a granted path."""
    WRITE = "write"
    CREATE = "create"
    DELETE = "delete"
    ADMIN = "admin"
    READ_AT_OR_BELOW = "read at or below"
    """As READ, but a grant below ``path`` is enough. The handler filters what it sends."""
    EACH_PART = "each part"
    """Each operation in the request's first field is checked against its own ``needs``."""


PERMISSION_OF: Final = {
    Needs.READ: acl.READ,
    Needs.WRITE: acl.WRITE,
    Needs.CREATE: acl.CREATE,
    Needs.DELETE: acl.DELETE,
    Needs.ADMIN: acl.ADMIN,
}


class Declaration(NamedTuple):
    """An operation that has a request class of its own."""

    opcode: int
    effect: Effect
    needs: Needs
    """Never change this for a write or a condition: replicas check it when they apply the log."""
    audited: tuple[str, ...]
    """The fields to copy into the audit record. Never list a value or a credential."""


_PATH: Final = ("path",)

OPERATIONS: Final[dict[type, Declaration]] = {
    rq.Create: Declaration(rq.CREATE, Effect.WRITE, Needs.CREATE, _PATH),
    rq.Delete: Declaration(rq.DELETE, Effect.WRITE, Needs.DELETE, _PATH),
    rq.Set: Declaration(rq.SET, Effect.WRITE, Needs.WRITE, _PATH),
    rq.SetAcl: Declaration(rq.SET_ACL, Effect.WRITE, Needs.ADMIN, ("path", "acl")),
    rq.Multi: Declaration(rq.MULTI, Effect.WRITE, Needs.EACH_PART, ()),
    rq.Check: Declaration(rq.CHECK, Effect.CONDITION, Needs.READ, _PATH),
    rq.Compare: Declaration(rq.COMPARE, Effect.CONDITION, Needs.READ, _PATH),
    rq.Guard: Declaration(rq.GUARD, Effect.CONDITION, Needs.READ, _PATH),
    rq.Refuse: Declaration(rq.REFUSE, Effect.CONDITION, Needs.LOGIN, ()),
    rq.Get: Declaration(rq.GET, Effect.ZNODE_READ, Needs.READ, _PATH),
    rq.Exists: Declaration(rq.EXISTS, Effect.ZNODE_READ, Needs.READ, _PATH),
    rq.Children: Declaration(rq.CHILDREN, Effect.ZNODE_READ, Needs.READ, _PATH),
    rq.GetAcl: Declaration(rq.GET_ACL, Effect.ZNODE_READ, Needs.READ, _PATH),
    rq.MultiRead: Declaration(rq.MULTI_READ, Effect.READ, Needs.EACH_PART, ()),
    rq.Ephemerals: Declaration(rq.EPHEMERALS, Effect.READ, Needs.LOGIN, ()),
    rq.CountDescendants: Declaration(rq.COUNT_DESCENDANTS, Effect.READ, Needs.READ, _PATH),
    rq.Sync: Declaration(rq.SYNC, Effect.READ, Needs.LOGIN, _PATH),
    rq.Watch: Declaration(rq.WATCH, Effect.READ, Needs.READ_AT_OR_BELOW, _PATH),
    rq.AddWatch: Declaration(rq.ADD_WATCH, Effect.READ, Needs.READ_AT_OR_BELOW, _PATH),
    rq.ListWatch: Declaration(rq.LIST_WATCH, Effect.READ, Needs.READ, _PATH),
    rq.Unwatch: Declaration(rq.UNWATCH, Effect.SESSION, Needs.LOGIN, ()),
    rq.RemoveWatches: Declaration(rq.REMOVE_WATCHES, Effect.SESSION, Needs.LOGIN, _PATH),
    rq.CheckWatches: Declaration(rq.CHECK_WATCHES, Effect.SESSION, Needs.LOGIN, _PATH),
    rq.SetWatches: Declaration(rq.SET_WATCHES, Effect.SESSION, Needs.LOGIN, ()),
    rq.WhoAmI: Declaration(rq.WHO_AM_I, Effect.SESSION, Needs.LOGIN, ()),
    rq.Pipeline: Declaration(rq.PIPELINE, Effect.SESSION, Needs.LOGIN, ()),
    rq.Takeover: Declaration(rq.TAKEOVER, Effect.SESSION, Needs.LOGIN, ()),
    rq.Connect: Declaration(rq.CONNECT, Effect.SESSION, Needs.NOTHING, ()),
    rq.Ping: Declaration(rq.PING, Effect.SESSION, Needs.NOTHING, ()),
    rq.Close: Declaration(rq.CLOSE, Effect.SESSION, Needs.NOTHING, ()),
    rq.Auth: Declaration(rq.AUTH, Effect.LOGIN, Needs.NOTHING, ("scheme",)),
    rq.Sasl: Declaration(rq.SASL, Effect.LOGIN, Needs.NOTHING, ()),
    rq.Reconfig: Declaration(
        rq.RECONFIG, Effect.CLUSTER_CHANGE, Needs.LOGIN, ("joining", "leaving", "members")
    ),
}
"""The declaration of each request class. ``Admin`` requests are declared in ``ADMIN`` instead, and
``HangUp`` is not an operation."""


class Caller(Enum):
    """Who may reach the handler of an administrative operation."""

    ANYONE = "anyone"
    LOGGED_IN = "logged in"
    """Like ``Needs.LOGIN``. The handler makes any further check."""
    BACKUP = "backup"
    """An operator, or a user with the backup grant."""
    OPERATOR = "operator"
    """The superuser, an admin of /, or a trusted local client (``authorization.Operators``)."""


class AdminDeclaration(NamedTuple):
    """An operation that is sent as an ``Admin`` request."""

    effect: Effect
    caller: Caller
    leader_only: bool = False
    """Whether a follower forwards the request to the leader, after authorizing the caller."""
    waits_for_events: bool = False
    """Whether the request waits while a watch on its connection replays missed events. Otherwise
    its reply could show the client a change before the change's event."""
    masked: tuple[str, ...] = ()
    """Arguments that the audit log must mask, although their names do not suggest a secret."""


ADMIN: Final[dict[int, AdminDeclaration]] = {
    rq.STATUS: AdminDeclaration(Effect.READ, Caller.ANYONE),
    rq.DIGEST: AdminDeclaration(Effect.READ, Caller.LOGGED_IN),
    rq.MEMBERS: AdminDeclaration(Effect.READ, Caller.LOGGED_IN),
    rq.DIAGNOSTICS: AdminDeclaration(Effect.READ, Caller.LOGGED_IN),
    rq.ACTIVITY: AdminDeclaration(Effect.READ, Caller.LOGGED_IN),
    rq.USAGE: AdminDeclaration(Effect.READ, Caller.LOGGED_IN),
    # The text may be part of a znode's value, for example in a search for a leaked password.
    rq.SEARCH: AdminDeclaration(Effect.READ, Caller.LOGGED_IN, masked=("text",)),
    rq.HISTORY: AdminDeclaration(Effect.READ, Caller.LOGGED_IN, waits_for_events=True),
    rq.WHY_SESSION: AdminDeclaration(Effect.READ, Caller.LOGGED_IN, waits_for_events=True),
    rq.RESULT_OF: AdminDeclaration(Effect.READ, Caller.LOGGED_IN, waits_for_events=True),
    rq.SESSIONS: AdminDeclaration(Effect.READ, Caller.LOGGED_IN, waits_for_events=True),
    # Users who log in with a password, except by SASL, may manage their own password and tokens.
    # Otherwise these handlers require an operator.
    rq.ACCOUNTS: AdminDeclaration(Effect.SENSITIVE_READ, Caller.LOGGED_IN),
    rq.ACCOUNT_CHANGE: AdminDeclaration(Effect.CLUSTER_CHANGE, Caller.LOGGED_IN),
    # Auditing BACKUP is enough, because BACKUP_READ needs the checksum that BACKUP returns.
    rq.BACKUP: AdminDeclaration(Effect.SENSITIVE_READ, Caller.BACKUP),
    rq.BACKUP_READ: AdminDeclaration(Effect.READ, Caller.BACKUP),
    rq.LOG_TAIL: AdminDeclaration(Effect.SENSITIVE_READ, Caller.OPERATOR),
    rq.SNAPSHOT: AdminDeclaration(Effect.CLUSTER_CHANGE, Caller.OPERATOR),
    rq.DROP_HISTORY: AdminDeclaration(Effect.CLUSTER_CHANGE, Caller.OPERATOR),
    rq.MEMBER_CHANGE: AdminDeclaration(Effect.CLUSTER_CHANGE, Caller.OPERATOR, leader_only=True),
    rq.TRANSFER: AdminDeclaration(Effect.CLUSTER_CHANGE, Caller.OPERATOR, leader_only=True),
    rq.FINALIZE_UPGRADE: AdminDeclaration(Effect.CLUSTER_CHANGE, Caller.OPERATOR, leader_only=True),
}


def with_effect(*effects: Effect) -> frozenset[type]:
    return frozenset(kind for kind, it in OPERATIONS.items() if it.effect in effects)


def needing(needs: Needs) -> frozenset[type]:
    return frozenset(kind for kind, it in OPERATIONS.items() if it.needs is needs)


def role_permissions(*effects: Effect) -> dict[type, int]:
    """Map request classes with these effects to the permission that roles must grant on their
    ``path``. Classes whose ``needs`` is not in ``PERMISSION_OF`` are omitted."""
    return {
        kind: PERMISSION_OF[it.needs]
        for kind, it in OPERATIONS.items()
        if it.effect in effects and it.needs in PERMISSION_OF
    }


SEQUENCED: Final[frozenset[type]] = with_effect(Effect.WRITE) | {rq.Close}
"""The requests that use up one of their session's sequence numbers."""
ZNODE_WRITES: Final[tuple[type, ...]] = tuple(role_permissions(Effect.WRITE))
"""The writes other than ``Multi``."""
ZNODE_WRITE_OPCODES: Final = frozenset(OPERATIONS[kind].opcode for kind in ZNODE_WRITES)
