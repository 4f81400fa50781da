"""Finds the servers of a second cluster, such as old hosts that start again after a restore."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

REMEMBERED_S: Final = 15.0
"""How long a server of another cluster is remembered. While it is reachable, handshakes renew the
record every few seconds."""
SIGHTINGS_MAX: Final = 64


@dataclass(frozen=True, slots=True, order=True)
class ForeignPeer:
    """A running server of another cluster that this server dials as a peer, or is dialled by."""

    cluster: str
    id: int
    address: str


def distinct(peers: Iterable[ForeignPeer]) -> list[ForeignPeer]:
    return sorted({(it.cluster, it.id): it for it in peers}.values())


class Sightings:
    """The servers of other clusters that a handshake has lately revealed."""

    def __init__(self) -> None:
        self._seen_s: dict[ForeignPeer, float] = {}

    def note(self, peer: ForeignPeer, now_s: float) -> None:
        if len(self._seen_s) >= SIGHTINGS_MAX:
            self._seen_s.clear()
        self._seen_s[peer] = now_s

    def forget(self, address: str) -> None:
        """Forget any server recorded at ``address``, because a peer there was just admitted."""
        self._seen_s = {it: at_s for it, at_s in self._seen_s.items() if it.address != address}

    def recent(self, now_s: float) -> list[ForeignPeer]:
        return [it for it, at_s in self._seen_s.items() if now_s - at_s < REMEMBERED_S]
