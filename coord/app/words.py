"""Sets up ZooKeeper's four-letter commands, with the settings and version that they report."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

import coord
from coord.model.limits import TICK_MS
from coord.server.words.collect import Collector
from coord.server.words.info import SettingsInfo
from coord.server.words.responder import WordResponder

if TYPE_CHECKING:
    from coord.config import Config
    from coord.node.node import Node
    from coord.server.listener import ClientListener

ZOOKEEPER_VERSION: Final = "3.9.3"
"""The ZooKeeper version that coord emulates. Clients infer the supported requests from it."""


def make_responder(config: Config, node: Node, listener: ClientListener) -> WordResponder:
    return WordResponder(make_collector(config, node, listener), config.zookeeper.words)


def make_collector(config: Config, node: Node, listener: ClientListener) -> Collector:
    return Collector(node, listener, version_line(), config.node.dir, settings_of(config))


def version_line() -> str:
    """A line like ``3.9.3-coord-1.2.3, built on 2026-01-31 12:00 UTC``, dated by the package's
    mtime."""
    made = datetime.fromtimestamp(Path(coord.__file__).stat().st_mtime, UTC)
    return f"{ZOOKEEPER_VERSION}-coord-{coord.__version__}, built on {made:%Y-%m-%d %H:%M} UTC"


def settings_of(config: Config) -> SettingsInfo:
    """The settings that ``conf`` shows. ``Collector`` fills in the members and the role."""
    return SettingsInfo(
        client_port=_port(config.node.client),
        data_dir=str(config.node.dir),
        tick_ms=TICK_MS,
        connections_per_address_max=config.limits.connections_per_address_max,
        session_timeout_ms_min=config.sessions.timeout_ms_min,
        session_timeout_ms_max=config.sessions.timeout_ms_max,
        node=config.node.id,
        election_ticks_max=config.raft.election_timeout_ms_max // TICK_MS,
        peer_port=_port(config.node.peer),
        is_observer=False,
        membership=(),
    )


def _port(address: str) -> int:
    return int(address.rpartition(":")[2])
