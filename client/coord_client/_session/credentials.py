"""Stores a client's credentials and decides when to send them.

A login lasts for one connection, so each new connection sends all credentials again. A credential
that no server has accepted is dropped when its caller stops waiting. An accepted
credential is kept until it is replaced. A Kerberos credential is sent as a single-use token.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, Final

from coord.model.acl import DIGEST_ALGORITHMS
from coord.model.errors import (
    OK,
    AuthFailedError,
    BadArgumentsError,
    ConnectionLostError,
    CoordError,
    LimitError,
    from_code,
)
from coord.model.requests import KERBEROS, Auth
from coord.protocol.native.client import Reply, encode_request
from coord.protocol.native.requests import CREDENTIAL_BYTES_MAX, SCHEME_BYTES_MAX
from coord_client._network.auth_source import AuthSource
from coord_client._network.retry import TRANSIENT
from coord_client._session.operations import Waiter

CREDENTIALS_MAX: Final = 16
"""Limits a client's number of credentials, because every reconnect sends them all."""


def checked_credential(scheme: str, credential: str | bytes) -> Auth:
    """Build an Auth request. Raises BadArgumentsError, which never quotes the credential."""
    if not 0 < len(scheme.encode()) <= SCHEME_BYTES_MAX:
        raise BadArgumentsError(f"an auth scheme must be 1 to {SCHEME_BYTES_MAX} bytes long")
    data = credential.encode() if isinstance(credential, str) else credential
    if len(data) > CREDENTIAL_BYTES_MAX:
        raise BadArgumentsError(f"a credential must not exceed {CREDENTIAL_BYTES_MAX} bytes")
    if scheme == "digest" and b":" not in data:
        raise BadArgumentsError("a digest credential must have the form user:password")
    if scheme == KERBEROS:
        from coord_client._network.kerberos import parse_login  # noqa: PLC0415

        parse_login(data)
    return Auth(scheme, data)


def checked_credentials(auth: Iterable[tuple[str, str | bytes]]) -> list[Auth]:
    """Build one Auth request per distinct credential. Raises BadArgumentsError."""
    pairs: list[Any] = list(auth)
    if not all(isinstance(pair, tuple | list) and len(pair) == 2 for pair in pairs):
        raise BadArgumentsError("auth must be a list of (scheme, credential) pairs")
    return list(dict.fromkeys(checked_credential(*pair) for pair in pairs))


def digest_id(user: str, password: str, algorithm: str = "sha1") -> str:
    """Return the id for this user and password in a ``digest`` ACL entry.

    :param user: The user's name.
    :param password: The password, in plain text.
    :param algorithm: The servers' ``zookeeper.digest_algorithm``: sha1, sha256 or sha3-256.
    """
    if algorithm not in DIGEST_ALGORITHMS:
        raise BadArgumentsError(f"the algorithm must be one of {', '.join(DIGEST_ALGORITHMS)}")
    if ":" in user:
        raise BadArgumentsError("a user name must not contain a colon")
    import hashlib  # noqa: PLC0415  # Slow to import, and few programs need it.

    # SHA-1 is ZooKeeper's default. Its security depends on a strong password.
    credential = f"{user}:{password}".encode()
    proof = hashlib.new(algorithm.replace("-", "_"), credential, usedforsecurity=False).digest()
    return f"{user}:{base64.b64encode(proof).decode()}"


@dataclass(slots=True)
class _Credential:
    request: Auth
    waiter: Waiter
    is_accepted: bool = False
    is_outdated: bool = False
    """Whether this credential counts as accepted, but its latest login got AuthFailedError."""

    @property
    def is_wanted(self) -> bool:
        return self.is_accepted or not self.waiter.done()

    def is_replaced_by(self, newer: Auth) -> bool:
        """Whether ``newer`` replaces this credential.

        A ``token`` replaces accepted tokens, because a connection has one user. A digest user can
        have several valid passwords, so an old password is replaced only after it was refused.
        """
        scheme, data = self.request
        if not self.is_accepted or scheme != newer.scheme:
            return False
        if scheme == "token" or data == newer.credential:
            return True
        is_same_name = data.partition(b":")[0] == newer.credential.partition(b":")[0]
        return self.is_outdated and (is_same_name or scheme == KERBEROS)

    def refusal(self, reply: Reply) -> CoordError:
        """Build the error for a refusal, omitting the secret."""
        scheme, data = self.request
        who = f" of user {data.partition(b':')[0].decode(errors='replace')!r}"
        whose = who if scheme == "digest" else ""
        return from_code(reply.code, f"the {scheme} credential{whose} was refused: {reply.error()}")


