"""Deletes a subtree in a series of transactions, children first."""

from __future__ import annotations

from copy import copy
from typing import TYPE_CHECKING, Final

from coord.model import requests as rq
from coord.model.error_text import describe
from coord.model.errors import (
    BadArgumentsError,
    CoordError,
    NoNodeError,
    NotEmptyError,
    TransactionError,
)
from coord.model.limits import TXN_BYTES_MAX
from coord.model.paths import RESERVED, ROOT
from coord.model.types import ReadLevel
from coord.revert.revisions import format_spans, spans_of

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from coord.server.http.context.calls import Call

DELETED_MAX: Final = 10_000
"""The largest subtree, in znodes, that ``delete_all`` accepts."""
BATCH: Final = 200
BATCH_BYTES: Final = TXN_BYTES_MAX // 2
RACES_MAX: Final = 16


async def delete_all(call: Call, path: str, guard: rq.Guard | None) -> tuple[list[int], int]:
    """Delete a subtree, and return the revisions that did it and the number of deleted znodes.

    Znodes that other clients add meanwhile are deleted too. The deletion is not atomic, so a
    failure can leave part of the subtree. Raises CoordError.
    """
    if path == ROOT or path in RESERVED:  # Refuse before any children are deleted.
        raise BadArgumentsError(f"{path} cannot be deleted; delete its children one by one")
    revisions: list[int] = []
    deleted = 0
    try:
        async for revision, count in _delete_batches(call, path, guard):
            revisions.append(revision)
            deleted += count
    except CoordError as error:
        if not deleted:
            raise
        partial = copy(error)  # Other requests may share this error object.
        spans = format_spans(spans_of(revisions))
        partial.args = (
            f"stopped after deleting {deleted} znodes in revisions {spans}: {describe(error)}",
        )
        partial.definite = False
        raise partial from error
    return revisions, deleted


async def _delete_batches(
    call: Call, path: str, guard: rq.Guard | None
) -> AsyncIterator[tuple[int, int]]:
    """Yield the revision and the znode count of each deleted batch."""
    async with call.caller() as caller:
        await caller.ask(rq.Exists(path, False, int(ReadLevel.LINEARIZABLE)))
        for _ in range(RACES_MAX):
            found = await call.read(caller, lambda view: view.deletable(path, DELETED_MAX))
            try:
                for batch in _batches(found):
                    operations = tuple(rq.Delete(each, -1) for each in batch)
                    write = rq.Multi(operations if guard is None else (guard, *operations))
                    yield (await caller.write_one(write)).revision, len(batch)
            except TransactionError as error:
                if not _is_race(error):
                    raise
            else:
                return
    raise NotEmptyError(f"znodes keep being created under {path}")


def _batches(paths: list[str]) -> Iterator[list[str]]:
    batch: list[str] = []
    size = 0
    for path in paths:
        size += len(path.encode())
        if batch and (len(batch) == BATCH or size > BATCH_BYTES):
            yield batch
            batch, size = [], len(path.encode())
        batch.append(path)
    yield batch


def _is_race(error: TransactionError) -> bool:
    return bool({NoNodeError.code, NotEmptyError.code} & set(error.results))
