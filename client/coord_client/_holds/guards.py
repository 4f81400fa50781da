"""Times out a pending write early if the hold that guards it is lost during an outage."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol
from weakref import WeakValueDictionary

from coord.model.requests import Guard, Multi
from coord_client._session.operations import Operation


class Losable(Protocol):
    path: str

    @property
    def is_lost(self) -> bool:
        """Whether the hold has ended other than by a release or the client's close."""


class GuardedWrites:
    """Tracks pending writes that carry the guard of one of the client's holds."""

    def __init__(self, is_cut_off: Callable[[], bool]) -> None:
        """``is_cut_off`` tells whether the cluster is unreachable. While it is reachable, writes
        keep waiting, because a reply is expected soon."""
        self.holds: Final[WeakValueDictionary[Guard, Losable]] = WeakValueDictionary()
        """The client's holds, keyed by their guards, whose paths include the chroot."""
        self._is_cut_off = is_cut_off
        self._pending: dict[Operation, list[Losable]] = {}

    def add(self, operation: Operation, multi: Multi) -> bool:
        guards = (each for each in multi.operations if isinstance(each, Guard))
        if holds := [hold for each in guards if (hold := self.holds.get(each)) is not None]:
            self._pending[operation] = holds
        return bool(holds)

    def remove(self, operation: Operation) -> None:
        del self._pending[operation]

    def check(self) -> None:
        if self._pending and self._is_cut_off():
            for operation, holds in self._pending.copy().items():
                if lost := next((hold for hold in holds if hold.is_lost), None):
                    operation.time_out(f"the hold {lost.path} was lost before the cluster answered")
