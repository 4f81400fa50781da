"""Send administrative requests directly to servers. Connecting needs no session and no leader."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import ssl
import sys
from collections.abc import Awaitable, Iterable, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, Final, NoReturn, Protocol, TypeVar

from coord.cli.common.local_socket import SocketDeniedError
from coord.model import kerberos
from coord.model.authorization import LOGIN_REQUIRED
from coord.model.causes import MAY_BE_FULL, Cause, Fault
from coord.model.errors import (
    AuthFailedError,
    ConnectionLostError,
    CoordError,
    NoAuthError,
    OperationTimeoutError,
    ProtocolError,
    UnimplementedError,
)
from coord.model.features import PREVIOUS_RELEASE
from coord.model.requests import ACTIVITY, DIAGNOSTICS, STATUS, Admin, Auth, Request
from coord.protocol.native.client import OPENING, ClientCodec, Reply, encode_request
from coord.tls.failures import TLS_REQUIRED, HandshakeError, is_hang_up
from coord.tls.stream import dial
from coord_client._network.auth_source import AuthSource, Offer
from coord_client._network.hosts import SOCKET_PREFIX, Host, parse_connect_string, parse_host
from coord_client._network.kerberos import token_for

PATIENCE_S: Final = 2.0
"""A short time limit for a server's reply, used mainly once another server has answered."""
_UNREACHED: Final = (
    Cause.TIMEOUT,
    Cause.CONNECTION_REFUSED,
    Cause.UNRESOLVED,
    Cause.CLOSED_AT_ONCE,
    Cause.OTHER,
)
_READ_BYTES: Final = 1 << 16
SERVER_REQUIRES_TLS: Final = "the server requires TLS: use --tls-dir or COORD_TLS_DIR"
_CLOSED: Final = "the server closed the connection without replying"
_CLOSED_AT_ONCE: Final = Fault(f"{_CLOSED}; {MAY_BE_FULL}", Cause.CLOSED_AT_ONCE)


@dataclass(frozen=True, slots=True)
class Answer:
    """One server's reply in ``body``, or the reason why the request failed."""

    address: str
    body: tuple[Any, ...] | None
    error: str = ""
    cause: Cause = Cause.NONE

    @classmethod
    def of_error(cls, address: str, error: CoordError) -> Answer:
        """Raises ``error`` if it is a SocketDeniedError. A socket is a command's only host, so
        there is nothing to report about the servers."""
        if isinstance(error, SocketDeniedError):
            raise error
        fault = Fault.read(str(error), error.cause)
        return cls(address, None, fault.text.removeprefix(f"{address}: "), fault.cause)

    @classmethod
    def of_timeout(cls, address: str, timeout_s: float) -> Answer:
        return cls(address, None, f"no answer within {timeout_s:g} s", Cause.TIMEOUT)


class _Outcome(Protocol):
    @property
    def cause(self) -> Cause: ...


T = TypeVar("T", bound=_Outcome)


def addresses_of(hosts: str) -> list[str]:
    return [str(host) for host in parse_connect_string(hosts).hosts]


class Channel:
    """A connection for one request at a time. It connects and logs in when needed."""

    def __init__(
        self, address: str, auth: Iterable[tuple[str, str]] = (), tls: ssl.SSLContext | None = None
    ) -> None:
        self.address = address
        self._auth = AuthSource.of(auth)
        self._tls = None if address.startswith(f"{SOCKET_PREFIX}/") else tls
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
        self._codec, self._xids = ClientCodec(), count(1)

    async def ask(
        self, op: int, arguments: dict[str, Any] | None = None, *, anonymous: bool = False
    ) -> tuple[Any, ...]:
        """Return the reply's body, like :func:`ask`. After a timeout or a lost connection, the next
        request reconnects."""
        try:
            if self._streams is None:
                await self._connect()
            reply = await self._exchange(Admin(op, arguments or {}))
        except BaseException:
            self.close()
            raise
        if reply.code:
            raise reply.error()
        if not reply.body:
            raise ProtocolError(f"{self.address} sent an empty reply")
        if op in (STATUS, DIAGNOSTICS, ACTIVITY):
            _require_supported(reply.body[0].get("status", reply.body[0]).get("version", ""))
        if op == STATUS and reply.body[0].get("login_required") and not anonymous:
            raise _login_error(reply.body[0])
        return reply.body

    @property
    def own_address(self) -> str:
        """The connection's local "host:port", or "" unless it is connected over TCP."""
        name = self._streams[1].get_extra_info("sockname") if self._streams else None
        return f"{name[0]}:{name[1]}" if isinstance(name, tuple) else ""

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None

    async def _connect(self) -> None:
        while True:
            offer = self._auth.offer()
            try:
                await self._connect_with(offer)
            except AuthFailedError:
                if not self._auth.refused(offer):
                    raise
                self.close()
            else:
                self._auth.accepted(offer)
                return

    async def _connect_with(self, offer: Offer) -> None:
        host = parse_host(self.address)
        self._streams = await _open_at(self.address, self._tls)
        self._codec, self._xids = ClientCodec(), count(1)
        self._streams[1].write(OPENING)
        for scheme, credential in offer:
            data = credential.encode()
            if scheme == kerberos.SCHEME:
                peer = None if host.is_socket else self._streams[1].get_extra_info("peername")
                data = await token_for(data, host.server_name, peer[0] if peer else "")
            reply = await self._exchange(Auth(scheme, data))
            if reply.code == AuthFailedError.code:
                raise reply.error().because(Cause.LOGIN_REFUSED)
            if reply.code:
                raise reply.error()

    async def _exchange(self, request: Request) -> Reply:
        assert self._streams is not None
        (reader, writer), xid = self._streams, next(self._xids)
        try:
            writer.write(encode_request(xid, request))
            reply = await _reply(reader, self._codec, xid, self.address)
        except OSError as error:
            refused = isinstance(error, HandshakeError)
            fault = _fault_of(error, is_new=xid == 1)
            raise _lost(self.address, fault, definite=refused) from error
        if reply is not None:
            return reply
        raise _lost(self.address, _CLOSED_AT_ONCE if xid == 1 else Fault(_CLOSED, Cause.OTHER))


