"""Bounds the total memory of the client listener's socket buffers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Generic, TypeVar

from coord.model.errors import CoordError, LimitError
from coord.model.limits import KIB

if TYPE_CHECKING:
    from collections.abc import Callable

UNCOUNTED_BYTES: Final = 4 * KIB
"""A connection may hold this much without being tracked."""

_Holder = TypeVar("_Holder")


class Buffers(Generic[_Holder]):
    """Limits the total size of a server's input or output buffers.

    Above the limit, it calls ``drop`` to close the connections that have gone longest without
    reporting a smaller buffer. Sizes can be stale, so it first updates them with ``measure``.
    """

    def __init__(
        self,
        name: str,
        bytes_max: int,
        measure: Callable[[_Holder], int],
        drop: Callable[[_Holder, CoordError], None],
    ) -> None:
        self._name = name
        self._bytes_max = bytes_max
        self._measure = measure
        self._drop = drop
        self._held: dict[_Holder, int] = {}
        self._total = 0

    def hold(self, holder: _Holder, size: int) -> None:
        if size < self._held.get(holder, 0):
            self.release(holder)
        if size > UNCOUNTED_BYTES:
            self._total += size - self._held.get(holder, 0)
            self._held[holder] = size
            if self._total > self._bytes_max:
                self._make_room()

    def release(self, holder: _Holder) -> None:
        self._total -= self._held.pop(holder, 0)

    def _make_room(self) -> None:
        sizes = {holder: self._measure(holder) for holder in self._held}
        self._held = {holder: size for holder, size in sizes.items() if size > UNCOUNTED_BYTES}
        self._total = sum(self._held.values())
        error = LimitError(
            f"closing connection: the {self._name} buffers of this server have reached"
            f" {self._bytes_max} bytes (limits.{self._name}_bytes_max)"
        ).at_limit(f"{self._name}_bytes")
        # Free more than is needed, so that measuring all buffers stays rare.
        while self._total > self._bytes_max - self._bytes_max // 8 and len(self._held) > 1:
            slowest = next(iter(self._held))
            self.release(slowest)
            self._drop(slowest, error)
