"""Endpoints that inspect partitioners."""

from __future__ import annotations

from typing import Any, Final

from coord.model.partitioners import MEMBERS, OWNERS, decode_names
from coord.model.paths import join
from coord.model.recipes import is_drain_marker
from coord.model.steps import Steps
from coord.server.http.api.recipes import (
    FEW_CHILDREN,
    FOUND_MAX,
    NAMES_MAX,
    PARTITIONER,
    STEP_BYTES,
    Look,
    marked_kind,
    read_endpoints,
)
from coord.server.http.common.schemas import (
    FLAG,
    MILLISECONDS,
    PATH,
    REVISION,
    SESSION_ID,
    TEXT,
    array,
    obj,
    or_null,
    with_text,
)

OWNER_BYTES_MAX: Final = 1_024
"""The length at which an owner's name is cut, because a value in ``owners`` can have any size."""


def _describe(look: Look, path: str) -> Steps[dict[str, Any] | None]:
    """Describe a partitioner. A large one is read in steps, and may span several revisions."""
    workers, names, has_all_lists = yield from _workers(look, join(path, MEMBERS))
    directory = join(path, OWNERS)
    held, has_all_owners = yield from _children(look, directory)
    owned = {}
    for at, name in enumerate(held, 1):
        if not at % FEW_CHILDREN:
            yield
        if (child := (yield from look.child(directory, name))) is None:
            if look.view.exists(join(directory, name)):
                owned[name] = {"name": name, "held": True, "owner": None}
        elif (stat := child[2]).ephemeral_owner:  # No worker runs under a persistent znode.
            owner = {
                "name": child[1][:OWNER_BYTES_MAX].decode(errors="replace"),
                "session": stat.ephemeral_owner,
                "token": stat.mzxid,
                "since_ms": stat.ctime_ms,
            }
            owned[name] = {"name": name, "held": True, "owner": owner}
            if len(child[1]) > OWNER_BYTES_MAX:
                yield
    others = [
        {"name": name, "held": False if has_all_owners else None, "owner": None}
        for name in sorted(names.difference(owned))
    ]
    return {
        "path": path,
        "workers": workers,
        "partitions": [*others, *owned.values()],
        "complete": has_all_lists and has_all_owners,
    }


def _workers(look: Look, directory: str) -> Steps[tuple[list[dict[str, Any]], set[str], bool]]:
    """The readable workers, the partitions that they list, and whether neither omits any."""
    members, is_complete = yield from _children(look, directory)
    workers, names = [], set[str]()
    previous, room = b"", STEP_BYTES
    for member in members[:FOUND_MAX]:
        yield
        if (child := (yield from look.child(directory, member))) is None:
            is_complete &= not look.view.exists(join(directory, member))
            continue
        _, data, stat = child
        if is_drain_marker(member, stat):
            continue
        workers.append({"name": member, "session": stat.ephemeral_owner, "since_ms": stat.ctime_ms})
        if data != previous:  # The workers of most partitioners have the same list.
            previous, lines = data, decode_names(data, NAMES_MAX)
            added = set(lines).difference(names, [""])
            size = sum(map(len, added))
            if size > room or max(len(lines), len(names) + len(added)) > NAMES_MAX:
                is_complete = False
            else:
                names |= added
                room -= size
    return workers, names, is_complete and len(members) <= FOUND_MAX


def _children(look: Look, directory: str) -> Steps[tuple[list[str], bool]]:
    """The names of the children, and whether they are all. A missing directory has none."""
    if (listed := (yield from look.names(directory))) is None:
        return [], not look.view.exists(directory)
    return listed[0], listed[1] <= NAMES_MAX


_WORKER: Final = {"name": TEXT, "session": SESSION_ID, "since_ms": MILLISECONDS}
_PARTITION: Final = obj({
    "name": TEXT,
    "held": with_text(or_null(FLAG), "Null if the owners cannot all be listed"),
    "owner": with_text(
        or_null(obj({**_WORKER, "token": REVISION})),
        "Also null if you may not read it, so test `held`",
    ),
})  # fmt: skip
_SCHEMA: Final = {
    "path": PATH,
    "workers": array(obj(_WORKER)),
    "partitions": with_text(array(_PARTITION), "Those that a worker lists or owns"),
    "complete": with_text(FLAG, "False if permissions or limits hide workers or partitions"),
}

ENDPOINTS: Final = read_endpoints(
    marked_kind(PARTITIONER, "partitioners", _describe, _SCHEMA),
    "Get a partitioner's workers and partitions, those without an owner first",
)
