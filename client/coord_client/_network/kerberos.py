"""Gets Kerberos tokens with the ``gssapi`` package, which is optional."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, NamedTuple

from coord.model.errors import AuthFailedError, BadArgumentsError, ConnectionLostError
from coord.model.kerberos import NO_SECURITY_LAYER
from coord_client._runtime.threads import offload, original

_KDC_UNREACHABLE: Final = 0x96C73A9C


class Login(NamedTuple):
    """The options of a ``kerberos`` credential. Without a keytab, it uses the ticket cache."""

    principal: str = ""
    keytab: str = ""
    service: str = "zookeeper"
    """The first part of each server's principal (SERVICE/HOST), or a full principal they share."""


def parse_login(credential: bytes) -> Login:
    """Read "keytab=FILE,principal=NAME,service=NAME". Raises BadArgumentsError."""
    options = {}
    for option in filter(str.strip, credential.decode(errors="replace").split(",")):
        key, _, value = (part.strip() for part in option.partition("="))
        if key not in Login._fields or key in options or not value or "\0" in value:
            raise BadArgumentsError(
                "a kerberos credential must be empty, or list any of keytab=FILE, principal=NAME"
                " and service=NAME, separated by commas"
            )
        options[key] = value
    return Login(**options)


def token_for(credential: bytes, host: str, address: str = "") -> asyncio.Future[bytes]:
    """Get a single-use token for ``host``, which was reached at the IP ``address``.

    The work runs on a thread, because it may wait for the KDC.
    Raises ConnectionLostError if no KDC answers, and AuthFailedError for other Kerberos failures.
    """
    work = partial(_token, parse_login(credential), host, address)
    return offload(work, "coord-client-kerberos", daemon=True)


def _token(login: Login, host: str, address: str) -> bytes:
    with _library(host) as gss:
        _, first = _begin(gss, login, host, address, [gss.RequirementFlag.integrity])
        return bytes(first.token)


def sasl_login(login: Login, host: str, send: Callable[[bytes], bytes], address: str = "") -> None:
    """Run SASL GSSAPI (RFC 4752). ``send`` returns the server's reply. This call blocks."""
    with _library(host) as gss:
        flags = [gss.RequirementFlag.mutual_authentication, gss.RequirementFlag.integrity]
        step, first = _begin(gss, login, host, address, flags)
        step(context=first.context, input_token=send(first.token))
        gss.unwrap(first.context, send(b""))
        send(gss.wrap(first.context, NO_SECURITY_LAYER, False).message)


def _begin(
    gss: Any, login: Login, host: str, address: str, flags: list[Any]
) -> tuple[Callable[..., Any], Any]:
    """Start a GSSAPI exchange. Return the function that runs a step, and the first step's result.

    Unless ``login.service`` is a full principal, this first requests a ticket for ``host``. That
    can avoid DNS lookups, and works if the servers behind ``host`` share a principal. If each has
    its own, the request may fail or return a ticket for the wrong server. The fallback is a ticket
    for the reverse DNS name of ``address``, as in ZooKeeper's Java client.
    """
    own = _own_credentials(gss, login)

    def begin(name: str, kind: Any) -> tuple[Callable[..., Any], Any]:
        server = gss.import_name(name.encode(), kind)
        step = partial(gss.init_sec_context, server, own, mech=gss.MechType.kerberos, flags=flags)
        return step, step()

    if "/" in login.service or "@" in login.service:
        return begin(login.service, gss.NameType.kerberos_principal)
    try:
        step, first = begin(f"{login.service}@{host}", gss.NameType.hostbased_service)
    except gss.GSSError:
        reached = _name_at(address)
        if reached in ("", host):
            raise
        return begin(f"{login.service}@{reached}", gss.NameType.hostbased_service)
    chosen = _ticket_host(first.token, login.service)
    is_right = chosen == host.lower() or _resolves_to(chosen, address)
    if not is_right and (reached := _name_at(address)):
        # ``reached`` may be a load balancer without a principal. If so, keep the first ticket.
        with suppress(gss.GSSError):
            return begin(f"{login.service}@{reached}", gss.NameType.hostbased_service)
    return step, first


def _ticket_host(token: bytes, service: str) -> str:
    """Return the host name in the service principal of the ticket in ``token``, or "".

    With ``dns_canonicalize_hostname = fallback``, the library does not report which host name it
    chose. The ticket holds the service and host names unencrypted, as adjacent DER strings
    (RFC 4120, section 5.3).
    """
    name = service.encode()
    _, _, rest = token.partition(b"%c%s\x1b" % (len(name) % 256, name))
    return rest[1 : 1 + rest[0]].decode(errors="replace").lower() if rest else ""


def _name_at(address: str) -> str:
    """Return the reverse DNS name, or "". As in Java, the name must resolve back to ``address``."""
    with suppress(OSError):
        name, _ = original("socket", "getnameinfo")((address, 0), socket.NI_NAMEREQD)
        if _resolves_to(name, address):
            return str(name)
    return ""


def _resolves_to(name: str, address: str) -> bool:
    try:
        found = original("socket", "getaddrinfo")(name, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return False
    return any(entry[4][0] == address for entry in found)


def _own_credentials(gss: Any, login: Login) -> Any:
    kinds, mechanism = gss.NameType, gss.MechType.kerberos
    name = None
    if login.principal:
        name = gss.import_name(login.principal.encode(), kinds.kerberos_principal)
    if login.keytab:
        # A private cache keeps the keytab's tickets out of the user's own cache.
        cache = f"MEMORY:coord,{login.principal},{login.keytab}"
        # Pass bytes: given a str, gssapi encodes it and then uses the result after freeing it.
        store = {b"client_keytab": f"FILE:{login.keytab}".encode(), b"ccache": cache.encode()}
        own = gss.acquire_cred_from(store, name, mechs=[mechanism], usage="initiate")
    else:
        own = gss.acquire_cred(name, mechs=[mechanism], usage="initiate")
    return own.creds


@contextmanager
def _library(host: str) -> Iterator[Any]:
    try:
        from gssapi import raw  # noqa: PLC0415
    except ImportError as error:
        raise AuthFailedError(f"Kerberos needs coord[kerberos]: {error}") from None
    try:
        yield raw
    except raw.GSSError as error:
        detail = "; ".join(
            error.get_all_statuses(error.min_code or error.maj_code, not error.min_code)
        )
        why = f"cannot log in to {host} with Kerberos: {detail}"
        if error.min_code == _KDC_UNREACHABLE:
            raise ConnectionLostError(why, definite=True) from None
        raise AuthFailedError(why) from None
