"""A ZooKeeper client's record of its watches, which it sets again on a new connection."""

from __future__ import annotations

from typing import Final

from jepsen_lite.replay.codes import CHILDREN, CREATED, DATA, DELETED, NO_NODE
from tests.system.sim.history import Asked, Fired

ONE_SHOT = ("data", "exist", "child")
STANDING = {1: "persistent", 2: "recursive"}
DISARMED_BY = {
    CREATED: ("data", "exist"),
    DELETED: ("data", "exist", "child"),
    DATA: ("data", "exist"),
    CHILDREN: ("child",),
}
"""Event kind → the tables from which the event removes its path, as in ZooKeeper's own client."""
KINDS: Final = {
    1: ("child",),
    2: ("data", "exist"),
    3: (*ONE_SHOT, *STANDING.values()),
    4: ("persistent",),
    5: ("recursive",),
}
"""The watcher type in checkWatches and removeWatches → the tables that it covers."""


class ArmedWatches:
    """The watched paths, in one table per kind. They survive a reconnect but not the session."""

    def __init__(self) -> None:
        names = (*ONE_SHOT, *STANDING.values())
        self._tables: dict[str, dict[str, None]] = {name: {} for name in names}

    def __bool__(self) -> bool:
        return any(self._tables.values())

    def paths(self) -> list[str]:
        """Return the paths that have a watch of any kind."""
        return list(dict.fromkeys(path for table in self._tables.values() for path in table))

    def answered(self, asked: Asked, code: int) -> None:
        """Update the tables from the reply to a request that sets or removes a watch."""
        if asked.what == "removeWatches" and not code:
            for name in KINDS[asked.mode]:
                self._tables[name].pop(asked.path, None)
            return
        table = table_of(asked, code)
        if table is not None:
            self._tables[table][asked.path] = None

    def fired(self, event: Fired) -> None:
        """Remove the one-shot watches that the event triggered."""
        for table in DISARMED_BY.get(event.kind, ()):
            self._tables[table].pop(event.path, None)

    def again(self, xid: int, zxid: int) -> Asked:
        """Return the setWatches request for a new connection. The watches stay in the tables."""
        armed = tuple((name, path) for name, table in self._tables.items() for path in table)
        return Asked(xid, "set_watches", since=zxid, armed=armed)


def table_of(asked: Asked, code: int) -> str | None:
    """Return the name of the table for the watch that a request has set, or None if the request and
    its reply ``code`` set no watch."""
    if asked.what == "add_watch":
        return None if code else STANDING[asked.mode]
    if asked.what == "exists" and code == NO_NODE:
        return "exist"
    if code:
        return None
    return {"get": "data", "exists": "data", "children": "child"}.get(asked.what)
