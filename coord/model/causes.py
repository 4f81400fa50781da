"""The causes of faults. Choose advice by the cause, not by the wording of the message.

Releases up to 0.5.0 send only a message, from which ``Fault.read`` derives the cause.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from coord.model.errors import CoordError


class Cause(StrEnum):
    """A fault's cause. The values are sent to peers and clients, so they must never change."""

    NONE = ""
    """There is no fault, or no cause was given."""
    OTHER = "other"
    """There is a fault, but no specific advice for it."""

    # The network
    CONNECTION_REFUSED = "connection_refused"
    TIMEOUT = "timeout"
    UNRESOLVED = "unresolved"
    CLOSED_AT_ONCE = "closed_at_once"
    """A new connection was closed before any reply, which is how a full server refuses it."""

    # TLS. REVOKED, UNKNOWN_CA and EXPIRED are also values of ``HandshakeError.cause``.
    TLS = "tls"
    CLOSED_AFTER_HANDSHAKE = "closed_after_handshake"
    REVOKED = "revoked"
    UNKNOWN_CA = "unknown_ca"
    EXPIRED = "expired"

    # Logins
    LOGIN_REQUIRED = "login_required"
    LOGIN_REFUSED = "login_refused"
    NO_USERS = "no_users"
    """A login is required, but no user exists."""
    CERTIFICATE_WITHOUT_USER = "certificate_without_user"

    # Refusals between servers
    PEER_REFUSED = "peer_refused"
    TOO_OLD = "too_old"
    """A server lacks the cluster's feature level. ``Fault.subject`` is its id."""
    OTHER_CLUSTER = "other_cluster"
    """The refusing server belongs to another cluster, whose id is ``Fault.subject``."""
    NOT_MEMBER = "not_member"
    """The refused server is not a member, or has been replaced."""

    # Lack of storage space
    DISK = "disk"
    QUOTA = "quota"

    # Refused membership changes. Each value is a reason of ``RaftRefusal``.
    LEARNER_BEHIND = "learner_behind"
    CHANGE_IN_PROGRESS = "change_in_progress"
    TERM_NOT_COMMITTED = "term_not_committed"
    TOO_FEW_ALIVE = "too_few_alive"

    # Other requests
    NO_INHERITED_ACLS = "no_inherited_acls"
    """The server runs 0.1.0, which does not know the ACL scheme for inheritance."""
    SEQUENCE_COUNTERS = "sequence_counters"
    """A revert would advance the sequence counters too far."""
    NEWER_FORMAT = "newer_format"
    """A readable export was written by a later release."""
    WITHDRAWN = "withdrawn"
    """A request timed out, and the cluster has confirmed that it will not be carried out."""

    # Startup failures
    AWAITS_RENEWAL = "awaits_renewal"
    """A certificate is expired or not yet valid, or a TLS file may be only partly written."""
    UNSUITABLE = "unsuitable"
    """A file, an address or the installation is unsuitable, and waiting cannot help."""


MAY_BE_FULL: Final = "it may have too many connections"
"""Said of a server that closes a new connection before any reply."""
PEER_REFUSALS: Final = frozenset(
    {Cause.TLS, Cause.PEER_REFUSED, Cause.TOO_OLD, Cause.OTHER_CLUSTER, Cause.NOT_MEMBER}
)
"""The faults of a peer link that suggest a server is running at the other end."""
LOGIN_FAULTS: Final = frozenset(
    {Cause.LOGIN_REQUIRED, Cause.LOGIN_REFUSED, Cause.NO_USERS, Cause.CERTIFICATE_WITHOUT_USER}
)
_BY_VALUE: Final = {cause.value: cause for cause in Cause if cause}
_RELEASED_MESSAGES: Final = tuple(
    (cause, re.compile(pattern))
    for cause, pattern in (
        (Cause.NO_INHERITED_ACLS, r"one of auth, digest, ip, world, x509"),
        (Cause.NO_USERS, r"authentication required, but no user exists yet"),
        (Cause.LOGIN_REQUIRED, r"^authentication required: log in with"),
        (Cause.LEARNER_BEHIND, r"^learner_behind$|\(learner_behind\)"),
        (Cause.CHANGE_IN_PROGRESS, r"^change_in_progress$|\(change_in_progress\)"),
        (Cause.TERM_NOT_COMMITTED, r"^term_not_committed$|\(term_not_committed\)"),
        (Cause.TOO_FEW_ALIVE, r"^too_few_alive$|\(too_few_alive\)"),
        (Cause.DISK, r"^disk\b"),
        (Cause.QUOTA, r"^quota\b"),
        (Cause.TOO_OLD, r"^server (\d+) supports feature level \d+, but the cluster is at level"),
        (Cause.OTHER_CLUSTER, r"^node \d+ belongs to cluster [0-9a-f]+, node \d+ to ([0-9a-f]+)$"),
        (Cause.NOT_MEMBER, r"^(?:server|node) \d+ (?:was replaced:|is not a member of this)"),
        (Cause.TLS, r"TLS"),
        (Cause.PEER_REFUSED, r"peer protocol|(?:server|node) (?:id )?\d"),
        (Cause.UNRESOLVED, r"Name or service|resol(?:ution|ve)|[Nn]o address|nodename nor"),
    )
)
"""Patterns that derive a cause from a message of releases 0.1.0 to 0.5.0. The first match wins. A
capture group supplies ``Fault.subject``."""


@dataclass(frozen=True, slots=True)
class Fault:
    """A message for people, and its cause for programs. ``Fault()`` means that nothing is wrong."""

    text: str = ""
    cause: Cause = Cause.NONE
    subject: str = ""
    """The server or cluster that the fault is about, for the causes that define one."""

    @classmethod
    def read(cls, text: str, cause: object = None, subject: object = None) -> Fault:
        """Build a fault from the fields that another process sent.

        If ``cause`` is missing or unknown, it is derived from ``text``.
        """
        if isinstance(cause, str) and cause in _BY_VALUE:
            return cls(text, _BY_VALUE[cause], subject if isinstance(subject, str) else "")
        for known, pattern in _RELEASED_MESSAGES:
            if found := pattern.search(text):
                return cls(text, known, found[1] if pattern.groups else "")
        return cls(text, Cause.OTHER if text else Cause.NONE)


def cause_of_error(error: CoordError) -> Cause:
    """The cause of an error from a server of any release."""
    return Fault.read(str(error), error.cause).cause
