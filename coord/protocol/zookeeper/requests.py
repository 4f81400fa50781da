"""Maps ZooKeeper opcodes to decoders and decodes the less common requests.

``server`` decodes the common forms of the frequent requests itself.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from coord.model import requests as rq
from coord.model.errors import (
    AuthFailedError,
    BadArgumentsError,
    CoordError,
    ProtocolError,
    RequestError,
    UnimplementedError,
)
from coord.model.paths import ROOT
from coord.model.znode import CreateMode
from coord.protocol.zookeeper.jute import Body, SlicedBody, UnfinishedError
from coord.protocol.zookeeper.multi import decode_multi, decode_multi_read
from coord.protocol.zookeeper.operations import (
    CREATE2,
    CREATE_CONTAINER,
    CREATE_TTL,
    GET_CHILDREN,
    SESSION,
    CreateRecord,
    children,
    create_mode,
    delete,
    get,
    read_path,
    require_ttl,
    set_data,
    valid,
)
from coord.protocol.zookeeper.replies import Shape, token_of

SET_WATCHES_OLD: Final = 101
MULTIS: Final = frozenset({rq.MULTI, rq.MULTI_READ})
WITH_VECTORS: Final = frozenset(
    {rq.CREATE, CREATE2, CREATE_CONTAINER, CREATE_TTL, rq.SET_ACL, rq.SET_WATCHES, SET_WATCHES_OLD}
)

_ADD_WATCH_MODES: Final = 2
_WATCHER_KINDS: Final = range(1, 6)

Item = tuple[int, rq.Request | CoordError]
"""A token (see ``replies``), and either the decoded request or the error to reply with."""


# --- writes ---------------------------------------------------------------------------------------


def _create(body: Body) -> rq.Create:
    """Decode create or create2. As in ZooKeeper, the container flag gives a persistent znode."""
    record = CreateRecord(body, has_ttl=False)
    mode = _mode_without_ttl(record)
    return record.request(CreateMode.PERSISTENT if mode is CreateMode.CONTAINER else mode)


def _create_container(body: Body) -> rq.Create:
    record = CreateRecord(body, has_ttl=False)
    return record.container(_mode_without_ttl(record))


def _mode_without_ttl(record: CreateRecord) -> CreateMode:
    mode = create_mode(record.flags)
    if mode.has_ttl:
        raise BadArgumentsError(f"mode {mode.name} requires the createTTL operation")
    return mode


def _create_ttl(body: Body) -> rq.Create:
    record = CreateRecord(body, has_ttl=True)
    mode = create_mode(record.flags)
    require_ttl(mode, record.ttl_ms)
    return record.request(mode)


def _set_acl(body: Body) -> rq.SetAcl:
    path, acl, version = body.string_or_none(), body.acl(), body.integer()
    return rq.SetAcl(valid(path), acl, version)


# --- reads ----------------------------------------------------------------------------------------


def _exists(body: Body) -> rq.Exists:
    path, watch = read_path(body), body.boolean()
    if "\0" in path:
        raise BadArgumentsError(f"invalid path {path!r}: contains a NUL character")
    return rq.Exists(path, watch, SESSION)


def _get_acl(body: Body) -> rq.GetAcl:
    return rq.GetAcl(read_path(body), SESSION)


def _count_descendants(body: Body) -> rq.CountDescendants:
    return rq.CountDescendants(read_path(body))


def _ephemerals(body: Body) -> rq.Ephemerals:
    prefix = body.string_or_none() or ""
    return rq.Ephemerals("" if prefix.strip() in {"", ROOT} else prefix)


def _sync(body: Body) -> rq.Sync:
    return rq.Sync(body.string_or_none() or "")


# --- watches, identity, membership ----------------------------------------------------------------


def _add_watch(body: Body) -> rq.AddWatch:
    path, mode = body.string_or_none() or "", body.integer()
    if not 0 <= mode < _ADD_WATCH_MODES:
        raise ProtocolError(f"unknown watch mode {mode}")
    return rq.AddWatch(path, mode)


def _remove_watches(body: Body) -> rq.RemoveWatches:
    return rq.RemoveWatches(body.string_or_none() or "", _watcher_kind(body))


def _check_watches(body: Body) -> rq.CheckWatches:
    return rq.CheckWatches(body.string_or_none() or "", _watcher_kind(body))


def _watcher_kind(body: Body) -> int:
    kind = body.integer()
    if kind not in _WATCHER_KINDS:
        raise ProtocolError(f"unknown watcher type {kind}")
    return kind


def _set_watches_old(body: Body) -> rq.SetWatches:
    return rq.SetWatches(body.long(), body.strings(), body.strings(), body.strings(), (), ())


def _set_watches(body: Body) -> rq.SetWatches:
    revision = body.long()
    return rq.SetWatches(revision, *(body.strings() for _ in range(5)))


def _auth(body: Body) -> rq.Auth | rq.HangUp:
    try:
        body.integer()  # The unused type field.
        scheme, credential = body.string_or_none() or "", body.buffer()
    except ProtocolError as error:
        return rq.HangUp(error)
    if credential is None:
        return rq.HangUp(AuthFailedError("the credential is missing"))
    return rq.Auth(scheme, credential)


def _reconfig(body: Body) -> rq.Reconfig:
    joining, leaving, members = (body.string_or_none() or "" for _ in range(3))
    return rq.Reconfig(joining, leaving, members, body.long())


def _sasl(body: Body) -> rq.Sasl | rq.HangUp:
    try:
        return rq.Sasl(body.buffer() or b"")
    except ProtocolError as error:
        return rq.HangUp(AuthFailedError(f"malformed SASL request: {error}"))


_Decode = Callable[[Body], rq.Request]

OPERATIONS: Final[dict[int, tuple[int, _Decode]]] = {
    rq.CREATE: (token_of(Shape.PATH), _create),
    rq.DELETE: (token_of(Shape.NOTHING), delete),
    rq.EXISTS: (token_of(Shape.STAT), _exists),
    rq.GET: (token_of(Shape.DATA), get),
    rq.SET: (token_of(Shape.STAT), set_data),
    rq.GET_ACL: (token_of(Shape.ACL), _get_acl),
    rq.SET_ACL: (token_of(Shape.STAT), _set_acl),
    GET_CHILDREN: (token_of(Shape.NAMES), children),
    rq.SYNC: (token_of(Shape.PATH), _sync),
    rq.PING: (token_of(Shape.PING), lambda _body: rq.Ping()),
    rq.CHILDREN: (token_of(Shape.NAMES_STAT), children),
    CREATE2: (token_of(Shape.PATH_STAT), _create),
    rq.RECONFIG: (token_of(Shape.DATA), _reconfig),
    rq.CHECK_WATCHES: (token_of(Shape.NOTHING), _check_watches),
    rq.REMOVE_WATCHES: (token_of(Shape.NOTHING), _remove_watches),
    CREATE_CONTAINER: (token_of(Shape.PATH_STAT), _create_container),
    CREATE_TTL: (token_of(Shape.PATH_STAT), _create_ttl),
    rq.AUTH: (token_of(Shape.AUTH), _auth),
    SET_WATCHES_OLD: (token_of(Shape.NOTHING), _set_watches_old),
    rq.SASL: (token_of(Shape.SASL), _sasl),
    rq.EPHEMERALS: (token_of(Shape.NAMES), _ephemerals),
    rq.COUNT_DESCENDANTS: (token_of(Shape.COUNT), _count_descendants),
    rq.SET_WATCHES: (token_of(Shape.NOTHING), _set_watches),
    rq.ADD_WATCH: (token_of(Shape.ZERO), _add_watch),
    rq.WHO_AM_I: (token_of(Shape.IDENTITIES), lambda _body: rq.WhoAmI()),
    rq.CLOSE: (token_of(Shape.NOTHING), lambda _body: rq.Close()),
}
"""By opcode: the token bits for the reply's format, and the decoder."""
_ERROR_TOKEN: Final = token_of(Shape.NOTHING)


