"""Commits a transaction that contains puts, for which the protocol has no operation.

The client guesses whether each put's znode exists, and sends a set or a create accordingly. If a
guess is wrong, the server rejects the whole transaction, so it is safe to send a corrected one. The
first attempt assumes that the znodes exist. A rejection reveals only one wrong guess, so the client
checks the other znodes concurrently before it tries again.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from coord.model import requests as rq
from coord.model.acl import Acl
from coord.model.errors import NoAuthError, NodeExistsError, NoNodeError, TransactionError
from coord.model.paths import ROOT, parent_of
from coord.model.types import ReadLevel
from coord.model.znode import CreateMode
from coord.protocol.native.client import Reply
from coord_client._api.subtree import RACES_MAX

Send = Callable[[rq.Request], Awaitable[Reply]]
Steps = list[rq.Operation | rq.Refuse]
"""The operations sent for one operation of the caller."""


class Put(rq.Set):
    """A set that creates its znode if that is missing."""


class PutWithParents(Put):
    """A put that also creates missing ancestors."""


async def commit_with_puts(multi: rq.Multi, acl: tuple[Acl, ...], write: Send, read: Send) -> Reply:
    """Commit ``multi``. The reply or TransactionError has one result per operation of ``multi``."""
    puts = [operation for operation in multi.operations if isinstance(operation, Put)]
    exists = {path: True for put in puts for path in _paths_of(put)}
    to_read = dict.fromkeys(exists)
    rejections: Counter[str] = Counter()
    while True:
        plan = list(_plan(multi, acl, exists))
        try:
            reply = await write(rq.Multi(tuple(step for steps in plan for step in steps)))
        except TransactionError as error:
            correction = _wrong_guess(multi, plan, error)
            if correction is None or rejections[correction[0]] == RACES_MAX:
                raise _renumbered(error, plan) from None
        else:
            # Keep a put's stat, which is the last field in the result of a set or a create.
            results = zip(multi.operations, _grouped(reply.body, plan), strict=True)
            body = (
                (own[-1][0], own[-1][-1]) if isinstance(operation, Put) else own[0]
                for operation, own in results
            )
            return reply._replace(body=tuple(body))
        path, exists[path] = correction
        rejections[path] += 1
        to_read.pop(path, None)
        reads = (read(rq.Exists(each, False, ReadLevel.LINEARIZABLE)) for each in to_read)
        answers = await asyncio.gather(*reads, return_exceptions=True)
        for path, answer in zip(list(to_read), answers, strict=True):
            if isinstance(answer, NoAuthError):  # Unreadable, so keep the current guess.
                del to_read[path]
            elif isinstance(answer, Reply | NoNodeError):
                exists[path] = isinstance(answer, Reply)
            else:
                raise answer


def _paths_of(put: Put) -> list[str]:
    paths = [put.path]
    while isinstance(put, PutWithParents) and paths[-1] != ROOT and parent_of(paths[-1]) != ROOT:
        paths.append(parent_of(paths[-1]))
    return paths[::-1]


def _plan(multi: rq.Multi, acl: tuple[Acl, ...], before: dict[str, bool]) -> Iterator[Steps]:
    exists = dict(before)
    for operation in multi.operations:
        steps: Steps = [operation]
        if isinstance(operation, Put):
            paths = _paths_of(operation)
            if exists[operation.path]:
                steps = [rq.Set(*operation)]
            else:
                values = {path: b"" for path in paths if not exists[path]}
                values[operation.path] = operation.data
                mode = CreateMode.PERSISTENT
                steps = [rq.Create(path, data, acl, mode, 0) for path, data in values.items()]
            exists |= dict.fromkeys(paths, True)
        elif isinstance(operation, rq.Delete):
            exists[operation.path] = False
        elif isinstance(operation, rq.Create) and not CreateMode(operation.mode).is_sequential:
            exists[operation.path] = True
        yield steps


def _wrong_guess(
    multi: rq.Multi, plan: list[Steps], error: TransactionError
) -> tuple[str, bool] | None:
    """If a put failed by guessing wrongly whether a znode exists, return (path, exists)."""
    for operation, steps, codes in zip(
        multi.operations, plan, _grouped(error.results, plan), strict=True
    ):
        for step, code in zip(steps, codes, strict=False):
            if isinstance(operation, Put) and isinstance(step, rq.Set | rq.Create):
                if code == NodeExistsError.code:
                    return step.path, True
                if code == NoNodeError.code and isinstance(step, rq.Set):
                    return step.path, False
                if code == NoNodeError.code and isinstance(operation, PutWithParents):
                    return parent_of(step.path), False
    return None


def _grouped(results: tuple[Any, ...], plan: list[Steps]) -> Iterator[tuple[Any, ...]]:
    start = 0
    for steps in plan:
        yield results[start : start + len(steps)]
        start += len(steps)


def _renumbered(error: TransactionError, plan: list[Steps]) -> TransactionError:
    codes = tuple(next(filter(None, own), 0) for own in _grouped(error.results, plan))
    number = next((number for number, code in enumerate(codes, 1) if code), 0)
    text = re.sub(r"^operation \d+ of \d+", f"operation {number} of {len(codes)}", str(error))
    return TransactionError(text, codes)
