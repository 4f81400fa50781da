"""Checks the guarantees of ZooKeeper-style watches, one connection at a time.

The checker follows a connection's transcript, tracks which watches are armed, and compares their
events with the replayed log. A *standing* watch is a persistent or recursive one. The rules:

- ``once``: only an armed watch fires, so a one-shot watch fires at most once.
- ``filter``: the log has the reported change at the reported revision.
- ``reliable``: a one-shot watch fires for the first change after it was armed, and a standing watch
  fires for every change.
- ``unique``: a standing watch reports each change once.
- ``newer-state``: an event arrives before any reply that could show its change.
- ``rearmed``: watches restored on a new connection fire for exactly the changes that they missed.
- ``removed``: ``checkWatches`` and ``removeWatches`` succeed exactly if the watch is armed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from jepsen_lite.replay.codes import CHILDREN, CREATED, DATA, DELETED
from jepsen_lite.replay.reserved import ALWAYS
from tests.system.sim.history import Asked, Fired, Replied, Transcript
from tests.system.sim.replay import Heard, Replay
from tests.system.sim.zk_watches import KINDS, STANDING, table_of

PERSISTENT: Final = 1
WANTED: Final = {"data": (CREATED, DELETED, DATA), "child": (CHILDREN, DELETED)}
TABLE: Final = {"data": "data", "exist": "data", "child": "child"}
"""The table in which the checker tracks each kind of one-shot watch. Data and exist watches share a
table, so a path has at most one watch of these two kinds."""
MODES: Final = {name: mode for mode, name in STANDING.items()}
NEVER: Final = 1 << 62


class Timeline:
    """The events that each kind of watch on a path should get, computed from one run's replayed log
    and cached."""

    def __init__(self, replay: Replay) -> None:
        self._replay = replay
        self._heard: dict[tuple[str, int], Heard] = {}
        self._once: dict[tuple[str, str], Heard] = {}

    def standing(self, path: str, mode: int) -> Heard:
        """The events for a standing watch on ``path``."""
        key = (path, mode)
        if key not in self._heard:
            self._heard[key] = self._replay.heard_by(path, mode)
        return self._heard[key]

    def once(self, path: str, table: str) -> Heard:
        """The events that would fire a one-shot watch on ``path``. ``table`` is the kind of watch,
        "data" or "child"."""
        key = (path, table)
        if key not in self._once:
            whole = self.standing(path, PERSISTENT)
            self._once[key] = Heard(
                [
                    (revision, event)
                    for revision, events in whole.at.items()
                    for event in events
                    if event[0] in WANTED[table]
                ]
            )
        return self._once[key]

    def exists(self, path: str, revision: int) -> bool:
        """Whether the znode existed at ``revision``."""
        last = self.once(path, "data").before(revision + 1)
        return path in ALWAYS if last is None else last[-1][0] != DELETED


class _Standing:
    """Checks one standing watch. Each event up to revision ``_told`` has either arrived or been
    reported as missing."""

    def __init__(self, name: str, heard: Heard, told: int) -> None:
        self._name = name
        self._heard = heard
        self._told = told
        self._revision = 0
        self._got: Counter[tuple[object, object]] = Counter()

    def fired(self, event: Fired) -> Iterator[str]:
        """Record an event of this watch, and report duplicates and missing earlier events."""
        if event.revision > self._revision:
            yield from self.passed(event.revision - 1)
            self._revision = event.revision
            self._got.clear()
        self._got[event.kind, event.path] += 1
        wanted = self._wanted(event.revision)
        if self._got[event.kind, event.path] > wanted[event.kind, event.path]:
            yield f"watches/unique: {self._name}: {event} more than once"

    def hears(self, event: Fired) -> bool:
        """Whether this watch expects ``event``."""
        return event.revision > self._told and bool(
            self._wanted(event.revision)[event.kind, event.path]
        )

    def _wanted(self, revision: int) -> Counter[tuple[object, object]]:
        return Counter((event[0], event[1]) for event in self._heard.at.get(revision, ()))

    def passed(self, revision: int, rule: str = "reliable") -> Iterator[str]:
        """Report under ``rule`` any event up to ``revision`` that has not arrived."""
        while (owed := self._heard.after(self._told)) <= revision:
            got = self._got if owed == self._revision else Counter[tuple[object, object]]()
            missing = self._wanted(owed) - got
            if missing:
                yield f"watches/{rule}: {self._name}: nothing of {sorted(missing)} at {owed}"
            self._told = owed
        self._told = max(self._told, revision)


class Watches:
    """Checks the ZooKeeper-style watches in the transcript of one connection."""

    def __init__(self, transcript: Transcript, timeline: Timeline) -> None:
        self._client = transcript.client
        self._items = transcript.items
        self._timeline = timeline
        self._asked: dict[int, Asked] = {}
        self._armed: dict[tuple[str, str], int] = {}
        """The revision at which each one-shot watch was armed, by (table, path)."""
        self._standing: dict[tuple[str, int], _Standing] = {}
        self._meanwhile: list[Fired] = []
        """Events that ``set_watches`` fired for changes that the client missed while disconnected.
        They carry no revision, and are checked when the reply to ``set_watches`` arrives."""

    def problems(self) -> Iterator[str]:
        for item in self._items:
            if isinstance(item, Asked):
                self._asked[item.xid] = item
            elif isinstance(item, Replied):
                yield from self._on_reply(item)
            elif isinstance(item, Fired) and item.revision < 0:
                self._meanwhile.append(item)
            elif isinstance(item, Fired):
                yield from self._on_fired(item)

    # --- firing ---------------------------------------------------------------------------------

    def _on_fired(self, event: Fired) -> Iterator[str]:
        shared = self._timeline.standing(event.path, PERSISTENT).at.get(event.revision, ())
        if not any(event.kind == change[0] for change in shared):
            yield f"watches/filter: {self._client}: {event}, and no such change"
            return
        hearers = [watch for watch in self._standing.values() if watch.hears(event)]
        for watch in hearers:
            yield from watch.fired(event)
        tables = [name for name, kinds in WANTED.items() if event.kind in kinds]
        armed = [(name, event.path) for name in tables if (name, event.path) in self._armed]
        if not armed and not hearers:
            yield f"watches/once: {self._client}: {event}, and nothing armed there"
        for key in armed:
            yield from self._disarm(key, event)

    def _disarm(self, key: tuple[str, str], event: Fired) -> Iterator[str]:
        since = self._armed[key]
        table, path = key
        first = self._timeline.once(path, table).after(since)
        if event.revision <= since:
            return  # The event predates this watch, so it belongs to a standing watch.
        del self._armed[key]
        if first < event.revision:
            name = f"{self._client}'s {table} watch on {path}"
            yield f"watches/reliable: {name}, armed at {since}: {event} instead of {first}"

    # --- replies --------------------------------------------------------------------------------

    def _on_reply(self, reply: Replied) -> Iterator[str]:
        for (table, path), since in tuple(self._armed.items()):
            owed = self._timeline.once(path, table).after(since)
            if owed <= reply.revision:
                del self._armed[table, path]
                name = f"{self._client}'s {table} watch on {path}, armed at {since}"
                yield f"watches/newer-state: {name}: a reply at {reply.revision} before {owed}"
        for watch in self._standing.values():
            yield from watch.passed(reply.revision, "newer-state")
        asked = self._asked.pop(reply.xid, None)
        if asked is None:
            return
        if asked.what == "set_watches":
            yield from self._set_again(asked, reply)
        elif asked.what in ("checkWatches", "removeWatches"):
            yield from self._on_question(asked, reply)
        else:
            armed = table_of(asked, reply.code)
            if armed is not None:
                self._arm(armed, asked.path, reply.revision)

    def _on_question(self, asked: Asked, reply: Replied) -> Iterator[str]:
        """Check that a checkWatches or removeWatches succeeded exactly if a matching watch is
        armed. For removeWatches, also disarm the matching watches."""
        tables = KINDS[asked.mode]
        once = {(TABLE[name], asked.path) for name in tables if name in TABLE} & self._armed.keys()
        modes = {(asked.path, MODES[name]) for name in tables if name in MODES}
        standing = modes & self._standing.keys()
        if bool(once or standing) is bool(reply.code):
            there = sorted(map(str, once | standing)) or "nothing"
            yield f"watches/removed: {self._client}: {asked} told {reply.code}, armed is {there}"
        if asked.what == "removeWatches":
            for key in once:
                del self._armed[key]
            for watch in standing:
                del self._standing[watch]

    def _arm(self, table: str, path: str, revision: int) -> None:
        if table in TABLE:
            self._armed.setdefault((TABLE[table], path), revision)
            return
        mode = MODES[table]
        if (path, mode) not in self._standing:
            name = f"{self._client}'s {table} watch on {path}"
            heard = self._timeline.standing(path, mode)
            self._standing[path, mode] = _Standing(name, heard, revision)

    # --- watches restored after reconnecting ------------------------------------------------------

    def _set_again(self, asked: Asked, reply: Replied) -> Iterator[str]:
        fired = Counter((event.kind, event.path) for event in self._meanwhile)
        self._meanwhile = []
        owed: Counter[tuple[int, str]] = Counter()
        for table, path in asked.armed:
            kind = self._missed(table, path, asked.since, reply.revision)
            if kind:
                owed[kind, path] += 1
            elif not reply.code:
                self._arm(table, path, reply.revision)
        for kind, path in sorted(owed - fired):
            yield f"watches/rearmed: {self._client}: no event {kind} for {path} since {asked.since}"
        for kind, path in sorted(fired - owed):
            yield f"watches/rearmed: {self._client}: event {kind} for {path}, unchanged"

    def _missed(self, table: str, path: str, since: int, now: int) -> int:
        """The kind of event that a restored watch must fire immediately, or 0 if there is none."""
        if table not in TABLE:
            return 0
        exists = self._timeline.exists(path, now)
        if table == "exist":
            return CREATED if exists else 0
        if not exists:
            return DELETED
        changed = self._timeline.once(path, table).after(since) <= now
        return (DATA if table == "data" else CHILDREN) if changed else 0