def decode(xid: int, operation: int, data: bytes, at: int, end: int) -> Item:
    """Decode the record in ``data[at:end]``. A malformed one becomes an error or a HangUp."""
    body = Body(data, at, end)
    try:
        if operation in MULTIS:
            return next(filter(None, decode_in_slices(xid, operation, body)))
        entry = OPERATIONS.get(operation)
        if entry is None:
            error = UnimplementedError(f"unknown operation {operation}")
            return _ERROR_TOKEN | xid, rq.HangUp(error)
        token, read = entry
        return token | xid, read(body)
    except (RequestError, ProtocolError) as error:
        return _ERROR_TOKEN | xid, error


def decode_vectors_in_slices(xid: int, operation: int, body: SlicedBody) -> Iterator[Item | None]:
    """Decode a create, setACL or setWatches in steps. Yields None between steps, then the Item."""
    while (item := _next_pass(xid, operation, body)) is None:
        yield None
    yield item


def _next_pass(xid: int, operation: int, body: SlicedBody) -> Item | None:
    token, read = OPERATIONS[operation]
    body.rewind()
    try:
        return token | xid, read(body)
    except UnfinishedError:
        return None
    except (RequestError, ProtocolError) as error:
        return _ERROR_TOKEN | xid, error


def decode_in_slices(xid: int, operation: int, body: Body) -> Iterator[Item | None]:
    """Decode a multi or multiRead. Yields None after each slice, and then the item."""
    decoder = decode_multi if operation == rq.MULTI else decode_multi_read
    item: Item
    try:
        request, kinds = yield from decoder(body)
    except (RequestError, ProtocolError) as error:
        item = _ERROR_TOKEN | xid, error
    else:
        item = token_of(Shape.MULTI, kinds) | xid, request
    yield item  # In compiled builds, a yield inside ``except`` would leave the exception active.
