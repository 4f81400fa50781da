"""Gets Kerberos tokens with the ``gssapi`` package, which is optional."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NamedTuple

from coord.model.errors import AuthFailedError, BadArgumentsError, ConnectionLostError
from coord.model.kerberos import NO_SECURITY_LAYER
from coord_client.threads import offload

_KDC_UNREACHABLE: Final = 0x96C73A9C


class Login(NamedTuple):
    """The options of a ``kerberos`` credential. Without a keytab, it uses the ticket cache."""

    principal: str = ""
    keytab: str = ""
    service: str = "zookeeper"
    """The first part of the servers' principals, or one whole principal for all servers."""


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


def token_for(credential: bytes, host: str) -> asyncio.Future[bytes]:
    """A token that logs in to ``host`` once. It is made on a thread, which can wait for the KDC.

    Raises AuthFailedError, or ConnectionLostError if no KDC answers.
    """
    work = partial(_token, parse_login(credential), host)
    return offload(work, "coord-client-kerberos", daemon=True)


def _token(login: Login, host: str) -> bytes:
    with _library(host) as gss:
        arguments = _arguments(gss, login, host)
        return bytes(gss.init_sec_context(**arguments, flags=gss.RequirementFlag.integrity).token)


def sasl_login(login: Login, host: str, send: Callable[[bytes], bytes]) -> None:
    """Run SASL GSSAPI (RFC 4752). ``send`` returns the server's reply. This call blocks."""
    with _library(host) as gss:
        arguments = _arguments(gss, login, host)
        flags = [gss.RequirementFlag.mutual_authentication, gss.RequirementFlag.integrity]
        first = gss.init_sec_context(**arguments, flags=flags)
        proof = send(first.token)
        gss.init_sec_context(**arguments, flags=flags, context=first.context, input_token=proof)
        gss.unwrap(first.context, send(b""))
        send(gss.wrap(first.context, NO_SECURITY_LAYER, False).message)


def _arguments(gss: Any, login: Login, host: str) -> dict[str, Any]:
    kinds, mechanism = gss.NameType, gss.MechType.kerberos
    if "/" in login.service or "@" in login.service:
        server = gss.import_name(login.service.encode(), kinds.kerberos_principal)
    else:
        server = gss.import_name(f"{login.service}@{host}".encode(), kinds.hostbased_service)
    name = None
    if login.principal:
        name = gss.import_name(login.principal.encode(), kinds.kerberos_principal)
    if login.keytab:
        # The library renews the tickets in this cache, and leaves the user's own cache alone.
        cache = f"MEMORY:coord,{login.principal},{login.keytab}"
        # gssapi must get bytes here: it frees the encoded form of a str before using it.
        store = {b"client_keytab": f"FILE:{login.keytab}".encode(), b"ccache": cache.encode()}
        own = gss.acquire_cred_from(store, name, mechs=[mechanism], usage="initiate")
    else:
        own = gss.acquire_cred(name, mechs=[mechanism], usage="initiate")
    return {"target_name": server, "creds": own.creds, "mech": mechanism}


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
