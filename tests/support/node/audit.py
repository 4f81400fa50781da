"""An audit log for tests."""

from __future__ import annotations


class Records(list):
    """A sink in memory."""

    write = list.append

    def outline(self):
        """(op, path, result) of each record."""
        return [(one["op"], one.get("path"), one["result"]) for one in self]
