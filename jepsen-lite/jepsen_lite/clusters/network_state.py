"""The current faults and traffic counts of every network path among the servers and clients.

A path has one direction, such as "n1" → "n2" or "clients" → "n1". Replies on the same connection
use the reverse path. Faults set a path's conditions. Proxies or iptables rules apply them and count
the traffic. A fault can use the counts to verify its effect.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

CLIENTS: Final = "clients"
"""The endpoint name that all clients share in a cluster's network."""
Link = tuple[str, str]
"""A connection, as (source host:port, destination host:port)."""


@dataclass(frozen=True, slots=True)
class Conditions:
    """The faults on one path. Probabilities are per frame, or per packet with iptables."""

    is_cut: bool = False
    """Whether the path is blocked. Data waits until the path heals or the connection times out."""
    delay_s: float = 0.0
    jitter_s: float = 0.0
    """The maximum of a uniformly random extra delay."""
    bytes_per_s: float = 0.0
    """The bandwidth limit, or 0 for none."""
    drop: float = 0.0
    duplicate: float = 0.0
    """The probability that a frame is delivered a second time, later."""
    reorder: float = 0.0
    """The probability that a frame is held back, so that later ones overtake it."""
    late_s: float = 0.3
    """The maximum delay of a duplicated or reordered frame."""

    @property
    def is_clear(self) -> bool:
        return not (
            self.is_cut
            or self.delay_s
            or self.jitter_s
            or self.bytes_per_s
            or self.drop
            or self.duplicate
            or self.reorder
        )


CLEAR: Final = Conditions()
CUT: Final = Conditions(is_cut=True)


@dataclass(slots=True)
class Path:
    """One direction between two endpoints, with its conditions and traffic counts."""

    source: str
    destination: str
    conditions: Conditions = CLEAR
    """The combination of all ``layers``."""
    layers: dict[object, Conditions] = field(default_factory=dict)
    """The conditions that each active fault imposes."""
    crossed_bytes: int = 0
    crossed_frames: int = 0
    held_frames: int = 0
    """How many times a proxy queued data, or how many packets iptables dropped."""
    dropped: int = 0
    duplicated: int = 0
    reordered: int = 0
    waited: int = 0
    """The number of connections that a proxy accepted while either direction was cut."""
    connections: int = 0
    """The number of proxied connections that have reached their target and are still open."""
    listeners: list[Callable[[], None]] = field(default_factory=list)
    """The callbacks of open connections, called whenever the conditions change."""

    def lay(self, owner: object, conditions: Conditions) -> None:
        """Set the conditions that ``owner`` imposes on this path. CLEAR removes them."""
        if conditions == self.layers.get(owner, CLEAR):
            return
        if conditions.is_clear:
            del self.layers[owner]
        else:
            self.layers[owner] = conditions
        self.conditions = _together(self.layers.values())
        for listener in tuple(self.listeners):
            listener()


def _together(layers: Iterable[Conditions]) -> Conditions:
    """Combine faults: add the delays and jitters, and take the worst of everything else."""
    found = tuple(layers)
    widths = [each.bytes_per_s for each in found if each.bytes_per_s]
    lateness = [each.late_s for each in found if each.duplicate or each.reorder]
    return Conditions(
        any(each.is_cut for each in found),
        sum(each.delay_s for each in found),
        sum(each.jitter_s for each in found),
        min(widths, default=0.0),
        max((each.drop for each in found), default=0.0),
        max((each.duplicate for each in found), default=0.0),
        max((each.reorder for each in found), default=0.0),
        max(lateness, default=CLEAR.late_s),
    )


class NetworkState:
    def __init__(self) -> None:
        self._paths: dict[tuple[str, str], Path] = {}
        self._connections: dict[Callable[[], None], tuple[str, str]] = {}
        """The two ends of each proxied connection, keyed by the function that resets it."""
        self.origins: dict[Link, Link] = {}
        """For each connection that a proxy made to a server, the incoming connection it serves."""

    def path(self, source: str, destination: str) -> Path:
        found = self._paths.get((source, destination))
        if found is None:
            found = self._paths[source, destination] = Path(source, destination)
        return found

    def __iter__(self) -> Iterator[Path]:
        return iter(tuple(self._paths.values()))

    def lay(self, owner: object, wanted: Mapping[tuple[str, str], Conditions]) -> None:
        """Set ``owner``'s conditions on these paths, and remove them from all other paths."""
        for source, destination in wanted:
            self.path(source, destination)
        for path in self:
            path.lay(owner, wanted.get((path.source, path.destination), CLEAR))

    def measure(self) -> None:
        """Update the paths' counters. Nothing is needed with proxies, which keep them current."""

    def clear(self) -> None:
        for path in self:
            for owner in tuple(path.layers):
                path.lay(owner, CLEAR)

    def opened(self, ends: tuple[str, str], reset: Callable[[], None]) -> None:
        self._connections[reset] = ends

    def closed(self, reset: Callable[[], None]) -> None:
        self._connections.pop(reset, None)

    def reset(self, chosen: Callable[[tuple[str, str]], bool]) -> int:
        """Reset each connection for which ``chosen((source, destination))`` is true. Returns the
        count."""
        doomed = [reset for reset, ends in self._connections.items() if chosen(ends)]
        for reset in doomed:
            reset()
        return len(doomed)