class Credentials:
    """A client's credentials and its pending Auth requests."""

    def __init__(self) -> None:
        self._all: list[_Credential] = []
        self._asked: dict[int, _Credential] = {}
        """This connection's unanswered credentials, by xid."""
        self._opening_xid = 0
        """The xid of the last Auth request that was sent when this connection opened."""
        self._refusal: CoordError | None = None
        self.tokens: dict[Auth, bytes] = {}
        """The latest token for each Kerberos credential."""

    def add(self, request: Auth, waiter: Waiter) -> None:
        """Store a credential; ``waiter`` receives the server's reply. Raises LimitError."""
        self._all = [each for each in self._all if each.is_wanted]
        # Drop an accepted duplicate, or the same single-use Kerberos token would be sent twice.
        if request.scheme == KERBEROS:
            self._all = [it for it in self._all if not (it.is_accepted and it.request == request)]
        if sum(not each.is_replaced_by(request) for each in self._all) >= CREDENTIALS_MAX:
            raise LimitError(f"a client can have at most {CREDENTIALS_MAX} credentials")
        self._all.append(_Credential(request, waiter))

    def renew(self) -> None:
        """Let a subclass replace the credentials before a new connection logs in."""

    def frames(self, xid: int) -> Iterator[bytes]:
        """Yield a new connection's Auth requests, with xids after ``xid``."""
        self._asked.clear()
        self._all = [each for each in self._all if each.is_wanted]
        self._opening_xid, self._refusal = xid + len(self._all), None
        for credential in self._all:
            xid += 1
            yield self._asking(xid, credential)

    def newest(self, xid: int) -> bytes:
        """Encode the Auth request of the newest credential."""
        return self._asking(xid, self._all[-1])

    def _asking(self, xid: int, credential: _Credential) -> bytes:
        self._asked[xid] = credential
        request = credential.request
        if request.scheme == KERBEROS:
            request = Auth(KERBEROS, self.tokens[request])
        return encode_request(xid, request)

    def needing_tokens(self) -> list[Auth]:
        """Return the Kerberos credentials that need a fresh token on each new connection."""
        return [it.request for it in self._all if it.request.scheme == KERBEROS and it.is_wanted]

    def give_up(self, request: Auth, error: CoordError) -> bool:
        """Fail the waiter of a credential that got no Kerberos token. Return whether the client can
        connect without that credential."""
        for credential in self._all:
            if credential.request == request and not credential.waiter.done():
                credential.waiter.set_exception(error)
        return request not in self.needing_tokens()

    @property
    def are_answered(self) -> bool:
        """Whether every Auth request on this connection has its reply."""
        return not self._asked

    def is_about(self, reply: Reply) -> bool:
        """Whether ``reply`` answers an Auth request."""
        return reply.xid in self._asked

    def judged(self, reply: Reply) -> CoordError | None:
        """Process an Auth reply. Return an error if the client should try another server."""
        error = self._judge(self._asked.pop(reply.xid), reply)
        self._refusal = self._refusal or error
        # Wait for the remaining replies, because a later credential may replace the refused one.
        if isinstance(self._refusal, AuthFailedError) and self._opening_xid in self._asked:
            return None
        return self._refusal

    def _replace_older(self, newer: _Credential) -> None:
        place = next((at for at, each in enumerate(self._all) if each is newer), 0)
        kept = [each for each in self._all[:place] if not each.is_replaced_by(newer.request)]
        # A server can refuse some credentials until the client has logged in. So if ``newer``
        # replaces the first credential, put a copy of ``newer`` first. Do not copy a Kerberos
        # credential, because its token is valid only once.
        if kept and kept[0] is not self._all[0] and newer.request.scheme != KERBEROS:
            kept.insert(0, _Credential(newer.request, newer.waiter, is_accepted=True))
        self._all[:place] = kept

    def _judge(self, credential: _Credential, reply: Reply) -> CoordError | None:
        credential.is_outdated = credential.is_accepted and reply.code == AuthFailedError.code
        if reply.code == OK:
            self._replace_older(credential)
            credential.is_accepted = True
            if not credential.waiter.done():
                credential.waiter.set_result(reply)
            return None
        error = credential.refusal(reply)
        if credential.is_accepted or reply.code in TRANSIENT:
            return error
        self._all = [each for each in self._all if each is not credential]
        if not credential.waiter.done():
            credential.waiter.set_exception(error)
        return None

    def close(self) -> None:
        """Fail all waiters because the client was closed."""
        for credential in self._all:
            if not credential.waiter.done():
                credential.waiter.set_exception(ConnectionLostError("the client was closed"))
        self._all.clear()
        self._asked.clear()


class RotatingCredentials(Credentials):
    """A CLI command's credentials, which follow changes to its ``--auth-file``."""

    def __init__(self, source: AuthSource) -> None:
        super().__init__()
        self._source = source
        # Begin with the credentials that last worked. Falling back to them later may be impossible,
        # because the number of credentials cannot change during Client.start().
        self.offer = source.working or tuple(source)
        self._is_faultless = True
        """Whether the present connection has accepted every credential so far."""

    def renew(self) -> None:
        """Take the source's credentials for the next connection."""
        self._is_faultless = True
        offer = self._source.offer()
        if offer == self.offer:
            return
        requests = checked_credentials(offer)
        waiters = [each.waiter for each in self._all]
        if all(each.done() for each in waiters):
            nobody: Future[Reply] = Future()
            nobody.cancel()
            waiters = [nobody] * len(requests)
        elif len(waiters) != len(requests):
            return  # Client.start() is waiting for a fixed number of replies.
        # After Client.start(), mark new credentials as accepted. If an accepted credential is
        # refused, the client reconnects instead of going on without that identity.
        self._all = [
            _Credential(request, waiter, is_accepted=waiter.done())
            for request, waiter in zip(requests, waiters, strict=True)
        ]
        self.offer = offer

    def give_up(self, request: Auth, error: CoordError) -> bool:
        """Treat a missing Kerberos token as a refusal, so that other credentials are tried."""
        return not self._falls_back() and super().give_up(request, error)

    def _falls_back(self) -> bool:
        self._is_faultless = False
        return self._source.refused(self.offer) and len(tuple(self._source)) == len(self._all)

    def _judge(self, credential: _Credential, reply: Reply) -> CoordError | None:
        if reply.code in TRANSIENT:
            self._is_faultless = False
        elif reply.code != OK and self._falls_back():
            return credential.refusal(reply)
        elif self._is_faultless and self.are_answered:
            self._source.accepted(self.offer)
        return super()._judge(credential, reply)
