"""Start and stop the HTTP listener. aiohttp is imported only if HTTP is enabled."""

from __future__ import annotations

import importlib
import logging
from typing import TYPE_CHECKING

from coord.app import binding

if TYPE_CHECKING:
    import socket

    from coord.config import Config
    from coord.node.node import Node
    from coord.server.http.app import HttpDoor

log = logging.getLogger(__name__)


def load() -> None:
    """Import the HTTP server. This is slow, so call it before the event loop starts."""
    importlib.import_module("coord.server.http.app")


async def start(config: Config, node: Node, sock: socket.socket | None) -> HttpDoor | None:
    """Serve HTTP on the bound socket; None without one. Raises ConfigError."""
    if sock is None:
        return None
    from coord.server.http.app import HttpDoor  # noqa: PLC0415 - see load()

    listener = HttpDoor(node, config.node.http_names, config.node.http_trusted)
    try:
        await listener.start(sock)
    except OSError as error:
        raise binding.explained(error, config.node.http, "HTTP") from error
    log.info("serving HTTP", extra={"http": config.node.http, "page": f"http://{_page(config)}/"})
    return listener


def _page(config: Config) -> str:
    """The web UI's advertised address, which may be a forwarded port."""
    own = (member.http for member in config.cluster.initial if member.id == config.node.id)
    return next(own, "") or config.node.http


async def close(listener: HttpDoor | None) -> None:
    """Finish the requests in progress, then close the listener."""
    if listener is not None:
        await listener.stop()
