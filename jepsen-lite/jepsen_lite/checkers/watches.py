"""Checks that watches deliver every change once, in order, and before any newer reply.

The revisions in the writes' replies give the expected events. An unanswered write may have any
revision. The rules are ``filter`` (only watched changes), ``ordered``, ``unique``, ``reliable`` (no
acknowledged change is skipped by a later event or bookmark), ``content`` (an event matches its
write), ``phantom`` (no event without a write), ``atomic`` (a revision's changes arrive in one
event) and ``newer-state`` (the watching process gets a change's event before any reply that
reflects the change). The check takes O(n log n) per watch.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field
from typing import Any, Final

from jepsen_lite.history import UNKNOWN_REVISION, History, Json, Op
from jepsen_lite.verdict import Judgement
from jepsen_lite.wording import client, contrasted, did, shown

KINDS: Final = {"create": "created", "delete": "deleted", "set": "data"}
READS: Final = ("get", "look", "read")


@dataclass(slots=True)
class _Writes:
    """The clients' writes. ``at`` maps a revision to its acknowledged changes."""

    at: dict[int, list[tuple[str, str, Json, Op]]] = field(default_factory=dict)
    tried: dict[tuple[str, str], list[Op]] = field(default_factory=dict)
    """(kind, path) → writes that may have happened and whose revision is unknown."""
    failed: dict[tuple[str, str], list[Op]] = field(default_factory=dict)


@dataclass(slots=True)
class _Watch:
    """One watch as its client saw it. It has delivered changes up to revision ``reached``."""

    op: Op
    path: str
    mode: str
    reached: int
    newest: int = UNKNOWN_REVISION
    shown: int = UNKNOWN_REVISION
    """The revision of the reply in this watch's latest ``newer-state`` finding."""
    owed: list[int] = field(default_factory=list)
    """The sorted revisions of the acknowledged changes that the watch must deliver."""
    writes: dict[int, Op] = field(default_factory=dict)
    """A write for each revision in ``owed``."""
    last: Op | None = None
    """The event or bookmark that last advanced the watch's revision."""

    def wants(self, kind: str, path: str) -> bool:
        if self.mode == "recursive":
            return path == self.path or path.startswith(self.path.rstrip("/") + "/")
        if path == self.path:
            return True
        parent = path.rpartition("/")[0] or "/"
        return self.mode == "children" and parent == self.path and kind != "data"

    def owed_after(self, revision: int) -> int | None:
        at = bisect_right(self.owed, revision)
        return self.owed[at] if at < len(self.owed) else None


def check(history: History) -> Judgement:
    judgement = Judgement("watches")
    writes = _collect(history)
    watches: dict[Any, _Watch] = {}
    events = 0
    for op in sorted(history.ops, key=_heard_at):
        if op.f == "watch" and op.is_ok:
            watches[op.value["watch"]] = _open(op, writes)
        elif op.f == "event" and op.is_ok:
            events += 1
            _hear(judgement, watches, writes, op)
        elif op.f in {*READS, *KINDS} and op.is_ok and op.revision != UNKNOWN_REVISION:
            for watch in watches.values():
                _answered(judgement, watch, op)
    replies = (op for op in history.named(*READS, *KINDS) if op.is_ok)
    if unplaced := next((op for op in replies if op.revision == UNKNOWN_REVISION), None):
        judgement.cannot_say(f"{unplaced} has no revision, so a missing event cannot be detected")
    if not events:
        judgement.cannot_say("the history has no watch events")
    judgement.figures = {"operations": len(history.ops), "events": events, "watches": len(watches)}
    return judgement


def _heard_at(op: Op) -> tuple[int, int]:
    return op.end_ns, op.id


def _collect(history: History) -> _Writes:
    writes = _Writes()
    for op in history.ops:
        kind = KINDS.get(op.f)
        if kind is None:
            continue
        key = (kind, str(op.key))
        if not op.may_have_happened:
            writes.failed.setdefault(key, []).append(op)
        elif op.is_ok and op.revision != UNKNOWN_REVISION:
            value = None if kind == "deleted" else op.value
            writes.at.setdefault(op.revision, []).append((kind, str(op.key), value, op))
        else:
            writes.tried.setdefault(key, []).append(op)
    return writes


def _open(op: Op, writes: _Writes) -> _Watch:
    since = op.value.get("since")
    reached = op.result if since is None else since
    watch = _Watch(op, str(op.key), op.value.get("mode", "node"), reached)
    watch.writes = {
        revision: write
        for revision, changes in writes.at.items()
        if revision > reached
        for kind, path, _, write in changes
        if watch.wants(kind, path)
    }
    watch.owed = sorted(watch.writes)
    return watch


def _received(watch: _Watch, op: Op, what: str = "") -> str:
    what = what or ("an event" if op.result["changes"] else "a bookmark")
    return (
        f"{client(op)} received {what} at revision {op.result['revision']}"
        f" from its watch on {shown(watch.path)}"
    )


