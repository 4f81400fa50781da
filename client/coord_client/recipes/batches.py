"""Checks a batch of work queue items, and commits it together with the caller's transaction."""

from __future__ import annotations

import math
from collections.abc import Iterable
from itertools import islice
from typing import Any

from coord.model import requests as rq
from coord.model.errors import BadArgumentsError, TooLargeError, TransactionError
from coord.model.limits import TXN_BYTES_MAX, TXN_OPERATIONS_MAX
from coord.model.recipe_steps import Commit, cause_of, raise_failed_guard
from coord_client._api.arguments import checked_data
from coord_client._api.client import Client
from coord_client._api.transaction import Operations


def checked_batch(items: Iterable[bytes], txn: Operations | None) -> list[bytes]:
    """Return the items as a list. Raises BadArgumentsError, MisuseError or TooLargeError.

    ``txn`` counts as tried even after an error, so that its block cannot commit it without them.
    """
    if not isinstance(txn, Operations | None):
        raise BadArgumentsError(
            f"txn must be a transaction, not {type(txn).__name__}; give priority as a keyword"
        )
    room = TXN_OPERATIONS_MAX - (0 if txn is None else len(txn.request().operations))
    given: object = items
    if isinstance(given, str | bytes | bytearray | memoryview) or not isinstance(given, Iterable):
        raise BadArgumentsError(f"items must be a list of bytes, not {type(given).__name__}")
    values = [checked_data(data) for data in islice(items, room + 1)]
    if len(values) > room:
        raise too_large(f"its items and transaction exceed {TXN_OPERATIONS_MAX} operations")
    if (size := sum(map(len, values))) > TXN_BYTES_MAX:
        raise too_large(f"its {size} bytes exceed the limit of {TXN_BYTES_MAX}")
    return values


def too_large(reason: object) -> TooLargeError:
    """The error for a batch that does not fit in one transaction."""
    return TooLargeError(f"the batch is too large for one commit: {reason}; use smaller batches")


def commit_with(client: Client, txn: Operations) -> Commit:
    """Return a function that commits ``txn`` followed by the queue's operations.

    A failure in ``txn`` stays a TransactionError, unless a guard has failed. The queue would take a
    NoNodeError or NodeExistsError for its own, and retry.
    """
    first = txn.request().operations

    async def commit(operations: tuple[rq.Operation, ...]) -> tuple[Any, ...]:
        try:
            reply = await client.transaction().send(rq.Multi(first + operations), math.inf)
        except TransactionError as error:
            raise_failed_guard(error)
            if not any(error.results[: len(first)]):
                raise cause_of(error) from None
            raise
        txn.committed(reply._replace(body=reply.body[: len(first)]))
        return tuple(reply.body[len(first) :])

    return commit
