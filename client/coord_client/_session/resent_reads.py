"""Keeps a resent get or exists from seeing the session's later writes (decision 0012). No I/O.

The server stores the result of a write, but not that of a read. If a connection ends after
``get(path), delete(path)``, the delete may be applied although the get has to be sent again, and
the get would then find nothing. The client therefore looks in the server's history of changes for
the znode's state just before the first later write. That state is a valid result, because the write
took effect after the read had begun and before it returned.

A thousand reads can be resent at once. Searching all of the outage's changes for each read could
keep the server busy until the reads time out. So the client starts from the znode's own list of
changes, unless it knows that the search is short. The history also returns values, which could fill
the link. Unless the later writes changed the znode itself, a search is therefore limited to one
page, and none is made for an ACL change or for an exists of a large value. A stat's child counts
may stay uncorrected.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import Any, Final, TypeVar

from coord.model import requests as rq
from coord.model.errors import (
    OK,
    CompactedError,
    ConnectionLostError,
    LimitError,
    NoAuthError,
    NoNodeError,
    RequestError,
    TooLargeError,
)
from coord.model.znode import Stat
from coord.protocol.native.client import Reply
from coord_client._session.earlier import Search, State

T = TypeVar("T")
Asking = Generator[rq.Admin, Reply, T]
"""A generator that yields requests for the history and receives their successful replies."""

_SMALL_BYTES_MAX: Final = 4_096
"""A longer value counts as large."""
_CHANGES_LISTED: Final = 8
"""How many of a znode's latest changes the client asks the history for."""
_SHORT_SEARCH_MAX: Final = 100
"""The most revisions in a search that is cheap enough to make for every read."""


class LaterWrite:
    """A write that was sent after a read which must be resent."""

    def __init__(self, request: rq.Request) -> None:
        self.request = request
        self.reply: Reply | None = None
        """The write's result, once it is known to be in the log. It may be an error."""


