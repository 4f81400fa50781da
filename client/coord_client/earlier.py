"""Reads a znode as it was at an earlier revision or time.

The first change after that revision records the znode's former state. If there is no such change,
the znode is still as it was. In both cases, the children that came and went in between are taken
out of its Stat.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from coord.model import requests as rq
from coord.model.error_text import FROM_BACKUP
from coord.model.errors import (
    BadArgumentsError,
    CompactedError,
    NoNodeError,
    TooLargeError,
    UnimplementedError,
)
from coord.model.limits import REVISION_MAX
from coord.model.znode import Stat, cversion_of
from coord.protocol.native.client import Reply
from coord_client.values import Node

Ask = Callable[[rq.Request], Awaitable[Reply]]
_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_TOO_OLD: Final = "this server cannot read an earlier revision; it must be newer than 0.4.0"


async def get_earlier(
    ask: Ask, request: rq.Get, path: str, when: int | datetime, now_ms: int
) -> Node:
    """Answer ``request`` as of ``when``. ``path`` is the request's path without the chroot."""
    cursor = _start(when, now_ms)
    found: tuple[bytes | None, Stat] | None = None
    try:
        reply = await ask(request)
    except NoNodeError:
        pass
    else:
        found, cursor["until"] = (reply.body[0], Stat.unpack(reply.body[1])), reply.revision
    page = await _page(ask, request.path, cursor)
    revision, until = page["since"], page["until"]
    created, deleted = page["children"]
    is_unchanged = found is not None and _is_unchanged(found[1], revision)
    while page["next"] and not page["znodes"] and not is_unchanged:
        since, skip = page["next"]
        page = await _page(ask, request.path, {"since": since, "skip": skip, "until": until})
        created, deleted = created + page["children"][0], deleted + page["children"][1]
    if page["znodes"]:
        then = page["znodes"][0]["then"]
        found = then and (then["data"], Stat.unpack(then["stat"]))
    if found is None:
        raise NoNodeError(f"znode {path} did not exist at revision {revision}")
    data, stat = found
    if data is None:
        raise TooLargeError(
            f"the value of {path} had {stat.data_length:,} bytes at revision {revision}; read an"
            " earlier value of that size through the HTTP API"
        )
    children = stat.num_children - created + deleted
    cversion = cversion_of(stat.children_created - created, children)
    stat = stat._replace(num_children=children, cversion=cversion, pzxid=min(stat.pzxid, revision))
    return Node(path, data, stat, revision)


def _is_unchanged(stat: Stat, revision: int) -> bool:
    """Whether the Stat proves it. A Stat does not say when the ACL was changed."""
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


async def _page(ask: Ask, path: str, cursor: dict[str, int]) -> dict[str, Any]:
    # An older server ignores the arguments that it does not know, and answers another question.
    try:
        reply = await ask(rq.Admin(rq.HISTORY, {"path": path, "single": True, **cursor}))
    except NoNodeError:
        raise UnimplementedError(_TOO_OLD) from None
    except CompactedError as error:
        raise CompactedError(f"{error}; {FROM_BACKUP}") from None
    page = reply.body[0]
    if not isinstance(page, dict) or "children" not in page:
        raise UnimplementedError(_TOO_OLD)
    return page
