"""Decides whether a request's connection is secure enough to carry a password."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from aiohttp import web

from coord.model.networks import contains, ip_of, is_loopback
from coord.server.http.common.params import address_of

LOOPBACK_NETWORKS: Final = ("127.0.0.0/8", "::1")
_PROXY_HEADERS: Final = ("x-forwarded-", "x-real-ip", "forwarded", "via")
"""The name prefixes of headers that proxies add."""


def is_proxied(request: web.Request) -> bool:
    """Whether the request has proxy headers, so that its peer is presumably a proxy."""
    return any(name.lower().startswith(_PROXY_HEADERS) for name in request.headers)


class Trust:
    """The networks from which passwords may be sent without TLS, and whose proxies are believed.
    With ``loopback``, a loopback address may send passwords even if it is in none of them."""

    def __init__(self, networks: Iterable[str] = (), *, loopback: bool = True) -> None:
        self._networks = tuple(networks)
        self._loopback = loopback

    def is_confidential(self, request: web.Request) -> bool:
        """Whether the request arrived over TLS or from a trusted network.

        A proxy must be on a trusted network and report that its own client used HTTPS.
        """
        address = address_of(request)
        is_local = self._loopback and is_loopback(address.rpartition(":")[0])
        is_trusted = is_local or self._has(address)
        if is_proxied(request):
            return is_trusted and request.headers.get("X-Forwarded-Proto") == "https"
        return request.secure or is_trusted

    def client_address(self, request: web.Request) -> str:
        """The "host:port" against which failed logins are counted. Behind a trusted proxy, the host
        is the last X-Forwarded-For entry, if any, because that proxy added it."""
        address = address_of(request)
        forwarded = ",".join(request.headers.getall("X-Forwarded-For", ()))
        host = ip_of(forwarded.rpartition(",")[2].strip()) if forwarded else None
        return f"{host}:0" if host and self._has(address) else address

    def _has(self, address: str) -> bool:
        host = address.rpartition(":")[0]
        return any(contains(network, host) for network in self._networks)
