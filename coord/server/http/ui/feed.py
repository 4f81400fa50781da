"""Computes live updates for web UI tabs: cluster state and changes to the displayed znodes.

A page is one browser tab. A directory is a znode whose children a page shows. The pulse is an event
that summarises the cluster's state and also serves as a heartbeat. A page can also follow a few
single znodes, which works even if it may not read their parents.

Updates are sent in periodic ticks. A tick scans the change journal once for all tabs and reports
the current state of changed znodes, so repeated writes and additional tabs cost little. If many
znodes have changed, the update omits their details, and the tab reloads its visible rows.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coord.model.acl import READ, Identity
from coord.model.steps import Steps
from coord.model.znode import Stat
from coord.server.http.common.waiting import take_turn
from coord.server.http.monitoring.health import readiness

if TYPE_CHECKING:
    from coord.node.access import NodeAccess
    from coord.node.view.views import Changes, Directory, View

TICK_S: Final = 0.5
PAGES_A_TICK: Final = 25
"""The most browser tabs that are served at an interval of TICK_S. With more tabs, the interval
grows, up to QUIET_S, to limit the message rate."""
QUIET_S: Final = 4.0
"""The longest interval between two pulses. A tab reports its server as unreachable if it receives
nothing for twice this long."""
PAGES_A_STEP: Final = 3
WAITING_MAX: Final = 8
"""The most messages queued for a slow tab. On overflow, a reset event replaces them."""

log = logging.getLogger(__name__)


class Token(NamedTuple):
    """A position in the event stream. ``history`` changes when the cluster is restored or
    recreated. A stream that resumes here continues with the changes after ``revision``."""

    history: int
    revision: int

    def __str__(self) -> str:
        return f"{self.history:x}.{self.revision}"

    @classmethod
    def parse(cls, text: str) -> Token | None:
        history, _, revision = text.partition(".")
        try:
            return cls(int(history, 16), int(revision))
        except ValueError:
            return None


class Listener:
    """One browser tab's subscription: the znodes whose children it shows, and its queued
    messages."""

    def __init__(
        self,
        directories: Iterable[str],
        identities: tuple[Identity, ...],
        is_current: Callable[[], bool] = lambda: True,
        znodes: Iterable[str] = (),
    ) -> None:
        """``is_current`` returns whether the tab's login still grants ``identities``."""
        self.is_current = is_current
        self.directories = tuple(dict.fromkeys(directories))
        self.identities = identities
        self.denied: set[str] = set()
        """The directories that the tab was told it may not read."""
        self.znodes: dict[str, object] = dict.fromkeys(znodes, ())
        """The single znodes that the tab follows, each with the state that it was last sent."""
        self.znodes_read_at: Token | None = None
        self._messages: list[bytes] = []
        self._arrived = asyncio.Event()
        self.is_over = False

    def put(self, message: bytes) -> bool:
        """Queue a message. If the queue is full, empty it instead and return False."""
        if len(self._messages) >= WAITING_MAX:
            self._messages.clear()
            return False
        self._messages.append(message)
        self._arrived.set()
        return True

    def end(self) -> None:
        self.is_over = True
        self._arrived.set()

    async def take(self) -> bytes:
        """Wait for messages or the end of the stream, and return all queued bytes."""
        await self._arrived.wait()
        self._arrived.clear()
        messages, self._messages = self._messages, []
        return b"".join(messages)


