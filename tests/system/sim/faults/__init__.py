"""The implementations of faults. Each is a function that takes a
``tests.system.sim.strike.Strike``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.system.sim.faults import accounts, clients, clocks, disks, members, networks, processes
from tests.system.sim.strike import Strike

TABLE: Final[dict[str, Callable[[Strike], None]]] = {
    **processes.TABLE,
    **networks.TABLE,
    **disks.TABLE,
    **clocks.TABLE,
    **members.TABLE,
    **clients.TABLE,
    **accounts.TABLE,
}
"""The function for each kind of fault that a plan can name."""
