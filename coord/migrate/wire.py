"""A blocking ZooKeeper protocol client that pipelines requests, for ZooKeeper and for coord."""

from __future__ import annotations

import socket
import ssl
import struct
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple, TypeVar

from coord.migrate.snapshots import FIELD_BYTES_MAX
from coord.model import requests as rq
from coord.model.errors import AuthFailedError, ConnectionLostError, ProtocolError
from coord.model.kerberos import SCHEME as KERBEROS
from coord.model.limits import KIB
from coord.protocol.zookeeper.jute import INT, Body, packed_buffer, packed_string
from coord_client._network.auth_source import AuthSource
from coord_client._network.hosts import Host
from coord_client._network.kerberos import parse_login, sasl_login
from coord_client._network.tls import ReloadingContext

T = TypeVar("T")

_AUTH: Final = 100
_AUTH_XID: Final = -4
_CLOSE: Final = -11
_LOGIN_REQUIRED: Final = -124
"""The error code with which ZooKeeper disconnects a client that lacks a required login."""
_SESSION_TIMEOUT_MS: Final = 30_000
_RETRY_PAUSE_S: Final = 0.5
_KEEPALIVE_S: Final = 1.0
"""Keepalives are this frequent because a server may grant a much shorter session timeout than
requested."""
_CONNECT: Final = struct.pack(">iqiq", 0, 0, _SESSION_TIMEOUT_MS, 0) + packed_buffer(bytes(16))
_REQUEST: Final = struct.Struct(">ii")
_WINDOW_BYTES: Final = 32 * KIB
"""How much to send before reading replies. More could fill the socket buffers and deadlock."""
_WINDOW_REQUESTS: Final = 250
"""The most requests in flight: a quarter of ZooKeeper's default globalOutstandingLimit, which all
clients share."""

Request = tuple[int, bytes]
"""An opcode and its encoded arguments."""


class Reply(NamedTuple):
    code: int
    body: Body


@dataclass(frozen=True, slots=True)
class Ensemble:
    """How to reach a ZooKeeper ensemble or a coord cluster."""

    hosts: Sequence[Host]
    auth: Iterable[tuple[str, str]] = field(default=(), repr=False)
    tls: ssl.SSLContext | None = None
    timeout_s: float = 10.0
    election_wait_s: float = 0.0
    """How long to retry while a server closes new connections, as it does without a leader."""

    def __str__(self) -> str:
        return ",".join(map(str, self.hosts))


@contextmanager
def connected(ensemble: Ensemble) -> Iterator[Connection]:
    """A session on the first server that grants one. Raises ConnectionLostError,
    AuthFailedError, BadArgumentsError."""
    with closing(_first_session(ensemble)) as connection:
        yield connection


def _first_session(ensemble: Ensemble) -> Connection:
    deadline_s = time.monotonic() + ensemble.election_wait_s
    while True:
        failures, may_be_electing = [], False
        for host in ensemble.hosts:
            try:
                return _logged_in(host, ensemble)
            except (OSError, ConnectionLostError, ProtocolError) as error:
                failures.append(f"{host}: {error}")
                may_be_electing |= isinstance(error, ConnectionResetError)
        if not may_be_electing or time.monotonic() >= deadline_s:
            raise ConnectionLostError(f"cannot connect to {'; '.join(failures)}", definite=True)
        time.sleep(_RETRY_PAUSE_S)


def _logged_in(host: Host, ensemble: Ensemble) -> Connection:
    source = AuthSource.of(ensemble.auth)
    while True:
        offer = source.offer()
        try:
            connection = Connection(host, replace(ensemble, auth=offer))
        except AuthFailedError:
            if not source.refused(offer):
                raise
        else:
            source.accepted(offer)
            return connection


def _dial(host: Host, ensemble: Ensemble) -> socket.socket:
    if host.is_socket:
        with socket.socket(socket.AF_UNIX) as local:
            local.settimeout(ensemble.timeout_s)
            local.connect(host.name)
            return local.dup()
    made = socket.create_connection(host, ensemble.timeout_s)
    # On macOS this fails if the connection was reset. The next use of the socket reports the reset.
    with suppress(OSError):
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    tls = ensemble.tls.current() if isinstance(ensemble.tls, ReloadingContext) else ensemble.tls
    return tls.wrap_socket(made, server_hostname=host.name) if tls else made


