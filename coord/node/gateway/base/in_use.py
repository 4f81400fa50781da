"""Tracks the certificates and tokens that clients use, so that their expiry can be reported.

A client keeps its connection when its credential files are renewed, so the server still sees the
old credential. To avoid false alarms, a short-lived certificate is reported only if it was already
due for renewal when its connection was first used. A short-lived token is reported only if its user
has no newer one.
"""

from __future__ import annotations

import heapq
import math
from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from coord.model.accounts import method_of, value_of
from coord.model.acl import PROOF
from coord.tls.expiry import SHORT_LIVED_MS, Credential

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from coord.model.accounts import Accounts
    from coord.model.acl import Identity

LONG_LIVED_MS: Final = 100 * 86_400_000
"""A client certificate whose lifetime is between SHORT_LIVED_MS and LONG_LIVED_MS is never reported
as critical. Connections often outlast a 90-day cert-manager certificate, and the server cannot see
the renewal. The alert rules make the same exception."""
RECENT_MS: Final = 5 * 60_000
"""How long a token with an expiry time, or a certificate due for renewal, counts as in use after it
was presented. Many HTTP clients and commands disconnect before the next metrics scrape."""
RECENT_MAX: Final = 1_000


def most_urgent(
    credentials: Collection[Credential], now_ms: int, count: int = 1
) -> list[Credential]:
    """Return up to ``count`` credentials that are due for renewal, most urgent first. If none is
    due, return the one that will be due next.

    Sorting by expiry would let a short-lived credential hide one that needs renewal.
    """
    due = [it for it in credentials if it.due_ms < now_ms]
    if due or not credentials:
        return heapq.nsmallest(count, due)
    return [min(credentials, key=lambda it: it.due_ms)]


class CredentialsInUse:
    """The clients' credentials. A *holder* is any object that stands for an open connection."""

    def __init__(self, wall_ms: Callable[[], int], accounts: Callable[[], Accounts]) -> None:
        self._wall_ms = wall_ms
        self._accounts = accounts
        self._certificates: dict[object, Credential | None] = {}
        """Each holder's certificate, or None if it is short-lived."""
        self._tokens: dict[object, Credential] = {}
        self._recent: OrderedDict[tuple[str, Credential], int] = OrderedDict()
        """When each token with an expiry time, and each certificate due for renewal, was last
        presented, oldest first."""

    def add_certificate(self, holder: object, certificate: Credential) -> bool:
        """Note the certificate of a connection. Returns False if the holder is already known."""
        if holder in self._certificates:
            return False
        is_short_lived = certificate.lifetime_ms < SHORT_LIVED_MS
        if SHORT_LIVED_MS <= certificate.lifetime_ms < LONG_LIVED_MS:
            certificate = certificate._replace(critical_ms=math.inf)
        self._certificates[holder] = None if is_short_lived else certificate
        if certificate.due_ms < self._wall_ms():
            self._remember("certificate", certificate)
        return True

    def add_login(self, proven: tuple[Identity, ...], holder: object = None) -> None:
        """Forget the holder's earlier token. Record this login's token if it has an expiry time."""
        self._tokens.pop(holder, None)
        if method_of(proven) == "token" and self._accounts().expiry_ms(proven):
            key = value_of(PROOF, proven).removeprefix("token:")
            record = self._accounts().tokens[key]
            token = Credential.of(key, record.expires_ms, record.expires_ms - record.created_ms)
            self._remember("token", token)
            if holder is not None:
                self._tokens[holder] = token

    def release(self, holder: object) -> None:
        self._certificates.pop(holder, None)
        self._tokens.pop(holder, None)

    def certificates(self) -> list[Credential]:
        """Return the certificates to report. There may be duplicates."""
        return [*filter(None, self._certificates.values()), *self._presented("certificate")]

    def tokens(self) -> list[Credential]:
        """Return the valid tokens to report, named by id. There may be duplicates."""
        records, now_ms = self._accounts().tokens, self._wall_ms()
        used = [*self._tokens.values(), *self._presented("token")]
        valid = [it for it in used if it.expires_ms > now_ms and it.name in records]
        if short_lived := {it.name for it in valid if it.lifetime_ms < SHORT_LIVED_MS}:
            by_age = sorted(records, key=lambda key: records[key].created_ms)
            newest = {records[key].user: key for key in by_age}
            rotated = short_lived.difference(newest.values())
            return [it for it in valid if it.name not in rotated]
        return valid

    def _remember(self, kind: str, credential: Credential) -> None:
        self._recent[kind, credential] = self._wall_ms()
        self._recent.move_to_end((kind, credential))
        if len(self._recent) > RECENT_MAX:
            self._recent.popitem(last=False)

    def _presented(self, kind: str) -> list[Credential]:
        since_ms = self._wall_ms() - RECENT_MS
        return [it for (of, it), at_ms in self._recent.items() if of == kind and at_ms > since_ms]
