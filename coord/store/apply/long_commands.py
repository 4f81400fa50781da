"""Recognises commands that take long to apply, and decodes them in steps."""

from __future__ import annotations

from collections.abc import Generator
from itertools import islice
from typing import Any, Final

import msgpack

from coord.model import commands, requests
from coord.model.commands import STAMP, decode
from coord.model.errors import CorruptionError
from coord.model.limits import KIB, MIB
from coord.store.apply.batch import STEP_OPERATIONS, Run

LONG_COMMAND_BYTES: Final = 64 * KIB
_STEP_BYTES: Final = 32 * STEP_OPERATIONS
"""A transaction of this size can take more than one step."""
DECODED_AT_ONCE: Final = 2_000
"""Operations of a transaction, or edits of the accounts, in one step."""
_DECODED_BYTES: Final = 64 * 1_024
_ACL_OPERATION_HEADS: Final = tuple(
    bytes(msgpack.packb([kind] * n))[:2]
    for kind, n in ((requests.CREATE, 6), (requests.SET_ACL, 4))
)
_LONG_ARRAYS: Final = (b"\xdc", b"\xdd")
"""The headers of arrays with 16 or more items."""
_OPERATIONS_AT: Final = 6
_EDITS_AT: Final = 8
_MULTI_HEADS: Final = tuple(bytes(msgpack.packb([requests.MULTI] * n))[:2] for n in (7, 8))
"""The array header and the kind, without and with a history limit."""
_ACCOUNTS_HEAD: Final = commands.edit_accounts(b"", 0, [])[:4]
"""The array header and the kind."""


def decode_in_steps(payload: bytes) -> Generator[None, None, tuple[int, int, list[Any]]]:
    """``commands.decode``, with pauses in a long transaction or change of the accounts."""
    if len(payload) <= LONG_COMMAND_BYTES or not has_list(payload):
        return decode(payload)
    wall_ms, log_ms = STAMP.unpack_from(payload)
    fields = yield from fields_in_steps(payload[STAMP.size :])
    return wall_ms, log_ms, fields


def fields_in_steps(command: bytes) -> Generator[None, None, list[Any]]:
    """The fields of a command without its stamp. Raises CorruptionError."""
    try:
        is_accounts = command.startswith(_ACCOUNTS_HEAD)
        if not is_accounts and not command.startswith(_MULTI_HEADS):
            fields: list[Any] = msgpack.unpackb(command)
            yield
            return fields
        unpacker = msgpack.Unpacker(read_size=len(command), max_buffer_size=len(command))
        for at in range(0, len(command), MIB):
            if at:
                yield
            unpacker.feed(command[at : at + MIB])
        unpacker.read_array_header()
        fields = list(islice(unpacker, _EDITS_AT if is_accounts else _OPERATIONS_AT))
        count = unpacker.read_array_header()
        operations = yield from _items_in_steps(unpacker, command, count)
        fields += [operations, *unpacker]
    except (ValueError, msgpack.UnpackException) as error:
        raise CorruptionError(f"a committed entry does not decode: {error}") from error
    return fields


def _items_in_steps(
    unpacker: msgpack.Unpacker, command: bytes, count: int
) -> Generator[None, None, list[Any]]:
    """The items of an array whose header has been read. An operation's long ACL takes steps too."""
    items: list[Any] = []
    paused_at = unpacker.tell()
    for number in range(1, count + 1):
        if command.startswith(_ACL_OPERATION_HEADS, unpacker.tell()):
            fields: list[Any] = []
            for _ in range(unpacker.read_array_header()):
                if command.startswith(_LONG_ARRAYS, unpacker.tell()):
                    fields.append((yield from _acl_in_steps(unpacker)))
                else:
                    fields.append(unpacker.unpack())
            items.append(fields)
        else:
            items.append(unpacker.unpack())
        is_due = number == count or not number % DECODED_AT_ONCE
        if is_due or unpacker.tell() - paused_at > _DECODED_BYTES:
            paused_at = unpacker.tell()
            yield
    return items


def _acl_in_steps(unpacker: msgpack.Unpacker) -> Generator[None, None, list[Any]]:
    entries: list[Any] = []
    for number in range(1, unpacker.read_array_header() + 1):
        entries.append(unpacker.unpack())
        if not number % DECODED_AT_ONCE:
            yield
    return entries


def takes_long(run: Run, payload: bytes) -> bool:
    """Whether applying a command that is no simple write takes several steps."""
    if is_transaction(payload):
        return len(payload) > _STEP_BYTES
    if len(payload) > _STEP_BYTES:
        return False
    kind, session = decode(payload)[2][:2]
    if kind in (commands.CLOSE_SESSION, commands.EXPIRE_SESSION):
        row = run.sessions.get(session)
        return row is not None and row.ephemerals > STEP_OPERATIONS
    return bool(kind == commands.JOIN_PARTS)


def has_list(payload: bytes) -> bool:
    """Whether an entry is a transaction or a change of the accounts, found without decoding it."""
    return is_transaction(payload) or payload.startswith(_ACCOUNTS_HEAD, STAMP.size)


def is_transaction(payload: bytes) -> bool:
    """Whether an entry is a transaction, found without decoding it."""
    return payload.startswith(_MULTI_HEADS, STAMP.size)
