"""Ends the wait of a guarded write whose hold is lost while the cluster cannot be reached."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol
from weakref import WeakValueDictionary

from coord.model.requests import Guard, Multi
from coord_client.operations import Operation


class Losable(Protocol):
    """The part of a hold that its guarded writes need."""

    path: str

    @property
    def is_lost(self) -> bool:
        """Whether the hold has ended other than by a release."""


class GuardedWrites:
    """The pending writes of one client that carry the guard of one of its holds."""

    def __init__(self, is_cut_off: Callable[[], bool]) -> None:
        """Unless the client ``is_cut_off``, the server's answer is near and says more."""
        self.holds: Final[WeakValueDictionary[Guard, Losable]] = WeakValueDictionary()
        """By their guards as the server sees them."""
        self._is_cut_off = is_cut_off
        self._pending: dict[Operation, list[Losable]] = {}

    def add(self, operation: Operation, multi: Multi) -> bool:
        """Follow ``operation`` until :meth:`remove`, and return True, if ``multi`` has a guard."""
        guards = (each for each in multi.operations if isinstance(each, Guard))
        if holds := [hold for each in guards if (hold := self.holds.get(each)) is not None]:
            self._pending[operation] = holds
        return bool(holds)

    def remove(self, operation: Operation) -> None:
        """Forget a write that has its outcome."""
        del self._pending[operation]

    def check(self) -> None:
        """Fail the writes that have lost a hold, as their timeout would have done later."""
        if self._pending and self._is_cut_off():
            for operation, holds in self._pending.copy().items():
                if lost := next((hold for hold in holds if hold.is_lost), None):
                    operation.time_out(f"the hold {lost.path} was lost before the cluster answered")
