"""Faults that kill or pause a server, or make it lose power or its disk."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.system.sim.strike import Strike


def _kill(strike: Strike, ids: list[int], *, power: bool) -> None:
    members = [strike.cluster.members[node] for node in ids]
    strike.in_vain = not any(member.process.alive for member in members)
    for member in members:
        member.process.crash(power=power)
        strike.later(member.start)


def _pause(strike: Strike) -> None:
    process = strike.whom().process
    process.pause()
    strike.later(process.resume)


def _wipe(strike: Strike) -> None:
    """Wipe one server's disk, but only if no committed entry can be lost as a result."""
    member = strike.whom()
    strike.in_vain = not strike.cluster.survives_without(member.id)
    if not strike.in_vain:
        member.wipe()
        strike.later(member.start)


TABLE: Final[dict[str, Callable[[Strike], None]]] = {
    "kill": lambda strike: _kill(strike, [strike.whom().id], power=False),
    "kill-all": lambda strike: _kill(strike, strike.ids(), power=False),
    "power": lambda strike: _kill(strike, [strike.whom().id], power=True),
    "power-all": lambda strike: _kill(strike, strike.ids(), power=True),
    "pause": _pause,
    "wipe": _wipe,
}