class Connection:
    """One session on one connection. It never reconnects."""

    def __init__(self, host: Host, ensemble: Ensemble) -> None:
        self.zxid = 0
        """The server's newest zxid, as of the last reply."""
        self._host = host
        self._xid = 0
        self._has_session = False
        self._socket = _dial(host, ensemble)
        self._input = self._socket.makefile("rb")
        try:
            self._socket.sendall(packed_buffer(_CONNECT))
            self._frame()
            self._has_session = True
            for scheme, secret in ensemble.auth:
                self._log_in(scheme, secret)
        except BaseException:
            self.close()
            raise

    def _log_in(self, scheme: str, secret: str) -> None:
        if scheme == KERBEROS:
            address = "" if self._host.is_socket else self._socket.getpeername()[0]
            sasl_login(parse_login(secret.encode()), self._host.server_name, self._sasl, address)
            return
        arguments = INT.pack(0) + packed_string(scheme) + packed_string(secret)
        self._socket.sendall(packed_buffer(_REQUEST.pack(_AUTH_XID, _AUTH) + arguments))
        if self._reply(_AUTH_XID).code:
            raise AuthFailedError(f"{self._host} rejected the {scheme} credential")

    def _sasl(self, token: bytes) -> bytes:
        (reply,) = self.call([(rq.SASL, packed_buffer(token))])
        if reply.code:
            raise AuthFailedError(f"{self._host} rejected the Kerberos ticket; its log says why")
        return reply.body.buffer() or b""

    def call(self, requests: Sequence[Request]) -> Iterator[Reply]:
        """Send the requests and yield their replies, all of which must be consumed.

        Raises AuthFailedError, ConnectionLostError, ProtocolError.
        """
        frames: list[bytes] = []
        size = 0
        try:
            for count, (operation, arguments) in enumerate(requests, 1):
                frames.append(_REQUEST.pack(self._xid + len(frames) + 1, operation) + arguments)
                size += len(frames[-1])
                if (
                    size >= _WINDOW_BYTES
                    or len(frames) == _WINDOW_REQUESTS
                    or count == len(requests)
                ):
                    self._socket.sendall(b"".join(map(packed_buffer, frames)))
                    replies = [self._reply(self._xid + at + 1) for at in range(len(frames))]
                    self._xid, frames, size = (self._xid + len(frames)) % 2**30, [], 0
                    yield from replies
        except OSError as error:
            self._has_session = False
            raise ConnectionLostError(f"lost the connection to {self._host}: {error}") from error

    def sync(self) -> int:
        """Let the server catch up with its leader, and return its zxid."""
        # The "exists" fetches the zxid: its reply carries the server's newest one, even on error.
        list(self.call([(rq.SYNC, packed_string("/")), (rq.EXISTS, packed_string("/") + b"\0")]))
        return self.zxid

    def keeping_alive(self, items: Iterable[T]) -> Iterator[T]:
        """Yield ``items``, sending keepalives between them so that the session does not expire.

        The caller must consume the replies to its own requests before it takes the next item.
        """
        due_s = time.monotonic() + _KEEPALIVE_S
        for item in items:
            if time.monotonic() >= due_s:
                list(self.call([(rq.EXISTS, packed_string("/") + b"\0")]))
                due_s = time.monotonic() + _KEEPALIVE_S
            yield item

    def close(self) -> None:
        if self._has_session:
            with suppress(AuthFailedError, ConnectionLostError, ProtocolError):
                list(self.call([(_CLOSE, b"")]))
        self._input.close()
        self._socket.close()

    def _reply(self, xid: int) -> Reply:
        body = self._frame()
        answered, zxid, code = body.integer(), body.long(), body.integer()
        if answered != xid:
            raise ProtocolError(f"{self._host} answered request {answered} instead of {xid}")
        if code == _LOGIN_REQUIRED:
            self._has_session = False
            raise AuthFailedError(
                f"{self._host} requires a kind of login that this command did not present. Add"
                " `kerberos` or `digest:USER:PASSWORD` to COORD_ZK_AUTH, or pass --zk-tls-dir. If"
                " it accepts only DIGEST-MD5, use `coord import zookeeper-files` or"
                " `coord export --zookeeper-dir`"
            )
        self.zxid = max(self.zxid, zxid)
        return Reply(code, body)

    def _frame(self) -> Body:
        (size,) = INT.unpack(self._read(INT.size))
        if not 0 <= size <= FIELD_BYTES_MAX:
            raise ProtocolError("it needs TLS, or does not speak ZooKeeper's protocol")
        return Body(self._read(size), 0, size)

    def _read(self, size: int) -> bytes:
        data = self._input.read(size)
        if len(data) < size:
            raise ConnectionResetError("the server closed the connection")
        return data
