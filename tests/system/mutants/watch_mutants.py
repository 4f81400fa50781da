"""Bugs of watches: events that are lost, repeated, split, invented or told too late."""

from __future__ import annotations

from typing import Final

from tests.system.mutants.mutant import Edit, Mutant, one

_MATCHING = "coord.watch.matching"
_QUEUES = "coord.node.gateway.output.event_queues"
_STREAMS = "coord.node.gateway.watches.streams"
_CATCH_UP = "coord.node.gateway.watches.catch_up"
_REARM = "coord.node.gateway.watches.watch_requests"

FIRING: Final = (
    one(
        "one-shot-fires-again",
        (54,),
        "a one-shot watch fires once",
        _MATCHING,
        "            holders.clear()\n",
        "            for owner in holders:\n                table.add(owner, path)\n",
        "one-shots",
    ),
    one(
        "child-watch-misses-deletion",
        (54,),
        "a watch on a list of children hears of a child's end",
        _MATCHING,
        "if has_parents and change.kind != _DATA and",
        "if has_parents and change.kind == _CREATED and",
        "watches",
    ),
    one(
        "recursive-watch-misses-depth",
        (54,),
        "a recursive stream hears of everything below its node",
        _MATCHING,
        "above += self._recursive_feed(parent)",
        "above += self._recursive_feed(parent) if parent != parent_of(path) else []",
    ),
    one(
        "failed-transaction-told",
        (54,),
        "what failed is told to nobody",
        "coord.store.apply.multi",
        "    del tree.changes[changes:]\n",
        "",
        "watches",
    ),
    one(
        "one-event-a-batch",
        (54,),
        "a stream hears of every change, however many are applied together",
        _MATCHING,
        "self._assign_stream(stream, feed)",
        "self._assign_stream(stream, feed[:1])",
        "watches",
    ),
    one(
        "event-after-reply",
        (54,),
        "an event leaves before any reply that reflects it",
        _QUEUES,
        "if queue.replies and (not frame or queue.replies[0][0] < revision):",
        "if queue.replies:",
        "watches",
    ),
    one(
        "events-out-of-order",
        (54,),
        "events and answers leave in the order of their revisions",
        _MATCHING,
        "        yield heard[0]\n",
        "        yield heard[0][0], heard[0][1][::-1]\n",
        "watches",
    ),
    one(
        "transaction-told-in-pieces",
        (54,),
        "the changes of one transaction are one batch",
        "coord.watch.notify",
        "if pending and event.revision != pending[0].revision:",
        "if pending:",
        "transactions",
    ),
    one(
        "transaction-told-in-part",
        (54,),
        "the changes of one transaction are told together and all",
        "coord.watch.notify",
        "split(pending, with_values=with_values)",
        "split(pending[-1:], with_values=with_values)",
        "transactions",
    ),
)

RESUMING: Final = (
    one(
        "rearmed-watch-forgets",
        (53,),
        "a watch that is set again fires for what changed meanwhile",
        _REARM,
        "        if Stat.unpack(stat).mzxid > revision:",
        "        if Stat.unpack(stat).mzxid < 0:",
        "one-shots",
        drill=True,
    ),
    one(
        "rearmed-child-watch-forgets",
        (53,),
        "a watch on children that is set again fires for what changed meanwhile",
        _REARM,
        "        if Stat.unpack(stat).pzxid > revision:",
        "        if Stat.unpack(stat).pzxid < 0:",
        "one-shots",
    ),
    one(
        "resume-skips-a-change",
        (53, 54),
        "a resumed stream begins right after the revision it names",
        _CATCH_UP,
        "self._history.after(self._reader(), revision, request.path)",
        "self._history.after("
        "self._reader(), min(revision + 1, self._reader().revision), request.path)",
        "resumes",
        drill=True,
    ),
    one(
        "resume-repeats-a-change",
        (54,),
        "a resumed stream does not repeat what it has told",
        _CATCH_UP,
        "xid, request, revision, live = stream",
        "xid, request, revision, live = stream; revision = max(revision - 1, self._reader().floor)",
    ),
    one(
        "resume-without-replay",
        (53,),
        "a resumed stream tells what was missed before what is new",
        _STREAMS,
        "        if request.resume is None:\n            self._registry.add_stream(",
        "        if request.resume is None or request.resume[1] < self._tree.reader.revision:\n"
        "            self._registry.add_stream(",
        drill=True,
    ),
    Mutant(
        "compaction-unnoticed",
        (54,),
        "a stream whose past is gone is told so",
        (
            Edit(
                _STREAMS,
                "        if revision < self._tree.reader.floor:\n",
                "        if revision < 0:\n",
            ),
            Edit("coord.store.query.history", "if revision < journal.floor:", "if revision < 0:"),
        ),
        "forgotten-pasts",
    ),
    one(
        "bookmark-ahead-of-events",
        (54,),
        "a bookmark names what has been told",
        _CATCH_UP,
        "bookmark_frame(conn, xid, revision)",
        "bookmark_frame(conn, xid, revision + 1)",
        "watches",
    ),
    one(
        "replay-tells-less",
        (53, 54),
        "a resumed stream hears as a live one does",
        "coord.watch.replay",
        "    if kind in {_CREATED, _DELETED} and change.path",
        "    if kind == _CREATED and change.path",
        "watches",
    ),
    one(
        "listing-misses-a-change",
        (54,),
        "a stream begins where its listing ends",
        _STREAMS,
        "self._registry.add_stream(conn, xid, request.path, mode, request.with_values)\n",
        "self._scheduler._loop.call_later(50, lambda: self._registry.add_stream("
        "conn, xid, request.path, mode, request.with_values))\n",
    ),
)

MUTANTS: Final[tuple[Mutant, ...]] = (*FIRING, *RESUMING)
