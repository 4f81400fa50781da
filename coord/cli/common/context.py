"""Common options, connection setup and timeouts for commands that contact a cluster."""

from __future__ import annotations

import asyncio
import functools
import math
import os
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from coord.cli.common import credentials, local_socket, output
from coord.cli.common.arguments import HOSTS, DurationType
from coord.cli.common.option_help import CommonOption
from coord.cli.common.tls import pop_context, tls_options
from coord.model.errors import CoordError, OperationTimeoutError
from coord.protocol.native.requests import CLIENT_NAME_BYTES_MAX
from coord_client._network.hosts import SOCKET_PREFIX

if TYPE_CHECKING:
    import ssl
    from pathlib import Path

    from coord.model.requests import Request
    from coord_client import Client
    from coord_client._network.auth_source import AuthSource
    from coord_client._session.operations import Kind

T = TypeVar("T")

DEFAULT_HOSTS: Final = "127.0.0.1:2181"
DEFAULT_TIMEOUT_S: Final = 10.0
SESSION_TIMEOUT_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class Target:
    """A command's connection settings and output format."""

    hosts: str
    timeout_s: float
    as_json: bool
    auth: tuple[tuple[str, str], ...] = field(default=(), repr=False)
    """The initial (scheme, credential) pairs. Connections use ``login``."""
    background: bool = False
    """Whether to keep connecting instead of failing after ``timeout_s``."""
    session: bool = True
    tls: ssl.SSLContext | None = None
    auth_file: Path | None = None
    session_timeout_s: float = SESSION_TIMEOUT_S
    auth_source: AuthSource | None = field(default=None, repr=False, compare=False)
    identity: str = ""
    """The command's ``--identity``, if it has that option."""

    @property
    def client_name(self) -> str:
        """The session's name. It includes the identity, by which operators look for the session."""
        name = f"coord {self.identity}".rstrip().encode(errors="replace")
        return name[:CLIENT_NAME_BYTES_MAX].decode(errors="ignore")

    @property
    def login(self) -> Iterable[tuple[str, str]]:
        """The credentials to connect with. They are reread if ``auth_file`` is a regular file."""
        return self.auth_source or self.auth

    def with_source(self, typed: tuple[tuple[str, str], ...]) -> Target:
        """Return a copy that adds the prompted credentials and rereads ``auth_file`` if it can."""
        source = credentials.source_of(self.auth_file, self.auth, typed)
        return replace(self, auth=tuple(dict.fromkeys((*self.auth, *typed))), auth_source=source)


Opener = Callable[[Target], AbstractAsyncContextManager["Client"]]


def _open(target: Target) -> AbstractAsyncContextManager[Client]:
    from coord_client import connect

    if not target.background:
        local_socket.require_access(target.hosts)
    return connect(
        target.hosts,
        session_timeout_s=target.session_timeout_s,
        request_timeout_s=target.timeout_s,
        client_name=target.client_name,
        auth=target.login,
        background=target.background,
        session=target.session,
        tls=target.tls,
    )


class _HostsOption(CommonOption):
    """The ``--hosts`` option. It defaults to the socket in COORD_LOCAL_SOCKET, so that commands in
    a server's container need no setting. COORD_HOSTS is not used for this, because releases without
    socket support also read it and would fail."""

    def get_default(self, ctx: click.Context, call: bool = True) -> Any:
        # The value "auto" names no path, because only the server knows its data directory.
        if (path := os.environ.get("COORD_LOCAL_SOCKET", "")) not in {"", "auto"}:
            return SOCKET_PREFIX + os.path.expanduser(path)  # noqa: PTH111
        return super().get_default(ctx, call)


def options(function: Callable[..., None]) -> Callable[..., None]:
    """Give a command ``--hosts``, ``--timeout``, ``--json`` and the TLS options as one Target."""

    @click.option(
        "--hosts",
        cls=_HostsOption,
        type=HOSTS,
        envvar="COORD_HOSTS",
        default=DEFAULT_HOSTS,
        show_default=True,
        metavar="H:P,…",
        help="Server addresses, optionally followed by a chroot path, or unix:PATH for a server's"
        " local socket. COORD_LOCAL_SOCKET makes that the default. [COORD_HOSTS]",
    )
    @click.option(
        "--timeout",
        "timeout_s",
        cls=CommonOption,
        type=DurationType(high_s=math.inf),
        default=DEFAULT_TIMEOUT_S,
        show_default=True,
        metavar="DURATION",
        help="Timeout for each request.",
    )
    @click.option(
        "--json", "as_json", cls=CommonOption, is_flag=True, help="Print JSON, one value per line."
    )
    @tls_options
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> None:
        target = Target(kwargs.pop("hosts"), kwargs.pop("timeout_s"), kwargs.pop("as_json"))
        meta = click.get_current_context().find_root().meta
        meta["coord.json"] = target.as_json
        meta["coord.has_default_hosts"] = target.hosts == DEFAULT_HOSTS
        function(replace(target, tls=pop_context(kwargs)), *args, **kwargs)

    return wrapper


def data_options(function: Callable[..., None]) -> Callable[..., None]:
    """Add :func:`options` and the login options."""

    @options
    @credentials.auth_options
    @functools.wraps(function)
    def wrapper(target: Target, *args: Any, **kwargs: Any) -> None:
        file = kwargs.pop("auth_file")
        target = replace(target, auth=credentials.credentials_of(file, None), auth_file=file)
        typed = credentials.credentials_of(None, kwargs.pop("auth_user"), {})
        function(target.with_source(typed), *args, **kwargs)

    return wrapper


def opener() -> Opener:
    """Return the function that opens a client. Tests can substitute their own."""
    found = click.get_current_context().find_root().obj
    return found if callable(found) else _open


def call(target: Target, body: Callable[[Client], Awaitable[T]]) -> T:
    """Connect, run ``body`` and close. ``target.timeout_s`` is the default for each request."""
    open_client = opener()
    # Print the warnings that --json deferred, because a background client may wait forever.
    if target.background:
        output.flush_warnings()

    async def session() -> T:
        async with open_client(target) as client:
            return await body(client)

    return run(session())


async def limited(target: Target, body: Awaitable[T]) -> T:
    """Await ``body`` for up to ``target.timeout_s``, then raise OperationTimeoutError. The request
    may still have been applied."""
    try:
        async with asyncio.timeout(target.timeout_s):
            return await body
    except OperationTimeoutError:
        raise  # The client's own error says whether the request may have been applied.
    except TimeoutError as error:
        raise OperationTimeoutError(
            f"no answer from {target.hosts} within {target.timeout_s:g} s"
        ) from error


async def send(target: Target, client: Client, request: Request, kind: Kind) -> tuple[Any, ...]:
    """Send a request whose paths include the chroot, and return the body of the reply."""
    return (await limited(target, client.submit(request, kind))).body


def run(body: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine in a new event loop. Raise the first CoordError of an exception group."""
    try:
        return asyncio.run(body)
    except BaseExceptionGroup as group:
        ours = group.subgroup(CoordError)
        if ours is None:
            raise
        raise _first_leaf(ours) from group


def _first_leaf(group: BaseExceptionGroup[BaseException]) -> BaseException:
    first = group.exceptions[0]
    return _first_leaf(first) if isinstance(first, BaseExceptionGroup) else first
