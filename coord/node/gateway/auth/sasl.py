"""Logs ZooKeeper clients in with SASL DIGEST-MD5."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, ClassVar, Final

from coord.model import requests as rq
from coord.model.errors import AuthFailedError, OverloadedError
from coord.node.gateway.auth.audit import clip
from coord.protocol.zookeeper import sasl

if TYPE_CHECKING:
    from collections.abc import Callable

    from coord.node.gateway.auth.logins import Logins
    from coord.node.gateway.base.connection import Connection
    from coord.node.gateway.output.replies import Replies

NONCE_BYTES: Final = 16

log = logging.getLogger(__name__)


class SaslLogins:
    """Serves the two requests of a SASL exchange."""

    KINDS: ClassVar[tuple[type, ...]] = (rq.Sasl,)

    def __init__(
        self, replies: Replies, logins: Logins, random_bytes: Callable[[int], bytes]
    ) -> None:
        self._replies = replies
        self._logins = logins
        self._random_bytes = random_bytes

    def serve(self, conn: Connection, xid: int, request: rq.Sasl) -> None:
        """Reply with the next token. A failure ends the connection, as in ZooKeeper."""
        try:
            token = self._step(conn, request.token)
        except (AuthFailedError, OverloadedError) as error:
            facts = {"address": conn.address, "user": clip(conn.sasl_user), "reason": str(error)}
            log.warning("SASL login failed", extra=facts)
            refusal = conn.codec.error(xid, 0, error)  # Also makes the audit record.
            if self._logins.continues_without_sasl(conn, xid, error):
                return
            # The Java client never retries after a refusal. If the rate limit kept the password
            # from being checked, it may be right, so the client must only reconnect.
            if isinstance(error, AuthFailedError):
                self._replies.send(conn, refusal)
            self._replies.close(conn)
        else:
            self._replies.send(conn, conn.codec.reply(xid, 0, (token,)))

    def _step(self, conn: Connection, token: bytes) -> bytes:
        nonce, conn.sasl_nonce, conn.sasl_user = conn.sasl_nonce, b"", ""
        if not nonce:
            nonce = self._random_bytes(NONCE_BYTES).hex().encode()
            challenge = sasl.challenge(token, nonce)
            conn.sasl_nonce = nonce
            return challenge
        response = sasl.parse_response(token, nonce)
        conn.sasl_user = response.user
        secret = self._logins.sasl(conn, response.user, lambda one: sasl.is_proven(response, one))
        return sasl.server_proof(response, secret)
