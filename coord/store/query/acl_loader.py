"""Paces the ACL checks of reads, whose cost depends on stored ACLs and not on the request."""

from __future__ import annotations

from collections.abc import Iterator

from coord.model.acl import STEP_BYTES, UNPACED_BYTES_MAX, load_and_hold, loading_bytes, needs_steps
from coord.model.limits import KIB
from coord.model.steps import Steps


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
        self._loads: dict[bytes, Iterator[bool]] = {}

    def load(self, packed: bytes) -> Steps[None]:
        """The pauses that must precede a check of a stored ACL. The check is then quick."""
        if len(packed) <= UNPACED_BYTES_MAX:
            return
        self._bytes += max(0 if packed == self._last else loading_bytes(packed), len(packed) >> 5)
        self._last = packed if len(packed) <= KIB else b""
        if self._bytes > STEP_BYTES:
            self._bytes = 0
            yield
        if not needs_steps(packed):
            return
        own = self._loads.setdefault(packed, load_and_hold(packed))
        while self._loads.get(packed) is own:
            oldest = next(iter(self._loads))
            if next(self._loads[oldest]) and self._loads.pop(oldest) is own:
                return
            yield
        next(own)  # Another request has finished it, and later loads may have evicted it since.
