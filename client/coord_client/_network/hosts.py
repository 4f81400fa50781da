"""Parses the connect string and chooses the order in which hosts are tried. No I/O."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, TypeVar

from coord.model.errors import MisuseError
from coord.model.paths import check_path
from coord_client._network.retry import backoff_ms

T = TypeVar("T")

DEFAULT_PORT: Final = 2181
DEFAULT_HOSTS: Final = f"127.0.0.1:{DEFAULT_PORT}"
_SCHEME: Final = re.compile(r"(^|,)\s*(?:zk|zookeeper|coord|tcp)://", re.IGNORECASE)
_WITH_PORT: Final = re.compile(r"[^/]+:[0-9]+(/|$)")
SOCKET_PREFIX: Final = "unix:"
SOCKET_DENIED: Final = "permission denied: only root and the server's user can use this socket"


class Host(NamedTuple):
    """A server's client address."""

    name: str
    port: int

    @property
    def is_socket(self) -> bool:
        """Whether ``name`` is the path of a Unix socket, which has no port."""
        return not self.port

    @property
    def server_name(self) -> str:
        """The default host name in the server's Kerberos principal."""
        return "localhost" if self.is_socket else self.name

    def __str__(self) -> str:
        if self.is_socket:
            return SOCKET_PREFIX + self.name
        return f"[{self.name}]:{self.port}" if ":" in self.name else f"{self.name}:{self.port}"


class ConnectString(NamedTuple):
    """A parsed connect string. ``chroot`` is "" if there is none."""

    hosts: tuple[Host, ...]
    chroot: str


def join_hosts(hosts: str | Sequence[str]) -> str:
    """Turn a list of hosts into a connect string. Raises MisuseError.

    A chroot can follow any of the entries, and applies to all.
    """
    if isinstance(hosts, str):
        return hosts
    given: object = hosts
    entries = list(given) if isinstance(given, Iterable) else []
    if not entries or not all(isinstance(entry, str) for entry in entries):
        raise MisuseError(f"hosts must be a connect string or a list of host:port, not {hosts!r}")
    parts = [_SCHEME.sub(r"\1", entry).strip().rstrip("/").partition("/") for entry in entries]
    chroots = sorted({slash + path for _, slash, path in parts if path})
    if len(chroots) > 1:
        raise MisuseError(f"the hosts have different chroots: {', '.join(chroots)}")
    return ",".join(host for host, _, _ in parts) + "".join(chroots)


def shuffled(items: Iterable[T], spread: float) -> list[T]:
    """Shuffle the distinct ``items``, using the random number ``spread`` in [0, 1).

    If clients shared one host order, all clients of a failed server would move to the same host.
    """
    rest = list(dict.fromkeys(items))
    order = []
    while rest:
        index, spread = divmod(spread * len(rest), 1)
        order.append(rest.pop(int(index)))
    return order


def parse_connect_string(text: str) -> ConnectString:
    """Parse ``h1:2181,h2,[::1]:2183/app``: hosts with optional ports, and an optional chroot.

    A ``zk://`` prefix, a trailing comma and white space after a host or the chroot are ignored.
    Each host may repeat the chroot. Raises MisuseError for an invalid host and BadArgumentsError
    for an invalid chroot.

    ``unix:/PATH`` names a server's Unix socket, without other hosts or a chroot.
    """
    if text.startswith(f"{SOCKET_PREFIX}/"):
        return ConnectString((parse_host(text),), "")
    text = _SCHEME.sub(r"\1", text)
    if url := re.search(r"(?:^|,)\s*(\w+://)", text):
        raise MisuseError(f"{url[1]} is not supported: give host:port, with the client port")
    text = re.sub(r",\s*$", "", text).rstrip()
    if _has_hosts_after_chroot(text):
        text = join_hosts(text.split(","))
    hosts, slash, path = text.partition("/")
    chroot = (slash + path).rstrip("/")
    if chroot:
        check_path(chroot)
    entries = hosts.rstrip().removesuffix(",").split(",")
    return ConnectString(tuple(parse_host(entry.strip()) for entry in entries), chroot)


def _has_hosts_after_chroot(text: str) -> bool:
    """Distinguish ``h1/app,h2/app`` and ``h1/app,h2:2181`` from a chroot that contains a comma."""
    chroot, *rest = (part.strip().rstrip("/") for part in text.partition("/")[2].split(","))
    return any(
        _WITH_PORT.match(entry) or (entry and entry.partition("/")[2] == chroot) for entry in rest
    )


def parse_host(text: str) -> Host:
    """Parse ``name``, ``name:port``, ``[address]:port`` or ``unix:/PATH``. Raises MisuseError."""
    if text.startswith(f"{SOCKET_PREFIX}/"):
        if "," in text:
            raise MisuseError("a Unix socket cannot be combined with other hosts")
        if not hasattr(socket, "AF_UNIX"):
            raise MisuseError("Unix sockets are not supported on this platform: give host:port")
        return Host(text.removeprefix(SOCKET_PREFIX), 0)
    if "@" in text:
        raise MisuseError("a host cannot contain credentials: pass them separately")
    if text.startswith("["):
        name, _, rest = text[1:].partition("]")
        port = rest.removeprefix(":") if rest else str(DEFAULT_PORT)
    else:
        name, colon, port = text.partition(":")
        port = port if colon else str(DEFAULT_PORT)
    if not name or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65_536:
        if text.startswith(SOCKET_PREFIX):
            raise MisuseError("a Unix socket needs an absolute path and no other hosts: unix:/PATH")
        raise MisuseError(f"{text!r} is not a host: expected name, name:port or [address]:port")
    return Host(name, int(port))


class Rotation:
    """Chooses the next host to try, and the pause before it.

    Hosts are tried in a cycle, with exponential backoff after each full round of failures.
    """

    def __init__(self, hosts: Sequence[Host], first: int) -> None:
        assert hosts
        self._hosts = tuple(hosts)
        self._next = first % len(hosts)
        self._failures = 0

    @property
    def hosts(self) -> tuple[Host, ...]:
        """All hosts, in the order in which they are tried."""
        return self._hosts

    def next_host(self, spread: float) -> tuple[Host, int]:
        """Return the next host and the pause in milliseconds. ``spread`` is jitter in [0, 1)."""
        rounds, within = divmod(self._failures, len(self._hosts))
        pause_ms = backoff_ms(rounds, spread) if rounds and not within else 0
        host = self._hosts[self._next]
        self._next = (self._next + 1) % len(self._hosts)
        return host, pause_ms

    def prefer(self, hosts: Sequence[Host]) -> None:
        """Move ``hosts`` to the front, and restart the rotation."""
        self._hosts = tuple(dict.fromkeys((*hosts, *self._hosts)))
        self._next = 0

    def failed(self) -> None:
        """Count a failed or skipped host toward the backoff."""
        self._failures += 1

    def succeeded(self) -> None:
        """Record a successful connection, which resets the backoff."""
        self._failures = 0
