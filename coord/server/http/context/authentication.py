"""Finds out who sent a request: by Basic or Bearer credentials, login cookie or certificate."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from aiohttp import web

from coord.model.accounts import value_of
from coord.model.acl import PROOF, X509, identities_of_address
from coord.model.errors import AuthFailedError, CoordError, LimitError, OverloadedError
from coord.server.http.audit import note_caller
from coord.server.http.common.errors import NotSecureError
from coord.server.http.common.forms import user_of
from coord.server.http.common.logins import USER
from coord.server.http.common.params import address_of, credential_of

if TYPE_CHECKING:
    from coord.model.authorization import Who
    from coord.model.requests import Auth
    from coord.node.access import NodeAccess
    from coord.node.gateway.auth.verifier import Proven
    from coord.server.http.common.logins import Logins
    from coord.server.http.common.trust import Trust

_PROVEN: Final[Any] = web.RequestKey("proven", tuple)


def require_user(proven: Proven, expected: str) -> None:
    """Raise AuthFailedError unless a request runs as the user that its sender expects."""
    if user_of(proven) != expected:
        raise AuthFailedError("the login has ended: sign in again")


class Authentication:
    """Authenticates requests with the client port's verifier, and so shares its rate limits."""

    def __init__(self, node: NodeAccess, trust: Trust, logins: Logins) -> None:
        self._node = node
        self._trust = trust
        self._logins = logins

    async def proven(self, request: web.Request) -> Proven:
        """Authenticate the request once and return its identities. Raises CoordError."""
        if _PROVEN not in request:
            credential = credential_of(request)
            if credential is not None:
                own = await self.verify(request, credential)
            else:
                login = self._logins.of(request)
                own = () if login is None else login.identities
            self._node.logins.in_use.add_login(own)
            found = self.with_certificate(request, own)
            note_caller(request, found)
            if USER in request.headers:
                require_user(found, unquote(request.headers[USER]))
            request[_PROVEN] = found
        proven: Proven = request[_PROVEN]
        return proven

    def note_certificate(self, request: web.Request) -> None:
        """Record that this connection uses the client's certificate, for expiry reports."""
        in_use, certificate = self._node.logins.in_use, request.get_extra_info("credential")
        # ``request.task`` lives as long as the connection.
        if certificate and in_use.add_certificate(request.task, certificate):
            request.task.add_done_callback(in_use.release)

    def with_certificate(self, request: web.Request, own: Proven) -> Proven:
        """Add the client certificate's identities to ``own``. A user login in ``own`` overrides
        the certificate's user."""
        subject = request.get_extra_info("subject")
        if not subject:
            return own
        if value_of(PROOF, own):
            return ((X509, subject), *own)
        return (*self._node.logins.verifier.certificate(subject), *own)

    async def verify(self, request: web.Request, credential: Auth) -> Proven:
        """Return the identities that a password or token proves. Raises CoordError."""
        if credential.scheme == "digest":
            name = credential.credential.partition(b":")[0]
            note_caller(request, user=name.decode(errors="replace"))
        if not self._trust.is_confidential(request):
            raise NotSecureError
        result: asyncio.Future[Proven | CoordError] = asyncio.get_running_loop().create_future()

        def done(outcome: Proven | CoordError) -> None:
            if not result.done():
                result.set_result(outcome)

        verifier, address = self._node.logins.verifier, self._trust.client_address(request)
        needs_user = verifier.is_operator_certificate(self.with_certificate(request, ()))
        verifier.verify(credential, address, done, needs_user=needs_user)
        outcome = await result
        if isinstance(outcome, OverloadedError):
            # Respond with 429, because a proxy could take a 503 to mean that the server is down.
            raise LimitError(str(outcome))
        if isinstance(outcome, CoordError):
            raise outcome
        return outcome

    def who(self, request: web.Request, proven: Proven) -> Who:
        return (*identities_of_address(address_of(request)), *self._node.accounts.who(proven))
