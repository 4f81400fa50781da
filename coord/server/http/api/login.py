"""Endpoints for the cookie login of the web UI. Scripts send an Authorization header instead."""

from __future__ import annotations

from typing import Any, Final

from aiohttp import web

from coord.model import authorization
from coord.model.accounts import is_anonymous
from coord.model.errors import BadArgumentsError
from coord.model.requests import Auth
from coord.server.http.audit import note_caller
from coord.server.http.common.errors import NotSecureError
from coord.server.http.common.forms import user_of
from coord.server.http.common.logins import LOGIN_S, Login, cookie_name, cookie_path
from coord.server.http.common.params import member
from coord.server.http.common.schemas import FLAG, MILLISECONDS, TEXT, obj, or_null
from coord.server.http.context.answers import answer
from coord.server.http.context.calls import Call, Endpoint

_PASSWORD_BYTES_MAX: Final = 1_024

_ANSWER: Final = obj({
    "user": or_null(TEXT),
    "super": FLAG,
    "verified": FLAG,
    "has_users": FLAG,
    "csrf": or_null(TEXT),
    "expires_ms": or_null(MILLISECONDS),
    "possible": FLAG,
    "required": FLAG,
})  # fmt: skip


async def sign_in(call: Call) -> web.StreamResponse:
    """Verify a password and set a login cookie, which authenticates later requests."""
    if not call.services.trust.is_confidential(call.request):
        raise NotSecureError
    body = await call.json()
    user, password = member(body, "user", str), member(body, "password", str)
    if not user or ":" in user:
        raise BadArgumentsError("user must not be empty or contain a colon")
    credential = f"{user}:{password}".encode()
    if len(credential) > _PASSWORD_BYTES_MAX:
        raise BadArgumentsError(f"user and password must fit in {_PASSWORD_BYTES_MAX} bytes")
    identities = await call.services.authentication.verify(call.request, Auth("digest", credential))
    note_caller(call.request, identities, user)
    # A browser has one login for all its tabs, whose feeds must not outlive it.
    if "Origin" in call.request.headers:
        call.services.logins.forget(call.request)
    token, login = call.services.logins.begin(identities)
    response = _login_response(call, login)
    response.set_cookie(
        cookie_name(call.request),
        token,
        max_age=LOGIN_S,
        path=cookie_path(call.request),
        httponly=True,
        samesite="Strict",
        secure=call.request.secure or "X-Forwarded-Proto" in call.request.headers,
    )
    return response


async def who(call: Call) -> web.StreamResponse:
    """Get the signed-in user and the CSRF token that its writes must carry."""
    return _login_response(call, call.services.logins.of(call.request))


async def sign_out(call: Call) -> web.StreamResponse:
    call.services.logins.end(call.request)
    response = _login_response(call, None)
    name, path = cookie_name(call.request), cookie_path(call.request)
    response.del_cookie(name, path=path, httponly=True, samesite="Strict")
    return response


def _login_response(call: Call, login: Login | None) -> web.StreamResponse:
    own = () if login is None else login.identities
    proven = call.services.authentication.with_certificate(call.request, own)
    fields: dict[str, Any] = {
        "user": user_of(proven),
        "super": authorization.is_superuser(call.node.accounts.who(proven)),
        "verified": not is_anonymous(proven),
        "has_users": bool(call.node.accounts.users or call.node.settings.super_digest),
        "required": call.node.settings.auth_required and is_anonymous(proven),
        "csrf": None if login is None else login.csrf,
        "expires_ms": None if login is None else login.expires_ms,
        "possible": call.services.trust.is_confidential(call.request),
    }
    return answer(fields)


ENDPOINTS: Final = (
    Endpoint(
        "GET",
        "/v1/login",
        who,
        "Get the signed-in user",
        _ANSWER,
        notes="A name that is not a user's gives a `digest` identity, for which `verified` is"
        " false. Any other request can send the percent-encoded `user` in the header `Coord-User`."
        " It then fails with status 401 instead of running anonymously or as another user.",
    ),
    Endpoint(
        "POST",
        "/v1/login",
        sign_in,
        "Sign in with a password",
        _ANSWER,
        body=obj({"user": TEXT, "password": TEXT}),
        changes_login=True,
        notes="This sets the `HttpOnly`, `SameSite=Strict` cookie `coord_login`, whose path follows"
        " a proxy's `X-Forwarded-Prefix`. If a browser's `Origin` header has a port, the name ends"
        " with it, as in `coord_login_2381`. A write with the cookie must send `csrf` in the header"
        " `Coord-Csrf`. Cross-site requests are rejected.",
    ),
    Endpoint(
        "DELETE", "/v1/login", sign_out, "Sign out", _ANSWER, is_lenient=True, changes_login=True
    ),
)
