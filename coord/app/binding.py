"""Binds the server's sockets at startup."""

from __future__ import annotations

import errno
import os
import socket
from pathlib import Path
from typing import Final

from coord.app.failures import PortTakenError
from coord.model.causes import Cause
from coord.model.errors import ConfigError
from coord.node.peers.transport import split_address

_LISTEN: Final = "0A"
"""State of a listening socket in /proc/net/tcp."""
_COMMAND_CHARS_MAX: Final = 120


def bind(address: str, purpose: str, node_id: int = 0, *, any_port: bool = False) -> socket.socket:
    """Bind a socket without listening yet, so that Linux refuses early clients at once.

    With ``any_port``, a free port is bound instead, so only the host is checked. Raises
    ConfigError (PortTakenError if the port is in use) or OSError.
    """
    host, port = split_address(address)
    if any_port:
        port = 0
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    except socket.gaierror as error:
        reason = error.strerror or error
        raise ConfigError(f"{purpose} address {address}: {host!r}: {reason}") from error
    except UnicodeError as error:  # The IDNA codec raises this for a malformed host name.
        text = f"{purpose} address {address}: not a valid host name"
        raise ConfigError(text).because(Cause.UNSUITABLE) from error
    family, kind, protocol, _, sockaddr = min(found, key=lambda each: each[0] != socket.AF_INET)
    made = socket.socket(family, kind, protocol)
    try:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.bind(sockaddr)
    except OSError as error:
        made.close()
        raise explained(error, address, purpose, node_id) from error
    return made


def listen(bound: socket.socket, address: str, purpose: str) -> None:
    """Begin to listen. Raises PortTakenError if another process already listens on the port.

    On Linux, two processes can bind the same address, but only one can listen. uvloop's
    ``create_server`` would not report that failure.
    """
    try:
        bound.listen()
    except OSError as error:
        raise explained(error, address, purpose) from error


def address_of(bound: socket.socket) -> str:
    host, port = bound.getsockname()[:2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def explained(error: OSError, address: str, purpose: str, node_id: int = 0) -> ConfigError:
    port = split_address(address)[1]
    if error.errno == errno.EADDRINUSE:
        holder = holder_of(port) or "another process"
        return PortTakenError(
            f"port {port} ({purpose} address {address}) is taken by {holder}: stop it, or choose "
            "another address"
        )
    if error.errno == errno.EACCES:
        return ConfigError(
            f"{purpose} address {address}: permission denied: ports below 1024 require root"
        ).because(Cause.UNSUITABLE)
    if error.errno == errno.EADDRNOTAVAIL:
        question = f"is this host really server {node_id}? If so, " if node_id else ""
        return ConfigError(
            f"{purpose} address {address} is not a local address: {question}listen on a local"
            " address and advertise this one"
        )
    return ConfigError(f"{purpose} address {address}: {error.strerror or error}")


def holder_of(port: int, proc: Path = Path("/proc")) -> str:
    """Describe the process that listens on ``port``. Return "" if /proc does not show it."""
    inodes = _listening_inodes(port, proc)
    if not inodes:
        return ""
    wanted = {f"socket:[{inode}]" for inode in inodes}
    for process in sorted(proc.glob("[0-9]*"), key=lambda path: int(path.name)):
        if _holds(process / "fd", wanted):
            return f"process {process.name} ({_command_of(process)})"
    return ""


def _listening_inodes(port: int, proc: Path) -> set[str]:
    inodes: set[str] = set()
    for table in ("tcp", "tcp6"):
        try:
            lines = (proc / "net" / table).read_text(encoding="ascii").splitlines()[1:]
        except OSError:
            continue
        for line in lines:
            fields = line.split()
            if fields[3] == _LISTEN and int(fields[1].rpartition(":")[2], 16) == port:
                inodes.add(fields[9])
    return inodes


def _holds(directory: Path, wanted: set[str]) -> bool:
    try:
        names = os.listdir(directory)  # noqa: PTH208 - the links need no Path objects
    except OSError:
        return False
    for name in names:
        try:
            if os.readlink(f"{directory}/{name}") in wanted:  # noqa: PTH115 - as above
                return True
        except OSError:
            continue
    return False


def _command_of(process: Path) -> str:
    try:
        raw = (process / "cmdline").read_bytes()
    except OSError:
        return "unknown"
    command = raw.replace(b"\0", b" ").decode(errors="replace").strip()
    return command[:_COMMAND_CHARS_MAX] or "unknown"