class Feed:
    """Sends updates to all connected browser tabs. It is idle while there are none."""

    def __init__(self, node: NodeAccess) -> None:
        self._node = node
        self._listeners: dict[Listener, None] = {}
        self._joining = 0
        self._task: asyncio.Task[None] | None = None
        self._sent = Token(0, 0)
        self._pulse = b""
        self._quiet_s = 0.0
        self.silent: Collection[int] = ()
        """The members that are connected but do not respond, such as frozen ones."""

    # --- pages ----------------------------------------------------------------------------------

    def join_in_steps(self, listener: Listener, since: Token | None) -> Steps[None]:
        """Subscribe a tab, first sending it the changes that it missed after ``since``."""
        changes, began = self._node.views.changes(), self._now()
        self._gather_missed(changes, since)
        self._joining += 1
        try:
            yield from changes.prepare(listener.identities, listener.directories, is_joining=True)
        finally:
            self._joining -= 1
        if self._now() != began:
            if not listener.is_current():
                listener.end()
                return
            self._gather_missed(changes, since)
        if not self._listeners:
            self._sent = self._now()
            self._pulse = b""
        self._listeners[listener] = None
        now = self._now()
        listener.put(_message("open", now, {"revision": now.revision}))
        listener.put(_message("pulse", None, pulse_of(self._node, self.silent)))
        if access := _access_message(listener, changes, listener.directories):
            listener.put(access)
        if since is not None and since != now:
            if not changes.can_replay(listener.identities, listener.directories, since.revision):
                listener.put(_reset(now))
            elif message := _News(changes, now).message(listener):
                listener.put(message)
        if self._task is None:
            self._start()

    def leave(self, listener: Listener) -> None:
        self._listeners.pop(listener, None)

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None
        for listener in self._listeners:
            listener.end()
        self._listeners.clear()

    def __len__(self) -> int:
        return len(self._listeners) + self._joining

    def _now(self) -> Token:
        return Token(self._node.event_history, self._node.views.revision)

    def _gather_missed(self, changes: Changes, since: Token | None) -> None:
        now = self._now()
        is_known = since and since.history == now.history and since.revision <= now.revision
        changes.gather_at_once(since.revision if since and is_known else None)

    # --- ticks ----------------------------------------------------------------------------------

    def _start(self) -> None:
        self._task = asyncio.create_task(self._run(), name="coord-page-feed")
        self._task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        """If the tick task failed, make the tabs reload. Restart the task if tabs remain."""
        if task.cancelled() or task is not self._task:
            return
        self._task = None
        error = task.exception()
        if error is not None:
            log.error("web UI feed failed; resetting its streams", exc_info=error)
            self._start_over()
        if self._listeners:
            self._start()

    async def _run(self) -> None:
        while self._listeners:
            await asyncio.sleep(self.tick_s)
            installs = self._node.views.installs
            for _ in self.steps():
                await take_turn(self._node.scheduler)
                if self._node.views.installs != installs:
                    # Abandon the tick: installing a snapshot closed the tree that it reads.
                    self._start_over()
                    break

    def _start_over(self) -> None:
        self._sent = self._now()
        for listener in self._listeners:
            self._put(listener, _reset(self._sent))

    @property
    def tick_s(self) -> float:
        return min(QUIET_S, TICK_S * max(1.0, len(self._listeners) / PAGES_A_TICK))

    def tick(self) -> None:
        for _ in self.steps():
            pass

    def steps(self) -> Steps[None]:
        """Send the changes since the last tick to every tab whose login is current.

        A tab that joins between two steps is skipped, because it catches up when it joins.
        """
        sent, now = self._sent, self._now()
        listeners = tuple(self._listeners)
        news = None
        if now != sent:
            changes = self._node.views.changes()
            if now.history == sent.history:
                yield from changes.gather(sent.revision, now.revision)
            self._sent = now
            news = _News(changes, now)
        pulse = self._next_pulse()
        for at, listener in enumerate(listeners):
            if at and not at % PAGES_A_STEP:
                yield None
            znodes = yield from self._znodes_message(listener, now)
            if news:
                yield from news.changes.prepare(listener.identities, listener.directories)
            if not listener.is_current():
                listener.end()  # The tab reconnects and is authorized again.
            elif listener in self._listeners:
                access = news and _access_message(
                    listener, news.changes, filter(news.changes.has, listener.directories)
                )
                for message in (access, news and news.message(listener), znodes, pulse):
                    if message:
                        self._put(listener, message)

    def _znodes_message(self, listener: Listener, now: Token) -> Steps[bytes]:
        """The "znodes" event for a tab, or b"" if none of its single znodes has changed."""
        if not listener.znodes or listener.znodes_read_at == now:
            return b""
        view, states = self._node.views.of(listener.identities), {}
        for path in listener.znodes:
            states[path] = yield from _state_of(view, path)
        is_same = states == listener.znodes
        listener.znodes, listener.znodes_read_at = states, now
        return b"" if is_same else _message("znodes", None, states)

    def _next_pulse(self) -> bytes:
        """The pulse event, or b"" if it is unchanged and no repeat is due."""
        pulse = _message("pulse", None, pulse_of(self._node, self.silent))
        self._quiet_s += self.tick_s
        if pulse == self._pulse and self._quiet_s + self.tick_s <= QUIET_S:
            return b""
        self._pulse, self._quiet_s = pulse, 0.0
        return pulse

    def _put(self, listener: Listener, message: bytes) -> None:
        if not listener.put(message):
            listener.put(_reset(self._now()))