def _change(kind: str, path: str) -> str:
    noun = {"created": "creation", "deleted": "deletion", "data": "update"}[kind]
    return f"the {noun} of {shown(path)}"


def _write(op: Op) -> str:
    return f"{client(op)}'s {op.f} of {shown(op.key)} at revision {op.revision}"


def _answered(judgement: Judgement, watch: _Watch, op: Op) -> None:
    if op.process != watch.op.process or op.invoke_ns < watch.op.end_ns:
        return
    owed = watch.owed_after(max(watch.reached, watch.shown))
    if owed is not None and owed <= op.revision:
        write = watch.writes[owed]
        sentence = (
            f"{did(op, f'received a reply at revision {op.revision}')}, but its watch on"
            f" {shown(watch.path)} should first have delivered {_write(write)}"
        )
        judgement.add("newer-state", sentence, op.id, write.id, watch.op.id)
        watch.shown = op.revision


def _hear(judgement: Judgement, watches: dict[Any, _Watch], writes: _Writes, op: Op) -> None:
    watch = watches.get(op.value["watch"])
    if watch is None:
        saw = did(op, f"received an event for watch {shown(op.value['watch'])}")
        judgement.add("filter", f"{saw}, but that watch was not open", op.id)
        return
    revision, changes = op.result["revision"], op.result["changes"]
    if not changes:
        _skipped(judgement, watch, op, revision + 1)
        if revision < watch.newest:
            _report_old(judgement, "ordered", watch, op)
        if revision > watch.reached:
            watch.reached, watch.last = revision, op
        return
    if revision <= max(watch.newest, watch.reached):
        _report_old(judgement, "unique" if revision == watch.newest else "ordered", watch, op)
        return
    _skipped(judgement, watch, op, revision)
    watch.newest = watch.reached = revision
    watch.last = op
    _check_content(judgement, watch, writes, op, revision, changes)


def _report_old(judgement: Judgement, rule: str, watch: _Watch, op: Op) -> None:
    why = f"that watch had already reached revision {watch.reached}"
    if rule == "unique":
        why = "that watch had already delivered this revision"
    judgement.add(rule, f"{_received(watch, op)}, but {why}", op.id, (watch.last or watch.op).id)


def _skipped(judgement: Judgement, watch: _Watch, op: Op, revision: int) -> None:
    owed = watch.owed_after(watch.reached)
    if owed is not None and owed < revision:
        write = watch.writes[owed]
        sentence = f"{_received(watch, op)}, but should first have received {_write(write)}"
        judgement.add("reliable", sentence, op.id, write.id, (watch.last or watch.op).id)


def _check_content(
    judgement: Judgement,
    watch: _Watch,
    writes: _Writes,
    op: Op,
    revision: int,
    changes: list[list[Json]],
) -> None:
    """Check that an event has exactly the changes of its revision that the watch covers."""
    known = {(kind, path): (value, by) for kind, path, value, by in writes.at.get(revision, ())}
    delivered = set()
    for kind, path, value in changes:
        delivered.add((kind, path))
        if not watch.wants(kind, path):
            sentence = f"{_received(watch, op, _change(kind, path))}, which does not cover it"
            judgement.add("filter", sentence, op.id, watch.op.id)
        elif (kind, path) in known:
            meant, by = known[kind, path]
            if value is not None and meant is not None and value != meant:
                seen, written = contrasted(value, meant)
                saw = _received(watch, op, f"{seen} as the value of {shown(path)}")
                sentence = f"{saw}, but {client(by)} wrote {written} at that revision"
                judgement.add("content", sentence, op.id, by.id)
        elif unexplained := _unexplained(writes, op, kind, path, value):
            why, ids = unexplained
            sentence = f"{_received(watch, op, _change(kind, path))}, but {why}"
            judgement.add("phantom", sentence, op.id, *ids)
    for (kind, path), (_, by) in known.items():
        if watch.wants(kind, path) and (kind, path) not in delivered:
            sentence = f"{_received(watch, op)}, but it should have included {_write(by)}"
            judgement.add("atomic", sentence, op.id, by.id)


def _unexplained(
    writes: _Writes, op: Op, kind: str, path: str, value: Json
) -> tuple[str, list[int]] | None:
    """Return None if a write of unknown revision explains the change. Otherwise return the reason
    for a finding, and the ids of the writes to cite."""
    fitting = [
        write
        for write in writes.tried.get((kind, path), ())
        if value is None or write.value == value
    ]
    if not fitting:
        failed = writes.failed.get((kind, path), ())
        if blame := next((write for write in failed if value in {None, write.value}), None):
            return f"{client(blame)}'s {blame.f} was reported as failed", [blame.id]
        return "no write can have made that change at that revision", []
    if all(write.invoke_ns > op.end_ns for write in fitting):
        return f"{client(fitting[0])} sent that {fitting[0].f} only later", [fitting[0].id]
    return None
