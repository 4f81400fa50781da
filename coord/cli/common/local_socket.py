"""The error of a user who may not connect to a server's local socket."""

from __future__ import annotations

import shlex
import socket
import sys

from coord.model.errors import ConnectionLostError
from coord_client._network.hosts import SOCKET_DENIED, SOCKET_PREFIX


class SocketDeniedError(ConnectionLostError):
    """The user may not connect to the local socket. This says nothing about the server."""

    def __init__(self, address: str) -> None:
        # Name --hosts, because sudo does not pass COORD_HOSTS on.
        remedy = f"run the command with sudo and `--hosts {shlex.quote(address)}`"
        super().__init__(f"{address}: {SOCKET_DENIED}; {remedy}", definite=True)


def require_access(hosts: str) -> None:
    """Raise SocketDeniedError if ``hosts`` names a socket that refuses this user. A client would
    keep trying until its timeout."""
    if sys.platform != "win32" and hosts.startswith(f"{SOCKET_PREFIX}/"):
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)
            try:
                probe.connect(hosts.removeprefix(SOCKET_PREFIX))
            except PermissionError as error:
                raise SocketDeniedError(hosts) from error
            except OSError:
                return  # The client retries, because the server may be starting.
