"""Browser logins: the cookie, CSRF protection, and which connections may carry passwords."""

from __future__ import annotations

from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from coord.model.networks import LOCAL_SOCKET
from coord.node.gateway.auth import throttle
from coord.server.http.common import logins
from coord.server.http.common.trust import Trust
from tests.server.http.api.conftest import Api
from tests.support.node.accounts import change
from tests.support.node.single import Peer

ANN = {"user": "ann", "password": "secret"}
OWN = [{"permissions": ["read", "write", "delete", "create", "admin"], "scheme": "auth", "id": ""}]


async def sign_in(api: Api, **who: str) -> Any:
    """Log in, and return the reply with the cookie under ``headers``."""
    found = await api.ask("POST", "/v1/login", {**ANN, **who})
    assert found.status == 200
    cookie = found.headers["Set-Cookie"]
    assert "HttpOnly" in cookie
    assert "SameSite=Strict" in cookie
    # aiohttp does not store cookies for IP addresses.
    name, _, value = cookie.partition(";")[0].partition("=")
    return {**found.json, "headers": {"Cookie": f"{name}={value}"}}


async def test_a_login_cookie_allows_reads_and_with_the_csrf_token_writes_until_logout(
    api: Api,
) -> None:
    assert (await api.get("/v1/login"))["user"] is None
    login = await sign_in(api)
    assert (login["user"], login["super"]) == ("ann", False)
    cookie, change = login["headers"], {**login["headers"], "Coord-Csrf": login["csrf"]}

    await api.post("/v1/nodes/own", {"value": "x", "acl": OWN}, headers=change)
    assert (await api.get("/v1/nodes/own", headers=cookie))["value"] == "x"
    assert (await api.refused("GET", "/v1/nodes/own")).status == 403
    without = await api.refused("PUT", "/v1/nodes/own", {"value": "y"}, headers=cookie)
    assert without.status == 401
    assert (await api.get("/v1/login", headers=cookie))["csrf"] == login["csrf"]

    out = await api.ask("DELETE", "/v1/login", headers=change)
    assert out.json["user"] is None
    assert 'coord_login=""' in out.headers["Set-Cookie"]
    assert (await api.refused("GET", "/v1/nodes/own", headers=cookie)).status == 403
    late = await api.refused("PUT", "/v1/nodes/own", {"value": "y"}, headers=change)
    assert (late.status, late.json["code"]) == (401, "auth-failed")
    assert late.headers["WWW-Authenticate"].startswith("Coord ")  # No browser login dialog.


async def test_an_unknown_login_cookie_does_not_prevent_login_or_logout(api: Api) -> None:
    """A restart discards all logins, and a page cannot delete its HttpOnly cookie."""
    old = {"Cookie": "coord_login=of-a-former-life", "Coord-Csrf": "x"}
    assert (await api.refused("PUT", "/v1/nodes/x", {}, headers=old)).status == 401
    assert (await api.ask("POST", "/v1/login", ANN, headers=old)).json["user"] == "ann"
    out = await api.ask("DELETE", "/v1/login", headers=old)
    assert out.status == 200
    assert 'coord_login=""' in out.headers["Set-Cookie"]


async def test_a_request_that_names_its_user_runs_as_nobody_else(api: Api) -> None:
    login = await sign_in(api, user="änn b")
    named = {"Coord-User": "%C3%A4nn%20b"}
    own = {**login["headers"], **named, "Coord-Csrf": login["csrf"]}
    assert "ignored" not in await api.post("/v1/nodes/x", {}, headers=own)
    for headers in (named, {**(await sign_in(api))["headers"], **named}):
        assert (await api.refused("GET", "/v1/nodes/x", headers=headers)).status == 401
    assert (await api.refused("DELETE", "/v1/nodes/x", headers=named)).status == 401
    assert (await api.get("/v1/nodes/x", headers=own))["path"] == "/x"


async def test_the_cookie_of_a_page_is_named_after_its_port(api: Api) -> None:
    """A script's cookie has the plain name. Another port's cookie does not hinder a write."""
    assert (await sign_in(api))["headers"]["Cookie"].startswith("coord_login=")
    page = {"Origin": "http://localhost:8001", "Sec-Fetch-Site": "same-origin"}
    cookie = (await api.ask("POST", "/v1/login", ANN, headers=page)).headers["Set-Cookie"]
    assert cookie.startswith("coord_login_8001=")
    await api.post("/v1/nodes/x", {}, headers={**page, "Cookie": "coord_login_8002=other"})
    stale = {**page, "Cookie": "coord_login_8001=old"}
    assert (await api.refused("DELETE", "/v1/nodes/x", headers=stale)).status == 401


