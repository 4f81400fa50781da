"""Recognises commands that take long to apply, and decodes them in steps.

A step is the work between two yields to the event loop.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, Final

import msgpack

from coord.model import commands, requests
from coord.model.commands import STAMP, decode
from coord.model.errors import CorruptionError
from coord.model.limits import KIB
from coord.store.apply.batch import STEP_OPERATIONS, ApplyContext

LONG_COMMAND_BYTES: Final = 64 * KIB
_STEP_BYTES: Final = 32 * STEP_OPERATIONS
"""A transaction with a larger payload is expected to take more than one step."""
DECODED_BYTES: Final = 16 * KIB
"""The bytes of a long transaction or account edit that one step decodes. This is enough for about
2,000 short operations."""
_MULTI_HEADS: Final = tuple(bytes(msgpack.packb([requests.MULTI] * n))[:2] for n in (7, 8))
"""The first bytes (array header and kind) of a transaction. The array has 7 fields, or 8 if it ends
with the value of the setting ``limits.multi_bytes_max``."""
_ACCOUNTS_HEAD: Final = commands.edit_accounts(b"", 0, [])[:4]
"""The first bytes (array header and kind) of an account edit."""


def decode_in_steps(payload: bytes) -> Generator[None, None, tuple[int, int, list[Any]]]:
    """Decode like ``commands.decode``, but yield at intervals within a long transaction or account
    edit."""
    if len(payload) <= LONG_COMMAND_BYTES or not has_list(payload):
        return decode(payload)
    wall_ms, log_ms = STAMP.unpack_from(payload)
    fields = yield from fields_in_steps(payload[STAMP.size :])
    return wall_ms, log_ms, fields


def fields_in_steps(command: bytes) -> Generator[None, None, list[Any]]:
    """Decode a command that has no leading timestamps. Raises CorruptionError."""
    try:
        if not command.startswith((_ACCOUNTS_HEAD, *_MULTI_HEADS)):
            fields: list[Any] = msgpack.unpackb(command)
            yield
            return fields
        unpacker = msgpack.Unpacker(read_size=len(command), max_buffer_size=len(command))
        # The unpacker keeps its state between feeds, so a step can end anywhere in the command,
        # even inside a long ACL.
        found: list[list[Any]] = []
        for at in range(0, len(command), DECODED_BYTES):
            unpacker.feed(command[at : at + DECODED_BYTES])
            found.extend(unpacker)
            yield
    except (ValueError, msgpack.UnpackException) as error:
        raise CorruptionError(f"a committed entry does not decode: {error}") from error
    if len(found) != 1:
        raise CorruptionError("a committed entry does not decode: it is not one whole command")
    return found[0]


def takes_long(ctx: ApplyContext, payload: bytes) -> bool:
    """Whether a command is a large transaction, closes or expires a session with many ephemeral
    znodes, or joins the parts of a large write. Applying such a command takes several
    steps."""
    if is_transaction(payload):
        return len(payload) > _STEP_BYTES
    if len(payload) > _STEP_BYTES:
        return False
    kind, session = decode(payload)[2][:2]
    if kind in (commands.CLOSE_SESSION, commands.EXPIRE_SESSION):
        row = ctx.sessions.get(session)
        return row is not None and row.ephemerals > STEP_OPERATIONS
    return bool(kind == commands.JOIN_PARTS)


def has_list(payload: bytes) -> bool:
    """Whether an entry is a transaction or an account edit, judging by its first bytes."""
    return is_transaction(payload) or payload.startswith(_ACCOUNTS_HEAD, STAMP.size)


def is_transaction(payload: bytes) -> bool:
    return payload.startswith(_MULTI_HEADS, STAMP.size)
