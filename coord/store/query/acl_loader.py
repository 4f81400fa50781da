"""Paces the ACL checks of reads, whose cost depends on stored ACLs and not on the request."""

from __future__ import annotations

from collections.abc import Generator, Iterator

from coord.model.acl import STEP_BYTES, UNPACED_BYTES_MAX, load_in_steps, loading_bytes, needs_steps
from coord.model.limits import KIB


class AclLoader:
    """Shared by all readers of one tree.

    Long ACLs are decoded one at a time, and every request that waits advances the oldest. A crowd
    therefore decodes an ACL once, and only one is partly decoded.
    """

    def __init__(self) -> None:
        self._bytes = 0
        """Checked since the last pause."""
        self._last = b""
        """The last ACL of up to a KiB. Neighbouring znodes usually share one."""
        self._loads: dict[bytes, Generator[None, None, object]] = {}

    def load(self, packed: bytes) -> Iterator[None]:
        """The pauses that must precede a check of a stored ACL. The check is then quick."""
        if len(packed) <= UNPACED_BYTES_MAX:
            return
        self._bytes += max(0 if packed == self._last else loading_bytes(packed), len(packed) >> 5)
        self._last = packed if len(packed) <= KIB else b""
        if self._bytes > STEP_BYTES:
            self._bytes = 0
            yield
        while needs_steps(packed):
            if packed not in self._loads:
                self._loads[packed] = load_in_steps(packed)
            oldest = next(iter(self._loads))
            if next(self._loads[oldest], True):
                del self._loads[oldest]
                if oldest == packed:
                    return
            yield