async def test_a_browser_that_signs_in_again_ends_its_former_login(api: Api) -> None:
    """Other tabs kept their feeds under the former login, even after the sign-out. A script may
    still have requests under way with its former cookie."""
    former = (await sign_in(api))["headers"]
    await api.post("/v1/login", ANN, headers=former)
    page = {**former, "Origin": "http://localhost:8001", "Sec-Fetch-Site": "same-origin"}
    await api.refused("POST", "/v1/login", {**ANN, "user": ""}, headers=page)
    assert (await api.get("/v1/login", headers=former))["user"] == "ann"
    await api.post("/v1/login", {**ANN, "user": "bob"}, headers=page)
    assert (await api.get("/v1/login", headers=former))["user"] is None


async def test_signing_out_ends_the_logins_of_all_cookies_that_the_browser_sends(api: Api) -> None:
    """A second cookie, as from a proxy's path prefix, must not keep the page signed in."""
    logins = [await sign_in(api), await sign_in(api, user="bob")]
    both = {"Cookie": "; ".join(it["headers"]["Cookie"] for it in logins)}
    csrf = (await api.get("/v1/login", headers=both))["csrf"]
    assert (
        await api.ask("DELETE", "/v1/login", headers={**both, "Coord-Csrf": csrf})
    ).status == 200
    assert (await api.get("/v1/login", headers=both))["user"] is None


async def test_of_two_logins_that_of_the_longer_cookie_path_counts(api: Api) -> None:
    """A browser sends that cookie first."""
    logins = [await sign_in(api), await sign_in(api, user="bob")]
    both = {"Cookie": "; ".join(it["headers"]["Cookie"] for it in logins)}
    assert (await api.get("/v1/login", headers=both))["user"] == "ann"


async def test_logout_requires_the_csrf_token_and_is_refused_from_other_sites(api: Api) -> None:
    cookie = (await sign_in(api))["headers"]
    assert (await api.refused("DELETE", "/v1/login", headers=cookie)).status == 401
    for method, body in (("POST", ANN), ("DELETE", None)):
        foreign = {**cookie, "Sec-Fetch-Site": "cross-site"}
        assert (await api.refused(method, "/v1/login", body, headers=foreign)).status == 403
    assert (await api.get("/v1/login", headers=cookie))["user"] == "ann"


async def test_the_login_reply_shows_whether_the_user_is_the_superuser(api: Api) -> None:
    assert (await sign_in(api, user="root", password="toor"))["super"] is True
    assert (await sign_in(api, user="root", password="root"))["super"] is False


@pytest.mark.parametrize(
    "headers",
    [
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
        {"Origin": "https://evil.example"},
        {"Origin": "null"},
        {"Origin": "http://127.0.0.1:1"},
    ],
)
async def test_a_write_from_another_origin_is_refused_as_csrf(
    api: Api, headers: dict[str, str]
) -> None:
    refused = await api.refused("POST", "/v1/nodes/x", {}, headers=headers)
    assert (refused.status, refused.json["code"]) == (403, "csrf")
    assert (await api.refused("GET", "/v1/nodes/x")).status == 404


async def test_a_same_origin_write_is_accepted(api: Api) -> None:
    headers = {"Sec-Fetch-Site": "same-origin", "Origin": f"http://127.0.0.1:{api.port}"}
    await api.post("/v1/nodes/x", {}, headers=headers)


async def test_a_post_with_a_form_content_type_is_refused_with_415(api: Api) -> None:
    """Another site can send these content types without a CORS preflight."""
    for kind in ("text/plain", "application/x-www-form-urlencoded", "multipart/form-data"):
        headers = {"Content-Type": kind}
        async with api.client.post(
            api.url("/v1/nodes/x"), data=b'{"value": "x"}', headers=headers
        ) as answer:
            assert answer.status == 415


@pytest.mark.parametrize(
    "body",
    [{}, {"user": "ann"}, {"user": "", "password": "x"}, {"user": "a:b", "password": "x"},
     {"user": "a", "password": "x" * 2_000}, {"user": 3, "password": "x"}],
)  # fmt: skip
async def test_a_login_with_a_missing_or_invalid_user_or_password_is_refused(
    api: Api, body: dict[str, Any]
) -> None:
    assert (await api.refused("POST", "/v1/login", body)).status == 400


