"""Records HTTP requests in the audit log. The gateway also records the writes that they cause."""

from __future__ import annotations

import re
from collections.abc import Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from coord.node.gateway.auth.audit import Audit, Record, clip, disclosure_fields, who
from coord.node.gateway.auth.disclosure import NOTHING, Disclosure
from coord.server.http.common.params import address_of

if TYPE_CHECKING:
    from coord.model.acl import Identity

_DENIED: Final = frozenset({401, 403, 421, 429})
_READS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
_HEARTBEATS: Final = re.compile(
    r"/livez|/readyz|/commands/(ruok|isro|is_read_only)|/v1/sessions/\w+/keep-alive"
)
_BACKUP: Final = "/v1/backup"
_CALLER: Final[Any] = web.RequestKey("caller", tuple)
_DISCLOSURE: Final[Any] = web.RequestKey("disclosure", Disclosure)


def note_caller(request: web.Request, identities: Sequence[Identity] = (), user: str = "") -> None:
    """Record the request's sender. ``user`` is the name sent with a password, even a wrong one."""
    request[_CALLER] = (identities, user)


def note_disclosure(request: web.Request, disclosure: Disclosure) -> None:
    """Record which znode values the response may contain. Call this before the response begins."""
    request[_DISCLOSURE] = disclosure


def add_audit(app: web.Application, audit: Audit | None) -> None:
    """Record a request when its status is known, which for a stream is at its start.

    A denial (401, 403, 421 or 429) is always recorded. Other requests are skipped if their path
    matches _HEARTBEATS. Reads are also skipped unless ``audit.reads`` is set, but a backup does not
    count as a read. The raw query, headers and body are not recorded.
    """
    if audit is None:
        return

    async def record(request: web.Request, answer: web.StreamResponse) -> None:
        is_denied = answer.status in _DENIED
        is_read = request.method in _READS and request.path != _BACKUP
        if not is_denied and (_HEARTBEATS.fullmatch(request.path) or (is_read and not audit.reads)):
            return
        identities, user = request.get(_CALLER, ((), ""))
        line: Record = {
            "protocol": "http",
            # ``address_of`` returns "" if the client has disconnected.
            "address": address_of(request) or request.remote or "",
            "who": who(identities),
            "op": "request",
            "method": request.method,
            "url": clip(request.path),
        }
        if user:
            line["user"] = clip(user)
        line |= {"result": "denied" if is_denied else "allowed", "status": answer.status}
        if answer.status < HTTPStatus.BAD_REQUEST:
            line |= disclosure_fields(request.get(_DISCLOSURE, NOTHING))
        audit.sink.write(line)

    app.on_response_prepare.append(record)
