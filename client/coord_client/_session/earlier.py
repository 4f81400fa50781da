"""Reads a znode as it was at an earlier revision or time.

With each change, the history stores the znode's previous state. The first change after the revision
thus gives the answer. If there is no such change, the present state does. In both cases, the Stat
is corrected for the children created or deleted since the revision.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from coord.model import requests as rq
from coord.model.error_text import FROM_BACKUP
from coord.model.errors import (
    BadArgumentsError,
    CompactedError,
    NoNodeError,
    TooLargeError,
)
from coord.model.limits import REVISION_MAX
from coord.model.znode import Stat, cversion_of
from coord.protocol.native.client import Reply
from coord_client._session.values import Node

Ask = Callable[[rq.Request], Awaitable[Reply]]
State = tuple[bytes | None, Stat]
"""A znode's data and stat. The data is None if it was not requested, or is too large for a page of
the history."""
_EPOCH: Final = datetime.fromtimestamp(0, UTC)


class Search:
    """Searches the history for a znode's state at an earlier revision. It does no I/O.

    Send ``question`` and pass its reply to :meth:`take`, until ``question`` is None.
    """

    def __init__(
        self, path: str, cursor: dict[str, int], present: State | None, *, omit_values: bool = False
    ) -> None:
        """``cursor`` gives the range of history to search. ``present`` is the state at its end."""
        self._arguments = {"path": path, "single": True, "omit_values": omit_values}
        self._found = present
        self._created = self._deleted = 0
        self.revision = cursor["since"]
        """The revision that is read. A search by time learns it from the first page."""
        self.question: rq.Admin | None = self._question(cursor)

    def _question(self, cursor: dict[str, int]) -> rq.Admin:
        return rq.Admin(rq.HISTORY, {**self._arguments, **cursor})

    def take(self, reply: Reply) -> None:
        """Process a page of the history."""
        page = reply.body[0]
        self.revision = self.revision or page["since"]
        self._created += page["children"][0]
        self._deleted += page["children"][1]
        self.question = None
        if page["znodes"]:
            then = page["znodes"][0]["then"]
            self._found = then and (then["data"], Stat.unpack(then["stat"]))
        elif page["next"] and not (self._found and _is_unchanged(self._found[1], self.revision)):
            since, skip = page["next"]
            self.question = self._question({"since": since, "skip": skip, "until": page["until"]})

    def result(self) -> State | None:
        """Return the znode's state at ``revision``, or None if it did not exist."""
        if self._found is None:
            return None
        data, stat = self._found
        children = stat.num_children - self._created + self._deleted
        cversion = cversion_of(stat.children_created - self._created, children)
        pzxid = min(stat.pzxid, self.revision)
        return data, stat._replace(num_children=children, cversion=cversion, pzxid=pzxid)


async def get_earlier(
    ask: Ask, request: rq.Get, path: str, when: int | datetime, now_ms: int
) -> Node:
    """Answer ``request`` as of ``when``. ``path`` is the request's path without the chroot."""
    cursor = _start(when, now_ms)
    present: State | None = None
    try:
        reply = await ask(request)
    except NoNodeError:
        pass
    else:
        present, cursor["until"] = (reply.body[0], Stat.unpack(reply.body[1])), reply.revision
    search = Search(request.path, cursor, present)
    try:
        while search.question is not None:
            search.take(await ask(search.question))
    except CompactedError as error:
        raise CompactedError(f"{error}; {FROM_BACKUP}") from None
    if (found := search.result()) is None:
        raise NoNodeError(f"znode {path} did not exist at revision {search.revision}")
    data, stat = found
    if data is None:
        raise TooLargeError(
            f"the value of {path} had {stat.data_length:,} bytes at revision {search.revision};"
            " read an earlier value of that size through the HTTP API"
        )
    return Node(path, data, stat, search.revision)


def _is_unchanged(stat: Stat, revision: int) -> bool:
    # A Stat does not say when the ACL was changed, so any ACL change may be after ``revision``.
    return max(stat.mzxid, stat.pzxid) <= revision and not stat.aversion


def _start(when: object, now_ms: int) -> dict[str, int]:
    if isinstance(when, datetime):
        if when.utcoffset() is None:
            raise BadArgumentsError(f"{when} is ambiguous without a time zone")
        time_ms = (when - _EPOCH) // timedelta(milliseconds=1)
        if time_ms > now_ms:
            raise BadArgumentsError(f"{when} is in the future")
        return {"since": 0, "time_ms": max(time_ms, 1)}
    if type(when) is not int or not 0 < when <= REVISION_MAX:
        raise BadArgumentsError(
            f"revision must be an integer from 1 to {REVISION_MAX} or a datetime, not {when!r}"
        )
    return {"since": when}