async def ask(
    address: str,
    op: int,
    arguments: dict[str, Any] | None = None,
    auth: Iterable[tuple[str, str]] = (),
    tls: ssl.SSLContext | None = None,
    *,
    anonymous: bool = False,
) -> tuple[Any, ...]:
    """Send one request and return the reply's non-empty body. Limit the time with
    ``asyncio.timeout``.

    ``auth`` holds the (scheme, credential) pairs to log in with. ``anonymous`` accepts the reduced
    status that a server gives without a login. Raises CoordError, such as the server's error or
    ConnectionLostError.
    """
    with contextlib.closing(Channel(address, auth, tls)) as channel:
        return await channel.ask(op, arguments, anonymous=anonymous)


async def knock(address: str) -> NoReturn:
    """Check that a TLS port is open, and raise ConnectionLostError to say that TLS is required.

    It sends nothing, so the server does not take the command for a misconfigured client.
    """
    (await _open_at(address, None))[1].close()
    raise _lost(address, Fault(SERVER_REQUIRES_TLS, Cause.TLS), definite=True)


async def _open_at(
    address: str, tls: ssl.SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    host = parse_host(address)
    try:
        return await _open(host, tls)
    except OSError as error:
        if host.is_socket and isinstance(error, PermissionError):
            raise SocketDeniedError(address) from error
        raise _lost(address, _fault_of(error, is_new=True), definite=True) from error
    except UnicodeError as error:  # Python checks the labels of a name before it resolves it.
        raise _lost(address, Fault("not a valid host name", Cause.OTHER), definite=True) from error


async def _open(
    host: Host, tls: ssl.SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    if sys.platform != "win32" and host.is_socket:
        return await asyncio.open_unix_connection(host.name)
    if tls is None:
        return await asyncio.open_connection(host.name, host.port)
    stream = await dial(host.name, host.port, tls, host.name)
    reader = asyncio.StreamReader()
    protocol = asyncio.StreamReaderProtocol(reader)
    stream.attach(protocol)
    return reader, asyncio.StreamWriter(stream, protocol, reader, asyncio.get_running_loop())


def _require_supported(version: str) -> None:
    """Raise UnimplementedError for a server whose reports lack fields that the commands need."""
    if (found := re.match(r"(\d+)\.(\d+)", version)) and (
        (int(found[1]), int(found[2])) < PREVIOUS_RELEASE
    ):
        oldest = ".".join(map(str, PREVIOUS_RELEASE))
        text = f"it runs {version}, but this command needs {oldest} or later"
        raise UnimplementedError(text).because(Cause.TOO_OLD)


def _login_error(status: dict[str, Any]) -> NoAuthError:
    if status.get("is_empty"):
        return NoAuthError("it has no data yet, so it cannot check a login").because(Cause.OTHER)
    refusal = Fault.read(status["refusal"], status["refusal_cause"])
    if refusal.cause is Cause.NO_USERS:
        return NoAuthError(refusal.text).because(Cause.NO_USERS)
    if status.get("certificate"):
        return NoAuthError(refusal.text).because(Cause.CERTIFICATE_WITHOUT_USER)
    return NoAuthError(LOGIN_REQUIRED).because(Cause.LOGIN_REQUIRED)


def _lost(address: str, fault: Fault, *, definite: bool = False) -> ConnectionLostError:
    return ConnectionLostError(f"{address}: {fault.text}", definite=definite).because(fault.cause)


def _fault_of(error: OSError, *, is_new: bool) -> Fault:
    """Explain a connection's error. ``is_new`` means that the server has not replied on it yet."""
    if is_new and is_hang_up(error):
        if isinstance(error, HandshakeError):
            return Fault(f"{error}; {MAY_BE_FULL}", Cause.CLOSED_AT_ONCE)
        return _CLOSED_AT_ONCE
    if isinstance(error, HandshakeError):
        is_specific = error.cause in (Cause.REVOKED, Cause.UNKNOWN_CA, Cause.EXPIRED)
        return Fault(str(error), Cause(error.cause) if is_specific else Cause.TLS)
    if isinstance(error, ConnectionRefusedError):
        return Fault("Connection refused", Cause.CONNECTION_REFUSED)
    # Prefer os.strerror, because asyncio's message repeats the address. On Windows, os.strerror
    # does not know the error numbers.
    if sys.platform != "win32" and error.errno is not None and error.errno > 0:
        return Fault(os.strerror(error.errno), Cause.OTHER)
    return Fault(error.strerror or str(error), Cause.OTHER)


async def _reply(
    reader: asyncio.StreamReader, codec: ClientCodec, xid: int, address: str
) -> Reply | None:
    while data := await reader.read(_READ_BYTES):
        if xid == 1 and data == TLS_REQUIRED:
            raise _lost(address, Fault(SERVER_REQUIRES_TLS, Cause.TLS), definite=True)
        for message in codec.feed(data):
            if isinstance(message, Reply) and message.xid == xid:
                return message
    return None


async def answer_of(
    address: str,
    op: int,
    timeout_s: float,
    arguments: dict[str, Any] | None = None,
    *,
    auth: Iterable[tuple[str, str]] = (),
    tls: ssl.SSLContext | None = None,
) -> Answer:
    """Like :func:`ask`, but return failures, so that one server cannot hide the others' replies."""
    try:
        async with asyncio.timeout(timeout_s):
            return Answer(address, await ask(address, op, arguments, auth, tls))
    except TimeoutError:
        return Answer.of_timeout(address, timeout_s)
    except CoordError as error:
        return Answer.of_error(address, error)


async def answers_of(
    addresses: Sequence[str],
    op: int,
    timeout_s: float,
    arguments: dict[str, Any] | None = None,
    *,
    auth: Iterable[tuple[str, str]] = (),
    tls: ssl.SSLContext | None = None,
) -> list[Answer]:
    """Ask every address at once. After one request succeeds, wait only briefly for the others."""
    asked = (answer_of(it, op, timeout_s, arguments, auth=auth, tls=tls) for it in addresses)
    found = zip(addresses, await without_stragglers(asked), strict=True)
    return [answer or Answer.of_timeout(address, PATIENCE_S) for address, answer in found]


async def without_stragglers(asked: Iterable[Awaitable[T]]) -> list[T | None]:
    """Run requests concurrently and return their outcomes, with None for an unfinished request.

    Once one request seems to have reached its server, the others get ``PATIENCE_S`` to finish.
    Until then this function sets no limit, because this host or the network may be stalled. Each
    request must therefore have its own time limit.
    """
    tasks = [asyncio.ensure_future(it) for it in asked]
    try:
        for finished in asyncio.as_completed(tasks):
            if (await finished).cause not in _UNREACHED:
                await asyncio.wait(tasks, timeout=PATIENCE_S)
                break
        return [task.result() if task.done() else None for task in tasks]
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def require_in_time(answers: Sequence[Answer]) -> None:
    """Raise OperationTimeoutError if no server seems reachable and at least one request timed out.
    The caller's next request would probably wait for the whole timeout again."""
    causes = {it.cause for it in answers}
    if Cause.TIMEOUT in causes and causes.issubset(_UNREACHED):
        text = "; ".join(f"{it.address}: {it.error}" for it in answers)
        raise OperationTimeoutError(text, definite=True)


async def public_status(
    address: str, timeout_s: float, tls: ssl.SSLContext | None
) -> dict[str, Any] | None:
    """Return the status that a server gives without a login, or None on failure."""
    try:
        async with asyncio.timeout(timeout_s):
            return dict((await ask(address, STATUS, tls=tls, anonymous=True))[0])
    except (TimeoutError, CoordError):
        return None


def is_empty(status: dict[str, Any]) -> bool:
    """Whether the server has yet to receive the cluster's data.

    Such a server knows no users, and may close its connections when the data arrives. A change that
    was sent to it would then have an unknown outcome.
    """
    return bool(status.get("is_empty")) or status.get("applied") == 0