class ResentRead:
    """A get or exists that later writes may have overtaken.

    If the read's reply reflects a later write, ``LaterWrite.reply`` must be set for that write
    before :meth:`take` is called.
    """

    def __init__(self, read: rq.Get | rq.Exists) -> None:
        self._read = read
        self.request: rq.Request = read
        """What to send next: first the read, and then perhaps requests for the history."""
        self.later_writes: set[LaterWrite] = set()
        self.lacks_history = False
        """Whether the result may reflect later writes, because its correction is incomplete."""
        self._present: Reply
        self._repair: Asking[Reply] | None = None

    def take(self, reply: Reply) -> Reply | None:
        """Process the reply to ``request``, and return the read's result.

        None means that the new ``request`` must be sent. Raises ConnectionLostError if the history
        cannot answer and the read's reply reflects a later write's change to the znode.
        """
        try:
            if self._repair is None:
                self._present, self._repair = reply, self._repaired(reply)
                self.request = next(self._repair)
            elif reply.code == OK:
                self.request = self._repair.send(reply)
            else:
                self.request = self._repair.throw(reply.error())
        except StopIteration as end:
            result: Reply = end.value
            return result
        except RequestError as error:
            if self._own_changes():
                raise ConnectionLostError(
                    f"the read of {self._read.path} had to be sent again, after a later write of "
                    f"this client had changed the znode; its earlier state is unavailable: {error}",
                    definite=True,
                ) from None
            self.lacks_history = True
            return self._present
        return None

    def _repaired(self, present: Reply) -> Asking[Reply]:
        """Try to rebuild the reply that the read would have got before the later writes."""
        revisions = [result.revision for _, result in self._overtaking()]
        if not revisions or present.code not in (OK, NoNodeError.code, NoAuthError.code):
            return present
        if present.code == NoAuthError.code:  # The ACL would deny reading the history too.
            raise present.error()
        revision, is_get = min(revisions) - 1, isinstance(self._read, rq.Get)
        state: State | None = None
        if present.code == OK:
            state = present.body[0] if is_get else None, Stat.unpack(present.body[-1])
        if not is_get and _is_large(state) and not self._own_changes():
            self.lacks_history = True
            return present
        state, read_at = yield from self._before_first_change(state, revision)
        if state is None:
            text = f"znode {self._read.path} does not exist"
            return Reply(present.xid, NoNodeError.code, revision, (text, None))
        data, stat = state
        if is_get and data is None:
            raise TooLargeError(f"the history does not return {stat.data_length:,} bytes")
        # Child counts are corrected only together with an ``aversion`` that may be newer, because
        # the whole stat must belong to one revision.
        until = read_at if self.lacks_history else stat.pzxid
        if revision < stat.pzxid and until <= revision + _SHORT_SEARCH_MAX:
            with suppress(RequestError):
                _, stat = (yield from self._search(state, revision, until)) or state
                self.lacks_history = False
        self.lacks_history |= stat.pzxid > revision
        body = (data, stat.pack()) if is_get else (stat.pack(),)
        return Reply(present.xid, OK, read_at if self.lacks_history else revision, body)

    def _before_first_change(
        self, present: State | None, revision: int
    ) -> Asking[tuple[State | None, int]]:
        """Return the znode's state at ``revision``, and the revision at which it was actually read.
        Only its child counts can differ between the two revisions, and also its ``aversion`` if
        this sets ``lacks_history``."""
        path, until, own = self._read.path, self._present.revision, self._own_changes()
        changed_by = min(own, default=until)
        if present is not None and present[1].mzxid > revision:
            changed_by = min(changed_by, present[1].mzxid)
        elif present is not None and not own:
            self.lacks_history = present[1].aversion != 0  # An ACL change does not set ``mzxid``.
            return present, until
        if changed_by <= revision + _SHORT_SEARCH_MAX:
            return (yield from self._search(present, revision, until)), revision
        reply = yield rq.Admin(
            rq.HISTORY, {"path": path, "limit": _CHANGES_LISTED, "omit_values": True}
        )
        rows, floor, *has_more = reply.body
        if floor > revision:
            raise CompactedError(f"the history starts at revision {floor}")
        # Add this client's writes, because the history omits states that the client may not read.
        changes = [row["revision"] for row in rows] + own
        if any(has_more) and all(change > revision for change in changes):
            since = revision  # The znode changes often, so a search should soon reach a change.
        elif first := min((it for it in changes if revision < it <= until), default=0):
            since = first - 1
        elif present is not None:
            return present, until
        else:
            raise NoNodeError(f"the history shows no change of {path}")
        return (yield from self._search(present, since, until)), since

    def _search(self, last: State | None, since: int, until: int) -> Asking[State | None]:
        """Return the znode's state at revision ``since``. ``last`` is its state at ``until``."""
        cursor, is_exists = {"since": since, "until": until}, isinstance(self._read, rq.Exists)
        search = Search(self._read.path, cursor, last, omit_values=is_exists)
        pages = 0
        while search.question is not None:
            if pages == 1 and not self._own_changes():
                raise LimitError("too much has changed since")
            search.take((yield search.question))
            pages += 1
        return search.result()

    def _overtaking(self) -> Iterator[tuple[rq.Request, Reply]]:
        """Yield the later writes that the server's answer to the read reflects."""
        for write in self.later_writes:
            if write.reply is not None and write.reply.revision <= self._present.revision:
                yield write.request, write.reply

    def _own_changes(self) -> list[int]:
        """Return the revisions of the later writes that changed the znode before the server
        answered the read. After NoAuthError, omit ``Set`` writes: they cannot cause that error."""
        is_refused = self._present.code == NoAuthError.code
        return [
            reply.revision
            for request, reply in self._overtaking()
            if reply.code == OK
            for operation, path in _changes(request, reply.body)
            if path == self._read.path and not (is_refused and isinstance(operation, rq.Set))
        ]


def _is_large(state: State | None) -> bool:
    return state is not None and state[1].data_length > _SMALL_BYTES_MAX


def _changes(request: object, body: tuple[Any, ...]) -> Iterator[tuple[rq.Write, str]]:
    """Yield each operation of a successful write that changed a znode, with its path."""
    if isinstance(request, rq.Multi):
        for operation, result in zip(request.operations, body, strict=True):
            yield from _changes(operation, result[1:])
    elif isinstance(request, rq.Create):
        yield request, body[0]  # The server completes a sequential name.
    elif isinstance(request, rq.Set | rq.SetAcl | rq.Delete):
        yield request, request.path