async def test_logins_expire_and_the_oldest_is_evicted_at_the_limit(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logins, "LOGINS_MAX", 2)
    known = [await sign_in(api) for _ in range(3)]
    told = [(await api.get("/v1/login", headers=each["headers"]))["user"] for each in known]
    assert told == [None, "ann", "ann"]
    monkeypatch.setattr(logins, "LOGIN_S", -1)
    late = await sign_in(api)
    assert (await api.get("/v1/login", headers=late["headers"]))["user"] is None


class _Transport:
    def __init__(self, host: str) -> None:
        self._host = host

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (self._host, 4711) if name == "peername" else default


def asked_from(host: str, **headers: str) -> web.Request:
    """A request over plain HTTP."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return make_mocked_request("GET", "/", named, transport=_Transport(host))


@pytest.mark.parametrize(
    ("host", "headers", "takes"),
    [
        ("127.0.0.1", {}, True),
        ("::1", {}, True),
        ("::ffff:127.0.0.1", {}, True),
        ("172.18.0.1", {}, True),
        ("192.0.2.1", {}, False),
        ("127.0.0.1", {"X_Forwarded_For": "192.0.2.1"}, False),
        ("127.0.0.1", {"Via": "1.1 proxy"}, False),
        ("127.0.0.1", {"X_Forwarded_For": "192.0.2.1", "X_Forwarded_Proto": "https"}, True),
        ("172.18.0.1", {"X_Forwarded_Proto": "https"}, True),
        ("192.0.2.1", {"X_Forwarded_Proto": "https"}, False),
    ],
)
def test_plain_http_is_confidential_only_from_loopback_or_a_trusted_network(
    host: str, headers: dict[str, str], takes: bool
) -> None:
    """A proxy at such an address must also report that its client used HTTPS."""
    trust = Trust(["172.16.0.0/12"])
    assert trust.is_confidential(asked_from(host, **headers)) is takes


async def test_a_password_over_an_insecure_connection_is_refused(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    headers = {"X-Forwarded-For": "192.0.2.1"}
    refused = await api.refused("POST", "/v1/login", ANN, headers=headers)
    assert (refused.status, refused.json["code"]) == (403, "not-secure")
    basic = {"Authorization": "Basic YW5uOnNlY3JldA==", **headers}
    assert (await api.refused("GET", "/v1/nodes/", headers=basic)).status == 403
    assert (await api.get("/v1/login", headers=headers))["possible"] is False
    for wrong in ("Bearer", "Basic", "Basic ?", "x"):
        header = {"Authorization": wrong}
        assert (await api.refused("GET", "/v1/nodes/", headers=header)).status == 400


async def test_the_login_reply_shows_whether_the_password_was_verified(api: Api) -> None:
    """A mistyped password of the superuser gives a digest identity of that name."""
    assert not (await sign_in(api))["verified"]
    assert (await sign_in(api, user="root", password="toor"))["verified"]
    assert not (await sign_in(api, user="root", password="tor"))["verified"]


async def test_a_login_inside_another_cookie_s_value_needs_its_csrf_token(api: Api) -> None:
    """If authentication found this login but the CSRF check did not, the write would succeed."""
    cookie = (await sign_in(api))["headers"]["Cookie"]
    quoted = {"Cookie": f'other="a; {cookie}; b"'}
    assert (await api.ask("POST", "/v1/nodes/x", {"acl": OWN}, headers=quoted)).status == 401


@pytest.mark.parametrize("api", [{"trust_loopback": False}], indirect=True)
async def test_a_loopback_client_cannot_choose_the_address_that_is_throttled(api, monkeypatch):
    """It may send a password, but a client of a sidecar could otherwise guess without a limit."""
    monkeypatch.setattr(
        throttle, "PER_USER", throttle.PER_USER._replace(burst=1, interval_ms=10**9)
    )
    change(Peer(api.single, LOCAL_SOCKET), "add_user", name="ann", password="secret")

    async def guess(forwarded):
        headers = {"X-Forwarded-For": forwarded, "X-Forwarded-Proto": "https"}
        body = {"user": "ann", "password": "guess"}
        return (await api.ask("POST", "/v1/login", body, headers=headers)).status

    assert [await guess("192.0.2.1"), await guess("192.0.2.2")] == [401, 429]