class _News:
    """Encodes changes as events. Tabs that see the same changes share one encoded event."""

    def __init__(self, changes: Changes, now: Token) -> None:
        self.changes = changes
        self._now = now
        self._encoded: dict[Directory, str] = {}
        self._messages: dict[tuple[Directory, ...], bytes] = {}

    def message(self, listener: Listener) -> bytes:
        """The "changes" event for a tab, or b"" if the tab can see no changes."""
        seen = self.changes.seen_by(listener.identities, listener.directories)
        if not seen:
            return b""
        message = self._messages.get(seen)
        if message is None:
            dirs = ",".join(f"{json.dumps(it.path)}:{self._of(it)}" for it in seen)
            body = f'{{"revision":{self._now.revision},"dirs":{{{dirs}}}}}'
            message = self._messages[seen] = _frame("changes", self._now, body)
        return message

    def _of(self, directory: Directory) -> str:
        encoded = self._encoded.get(directory)
        if encoded is None:
            fields = {
                "stat": _stat(directory.stat),
                "entries": [[name, _stat(stat)] for name, stat in directory.entries],
                "names": directory.names,
                "more": self.changes.is_unknown,
                **({"partial": True} if directory.is_partial else {}),
            }
            encoded = self._encoded[directory] = json.dumps(fields, separators=(",", ":"))
        return encoded


def _access_message(listener: Listener, changes: Changes, directories: Iterable[str]) -> bytes:
    """The "access" event, which says for each of ``directories`` that has become readable or
    unreadable whether the tab may read it now; b"" if there is none. An unreadable directory is
    reported only once, so that the events do not reveal when its children change."""
    may_list = {path: changes.may_list(listener.identities, path) for path in directories}
    flipped = {path: may for path, may in may_list.items() if may == (path in listener.denied)}
    listener.denied.symmetric_difference_update(flipped)
    return _message("access", None, flipped) if flipped else b""


def _stat(packed: bytes | None) -> Stat | None:
    """Unpack a Stat. It is sent as a JSON array, and live.js restores the field names."""
    return None if packed is None else Stat.unpack(packed)


def _state_of(view: View, path: str) -> Steps[object]:
    """A znode's Stat, None if it does not exist, or "denied" if the client may not read it."""
    packed = yield from view.stat(path)
    if packed is None and not (yield from view.permissions(path)) & READ:
        return "denied"
    return _stat(packed)


def pulse_of(node: NodeAccess, silent: Collection[int]) -> dict[str, Any]:
    state = node.condition()
    failing = [check.says for check in readiness(node) if not check.is_ok]
    return {
        "node": int(node.id),
        "cluster": node.cluster_id.hex(),
        "cluster_name": node.settings.cluster_name,
        "leader": int(state.leader) or None,
        "leads": state.is_leader,
        "term": int(state.term),
        "revision": node.views.revision,
        "ready": not failing,
        "why": node.why_no_leader(silent) or (failing[0] if failing else ""),
        "members": [
            {
                "id": int(member.id),
                "role": member.role.name.lower(),
                "http": member.http,
                "reachable": member.id == node.id
                or (node.is_linked(member.id) and member.id not in silent),
            }
            for member in node.members
        ],
    }


def _reset(now: Token) -> bytes:
    """The event that makes a tab reload the znodes that it shows."""
    return _message("reset", now, {"revision": now.revision})


def _message(kind: str, token: Token | None, body: dict[str, Any]) -> bytes:
    return _frame(kind, token, json.dumps(body, separators=(",", ":")))


def _frame(kind: str, token: Token | None, body: str) -> bytes:
    """Format a server-sent event. ``body`` is compact JSON, so it fits on one data line."""
    lines: Iterator[str] = iter(() if token is None else (f"id: {token}\n",))
    return "".join((*lines, f"event: {kind}\ndata: {body}\n\n")).encode()
