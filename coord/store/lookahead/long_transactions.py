"""Tells which znodes the skipped long transactions can change, also before they are decoded.

Decoding 20,000 operations takes 50 ms, and every later write would wait for it. But a transaction
can change a znode, or anything below it, only if its bytes contain that znode's path. A search for
the path takes under a millisecond. If it is found, the answer waits for the decoded paths.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

import msgpack

from coord.model.limits import MIB
from coord.model.paths import RESERVED
from coord.store.lookahead.footprint import Footprint, Operation

SEARCHABLE_BYTES_MAX: Final = 4 * MIB
"""A longer transaction is decoded at once."""
SEARCHED_BYTES_MAX: Final = 16 * MIB
"""For all searches in one command. More would take longer than decoding it."""
_SUFFIX_CHARS: Final = "-0123456789"
_SYSTEM: Final = RESERVED[0].encode()


class _Transaction:
    def __init__(self, index: int, command: bytes, operations: Iterator[list[Operation]]) -> None:
        self.index = index
        self.footprint = Footprint()
        self.undecoded: Iterator[list[Operation]] | None = operations
        self._command = command
        self._found: dict[bytes, bool] = {}

    def decode_some(self) -> None:
        assert self.undecoded is not None
        operations = next(self.undecoded, None)
        if operations is None:
            self.undecoded, self._command = None, b""
        else:
            self.footprint.add(self.index, operations)

    def may_contain(self, text: bytes) -> bool:
        found = self._found.get(text)
        if found is None:
            if len(self._found) * len(self._command) >= SEARCHED_BYTES_MAX:
                return True
            found = self._found[text] = text in self._command
        return found


class LongTransactions:
    """The unapplied ones, in log order."""

    def __init__(self) -> None:
        self.is_in_doubt = False
        """An answer was True only because a transaction is not decoded yet."""
        self._all: deque[_Transaction] = deque()

    def add(self, index: int, command: bytes, operations: Iterator[list[Operation]]) -> bool:
        """Returns False, and adds nothing, if it might change /zookeeper."""
        if _SYSTEM in command:
            return False
        self._all.append(_Transaction(index, command, operations))
        return True

    def decode_some(self) -> bool:
        """Take a step of decoding. Returns False if there was none left."""
        for each in self._all:
            if each.undecoded is not None:
                each.decode_some()
                return True
        self.is_in_doubt = False
        return False

    def expire(self, applied: int) -> None:
        """Forget the transactions up to ``applied``."""
        while self._all and self._all[0].index <= applied:
            self._all.popleft()

    def can_change(self, path: str, *, with_children: bool) -> bool:
        """Whether a znode can change. Unless ``with_children``, a False may overlook changes to its
        list of children."""
        for each in self._all:
            if each.undecoded is None:
                if each.footprint.last_change(path):
                    return True
                continue
            # The command has the name of a sequential znode without its number.
            stem = path.rstrip(_SUFFIX_CHARS)
            is_whole = stem == path and not with_children
            if each.may_contain(msgpack.packb(path) if is_whole else stem.encode()):
                self.is_in_doubt = True
                return True
        return False

    def reaches_below(self, path: str, directories_max: int) -> bool:
        """As ``Footprint.reaches_below``."""
        for each in self._all:
            if each.undecoded is None:
                if each.footprint.reaches_below(path, directories_max):
                    return True
            elif each.may_contain(path.encode()):
                self.is_in_doubt = True
                return True
        return False
