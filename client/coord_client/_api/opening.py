"""The ``connect`` function."""

from __future__ import annotations

import math
import os
import ssl
from collections.abc import Iterable, Sequence
from typing import Final, SupportsFloat

from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, MisuseError
from coord.model.limits import SESSION_TIMEOUT_MS, TAKEOVER_MS_MAX
from coord_client._api.client import REQUEST_TIMEOUT_S, Client
from coord_client._holds.work import STOP_TIMEOUT_S
from coord_client._network.hosts import DEFAULT_HOSTS, parse_connect_string
from coord_client._network.transport import TcpDialer
from coord_client._session.settings import SessionSettings

_TAKEOVER_S_MIN: Final = 0.1


def connect(
    hosts: str | Sequence[str] | None = None,
    *,
    session_timeout_s: float = SESSION_TIMEOUT_MS / 1_000,
    request_timeout_s: float = REQUEST_TIMEOUT_S,
    client_name: str = "",
    session: bool = True,
    tls: ssl.SSLContext | None = None,
    auth: Iterable[tuple[str, str | bytes]] = (),
    default_acl: Iterable[Acl] | None = None,
    background: bool = False,
    takeover_s: float | None = None,
    stop_timeout_s: float = STOP_TIMEOUT_S,
) -> Client:
    """Create a client. Use it with ``async with``, or call ``start()`` and ``close()``.

    The client chooses a working server at random, and leaves one that stops answering or
    has lost its leader. It resolves names at each attempt, and reuses known addresses while DNS is
    down.

    :param hosts: Some or all of the servers, as ``"h1:2181,h2:2181"`` or as a list. The default
        port is 2181. A trailing path, as in ``"h1,h2/app"``, is a chroot, as in ZooKeeper.
        The default is the environment variable ``COORD_HOSTS``, or else ``127.0.0.1:2181``.
    :param session_timeout_s: How many seconds the session outlives its last heartbeat. When it
        ends, its ephemeral znodes are deleted and its locks pass on. Servers may adjust this value.
    :param request_timeout_s: The default ``timeout_s`` of each request. ``math.inf`` means no
        limit.
    :param client_name: The session's name in the web UI and other diagnostics.
    :param session: If False, the client can connect without a quorum, but supports only
        authentication, :class:`Admin` calls and :attr:`ReadLevel.STALE` reads.
    :param tls: Encrypts all TCP connections. :func:`tls_context` builds it from certificate files.
    :param auth: Up to 16 credentials as for :meth:`Client.add_auth`, such as
        ``[("digest", "user:password")]``. If one is rejected, ``start()`` raises AuthFailedError. A
        ``background`` client closes instead, and later calls raise that error. If a credential is
        revoked later, the client keeps trying, and requests time out with the reason.
    :param default_acl: The default ``acl`` for creating znodes, including missing parents and the
        paths of new recipes, but not the znodes below those paths. If None, a new znode copies its
        parent's ACL; see :meth:`Client.create`.
    :param background: If True, ``start()`` returns immediately and the client keeps connecting for
        as long as it takes. Operations wait for the connection until their timeout.
    :param takeover_s: If given, such as 0.8, the session ends that many seconds after this
        process dies and its connection closes, so that its locks and other holds pass on quickly.
        In return, a client that loses its connection gives up its holds unless it reconnects in a
        little less than that time. This does not apply to a disconnect that the server announces,
        as when it stops. The value ranges from 0.1 to the session timeout, and is at most 60. A
        child that C code forks without Python's fork hooks keeps the connection open, so in such
        programs, connect after the fork.
    :param stop_timeout_s: How many seconds the work under a :class:`Hold` may take to end once it
        is told to stop. Cancelling a recipe or leaving the client's block waits up to that
        long. The work may have left calls running on other threads. After this time, such calls
        stop delaying the hold's release, unless the program is shutting down. After this time, a
        closing client also refuses most requests, but not releases or a job's ``ack``. ``math.inf``
        means no limit.
    """
    _check(session_timeout_s if session else 0, request_timeout_s, client_name, tls)
    timeout_ms = round(session_timeout_s * 1_000) if session else 0
    return Client(
        _default_hosts() if hosts is None else hosts,
        SessionSettings(timeout_ms, client_name),
        request_timeout_s=request_timeout_s,
        dial=TcpDialer(tls),
        auth=auth,
        default_acl=default_acl,
        background=background,
        takeover_ms=_takeover_ms(takeover_s, timeout_ms),
        stop_timeout_s=_checked_stop_timeout(stop_timeout_s),
    )


def _checked_stop_timeout(seconds: object) -> float:
    if isinstance(seconds, SupportsFloat) and not isinstance(seconds, bool) and float(seconds) >= 0:
        return float(seconds)
    raise MisuseError(f"stop_timeout_s must be a number of seconds, at least 0, not {seconds!r}")


def _default_hosts() -> str:
    hosts = os.environ.get("COORD_HOSTS") or DEFAULT_HOSTS
    try:
        parse_connect_string(hosts)
    except (MisuseError, BadArgumentsError) as error:
        raise MisuseError(f"COORD_HOSTS is invalid: {error}") from None
    return hosts


def _takeover_ms(takeover_s: object, timeout_ms: int) -> int:
    if takeover_s is None:
        return 0
    if not timeout_ms:
        raise MisuseError("takeover_s needs a session")
    most_s = min(timeout_ms, TAKEOVER_MS_MAX) / 1_000
    if (
        isinstance(takeover_s, bool)
        or not isinstance(takeover_s, SupportsFloat)
        or not _TAKEOVER_S_MIN <= float(takeover_s) <= most_s
    ):
        raise MisuseError(
            f"takeover_s must be None or a number of seconds from {_TAKEOVER_S_MIN:g} to "
            f"{most_s:g}, such as 0.8, not {takeover_s!r}"
        )
    return round(float(takeover_s) * 1_000)


def _check(session_timeout_s: object, request_timeout_s: object, name: object, tls: object) -> None:
    """Reject invalid arguments early. Some would fail every connection, like an outage."""
    if (
        not isinstance(session_timeout_s, SupportsFloat)
        or not 0 <= float(session_timeout_s) < math.inf
    ):
        raise MisuseError(f"session_timeout_s must be a number of seconds: {session_timeout_s!r}")
    if not isinstance(request_timeout_s, SupportsFloat):
        raise MisuseError("request_timeout_s must be a number of seconds, or math.inf for no limit")
    if not isinstance(name, str):
        raise MisuseError(f"client_name must be a str, not {type(name).__name__}")
    if tls is not None and not hasattr(tls, "wrap_bio"):
        raise MisuseError("tls must be None or an ssl.SSLContext: use coord_client.tls_context(…)")
