"""Decodes multi and multiRead: (MultiHeader, record) pairs, ended by a header marked done.

A malformed record, or a read among writes, fails the whole request with ProtocolError. An operation
with invalid arguments is decoded as a ``Refuse``, which fails when it is applied. Thus, if
an earlier operation fails too, the client gets the earlier error.

The *result formats* are the opcodes of the operations' results, one byte each.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final

from coord.model import requests as rq
from coord.model.errors import ProtocolError, RequestError
from coord.model.paths import check_path
from coord.model.znode import CreateMode
from coord.protocol.zookeeper.jute import Body
from coord.protocol.zookeeper.operations import (
    CREATE2,
    CREATE_CONTAINER,
    CREATE_TTL,
    GET_CHILDREN,
    SESSION,
    CreateRecord,
    check,
    children,
    create_mode,
    delete,
    get,
    require_ttl,
    set_data,
)

DECODED_AT_ONCE: Final = 500
"""The number of operations decoded per step. A step takes a few milliseconds."""

_SET: Final = rq.SET
_new: Final = tuple.__new__
_CREATES: Final = frozenset({rq.CREATE, CREATE2, CREATE_CONTAINER, CREATE_TTL})
_OTHERS: Final[dict[int, Callable[[Body], rq.Operation]]] = {
    rq.DELETE: delete,
    rq.SET: set_data,
    rq.CHECK: check,
}


def decode_multi(body: Body) -> Generator[None, None, tuple[rq.Multi | rq.MultiRead, bytes]]:
    """Decode a multi in steps, and return (request, result formats). Raises ProtocolError."""
    operations, kinds = yield from _decode(body, _operation, has_sets=True)
    return rq.Multi(tuple(operations)), kinds


def decode_multi_read(body: Body) -> Generator[None, None, tuple[rq.Multi | rq.MultiRead, bytes]]:
    reads, kinds = yield from _decode(body, _read, has_sets=False)
    return rq.MultiRead(tuple(reads), SESSION), kinds


def _decode(
    body: Body, read: Callable[[int, Body], tuple[Any, int]], *, has_sets: bool
) -> Generator[None, None, tuple[list[Any], bytes]]:
    found: list[Any] = []
    kinds = bytearray()
    while True:
        request: Any
        if has_sets and (fields := body.plain_set()) is not None:
            request, result_kind = _checked_set(fields), _SET
        elif (kind := body.multi_header()) is not None:
            request, result_kind = read(kind, body)
        else:
            return found, bytes(kinds)
        found.append(request)
        kinds.append(result_kind)
        if not len(found) % DECODED_AT_ONCE:
            yield


def _checked_set(fields: tuple[str, bytes, int]) -> rq.Set | rq.Refuse:
    try:
        check_path(fields[0])
    except RequestError as error:
        return rq.Refuse(error.code, str(error))
    return _new(rq.Set, fields)


def _operation(kind: int, body: Body) -> tuple[rq.Operation | rq.Refuse, int]:
    if kind in _CREATES:
        return _create(kind, body)
    read = _OTHERS.get(kind)
    if read is None:
        raise ProtocolError(f"operation {kind} is not allowed in a multi")
    if body.is_at_null:
        raise ProtocolError("expected a path, got null")
    return _or_refuse(read, body), kind


def _or_refuse(read: Callable[..., rq.Operation], *arguments: Any) -> rq.Operation | rq.Refuse:
    try:
        return read(*arguments)
    except RequestError as error:
        return rq.Refuse(error.code, str(error))


def _create(kind: int, body: Body) -> tuple[rq.Operation | rq.Refuse, int]:
    """Decode a create. The flags decide the mode, but a TTL mode needs the createTTL opcode. As in
    ZooKeeper 3.9, the result has a Stat if the opcode is create2 or the mode is container or
    TTL."""
    record = CreateRecord(body, has_ttl=kind == CREATE_TTL)
    if record.path is None:
        raise ProtocolError("expected a path, got null")
    try:
        mode = create_mode(record.flags)
    except RequestError as error:
        return rq.Refuse(error.code, str(error)), rq.CREATE
    if mode.has_ttl and kind != CREATE_TTL:
        raise ProtocolError("a TTL mode requires the createTTL operation")
    has_stat = kind == CREATE2 or mode.has_ttl or mode is CreateMode.CONTAINER
    return _or_refuse(_judged, record, mode), CREATE2 if has_stat else rq.CREATE


def _judged(record: CreateRecord, mode: CreateMode) -> rq.Create:
    if mode.has_ttl:
        require_ttl(mode, record.ttl_ms)
    return record.request(mode)


def _read(kind: int, body: Body) -> tuple[rq.Get | rq.Children, int]:
    if kind == rq.GET:
        return get(body)._replace(watch=False), kind
    if kind == GET_CHILDREN:
        return children(body)._replace(watch=False), kind
    raise ProtocolError(f"operation {kind} is not allowed in a multiRead")
