"""Decodes the ZooKeeper operations that can appear in a multi or multiRead.

ZooKeeper checks some arguments only after it has looked up a znode. The decoders leave those checks
for later, so that a request with several faults gets the same error as in ZooKeeper.
"""

from __future__ import annotations

import re
from typing import Final

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import BadArgumentsError, ProtocolError, TooLargeError
from coord.model.limits import PATH_BYTES_MAX, TTL_MS_MAX
from coord.model.paths import ROOT, check_path
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode
from coord.protocol.zookeeper.jute import Body

GET_CHILDREN: Final = 8
CREATE2: Final = 15
CREATE_CONTAINER: Final = 19
CREATE_TTL: Final = 21
"""Opcodes that only ZooKeeper's protocol has. Most others are in ``coord.model.requests``."""

SESSION: Final = int(ReadLevel.SESSION)
_MODES: Final = tuple(CreateMode)
_SUPPLEMENTARY: Final = re.compile(r"[\U00010000-\U0010ffff]")
"""Characters above U+FFFF. ZooKeeper refuses them in paths, and its Java client could not delete a
znode whose name has one."""

# --- paths ----------------------------------------------------------------------------------------


def read_path(body: Body) -> str:
    """Decode a read's path without validating it. A lookup of an invalid path finds no znode.

    The empty path is another name of the root, as in ZooKeeper.
    """
    return body.string() or ROOT


def valid(path: str | None) -> str:
    if path is None:
        raise BadArgumentsError("the path is null")
    check_path(path)
    return path


def _parent(path: str) -> str:
    cut = path.rfind("/")
    if cut < 0 or "\0" in path:
        raise BadArgumentsError(f"invalid path {path!r}: no slash, or contains a NUL character")
    return path[:cut]


# --- creating -------------------------------------------------------------------------------------


class CreateRecord:
    """A CreateRequest or CreateTTLRequest before validation."""

    __slots__ = ("acl", "data", "flags", "path", "ttl_ms")

    def __init__(self, body: Body, *, has_ttl: bool) -> None:
        self.path: str | None = body.string_or_none()
        self.data: bytes = body.value()
        self.acl: tuple[Acl, ...] = body.acl()
        self.flags: int = body.integer()
        self.ttl_ms: int = body.long() if has_ttl else -1

    def request(self, mode: CreateMode) -> rq.Create:
        """Build the request.

        ZooKeeper checks the parent before the new znode's name. To keep that order, an invalid name
        is replaced by INVALID_NAME, which the state machine refuses after checking the
        parent.
        """
        if self.path is None:
            raise ProtocolError("expected a path, got null")
        parent = _parent(self.path)
        ttl_ms = self.ttl_ms if mode.has_ttl else 0
        if _is_storable(self.path, mode):
            return rq.Create(self.path, self.data, self.acl, int(mode), ttl_ms)
        if len(self.path.encode()) > PATH_BYTES_MAX:
            raise TooLargeError(f"a path can have at most {PATH_BYTES_MAX} bytes").at_limit("path")
        return rq.Create(f"{parent}/{rq.INVALID_NAME}", b"", self.acl, CreateMode.PERSISTENT, 0)

    def container(self, mode: CreateMode) -> rq.Create:
        """Build a createContainer request. As in ZooKeeper, only ``mode.is_sequential`` matters."""
        if not mode.is_sequential:
            return self.request(CreateMode.CONTAINER)
        return self.request(CreateMode.PERSISTENT_SEQUENTIAL)._replace(mode=rq.SEQUENTIAL_CONTAINER)


def _is_storable(path: str, mode: CreateMode) -> bool:
    try:
        check_path(path, sequential=mode.is_sequential)
    except BadArgumentsError:
        return False
    # Refuse characters above U+FFFF in the new znode's name. Allow them in its ancestors' names,
    # which other protocols may have created.
    return path.isascii() or foreign_prefix(path) != path


def foreign_prefix(path: str) -> str:
    """Return ``path`` up to the end of the last name that has a character above U+FFFF, or "" if no
    name has one."""
    found = _SUPPLEMENTARY.search(path[::-1])
    if found is None:
        return ""
    end = path.find("/", len(path) - found.start())
    return path if end < 0 else path[:end]


def create_mode(flags: int) -> CreateMode:
    if not 0 <= flags < len(_MODES):
        raise BadArgumentsError(f"unknown create mode {flags}")
    return _MODES[flags]


def require_ttl(mode: CreateMode, ttl_ms: int) -> None:
    if not mode.has_ttl or not 0 < ttl_ms <= TTL_MS_MAX:
        raise BadArgumentsError(f"a TTL of {ttl_ms} ms is not valid for mode {mode.name}")


# --- the others -----------------------------------------------------------------------------------


def delete(body: Body) -> rq.Delete:
    """Decode a DeleteRequest. Most invalid paths are accepted, and simply find no znode."""
    path, version = body.string(), body.integer()
    _parent(path)
    return rq.Delete(path, version)


def set_data(body: Body) -> rq.Set:
    path, data, version = body.string_or_none(), body.value(), body.integer()
    return rq.Set(valid(path), data, version)


def check(body: Body) -> rq.Check:
    path, version = body.string_or_none(), body.integer()
    return rq.Check(valid(path), version)


def get(body: Body) -> rq.Get:
    return rq.Get(read_path(body), body.boolean(), SESSION)


def children(body: Body) -> rq.Children:
    return rq.Children(read_path(body), body.boolean(), SESSION, "", 0, 0)
