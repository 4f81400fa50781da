"""The znodes of a work queue and the steps that add items, for the client and the HTTP API.

A queue has the children ``items``, ``claims`` and, once an item has used up its attempts, ``dead``.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from coord.model import requests as rq
from coord.model.acl import READ_ONLY
from coord.model.errors import CompareError, NodeExistsError
from coord.model.paths import join, name_of
from coord.model.recipe_steps import Commit, RecipeSteps
from coord.model.recipes import MARK_PREFIX
from coord.model.znode import CreateMode, Stat

WORK_QUEUE: Final = "work queue"
QUEUE_MARK: Final = MARK_PREFIX + WORK_QUEUE.encode()
ITEM: Final = re.compile(r"(?P<priority>\d{3})-(?:at(?P<due>\d{14})|now)-\d+")
"""An item's name. Within a priority, delayed items sort first, so that a backlog cannot starve
them."""
LETTER: Final = re.compile(r"(?P<id>\d{3}-\w+-\d+)\.(?P<attempts>\d{1,20})\.\d{10}")
FEW_ITEMS: Final = 32
"""If ``items`` has at most this many children, their names are checked when the items are counted.
This keeps a stray znode from making an empty queue seem to have an item."""
_SKIPPED_NUMBERS_MAX: Final = 256


class DeadLetter(NamedTuple):
    """An item that has used up its attempts."""

    id: str
    """The id that the item got when it was added to the queue."""
    data: bytes
    """The item's content."""
    priority: int
    """The item's priority. A lower number is delivered first."""
    attempts: int
    """How many attempts the item has used."""
    time_ms: int
    """When the dead letter's znode was created, in milliseconds since the epoch."""
    path: str
    """The path of the znode that stores the dead letter."""


def id_of(name: str, stat: Stat) -> str:
    """An item's id. Its name can recur after a restore or in a recreated queue, but revisions never
    go back. The name distinguishes the items of one batch."""
    return f"{name}-{stat.czxid}"


def letter_prefix(item_id: str, attempts: int) -> str:
    """A dead letter's name without its sequence number. An underscore stands for the id's second
    hyphen, because the LETTER of every release allows only two."""
    priority, when, rest = item_id.split("-", 2)
    return f"{priority}-{when}_{rest}.{attempts}."


def letter_of(path: str, data: bytes, stat: Stat) -> DeadLetter:
    """Parse a znode whose name matches LETTER."""
    item, attempts, _ = name_of(path).replace("_", "-").split(".")
    return DeadLetter(item, data, int(item[:3]), int(attempts), stat.ctime_ms, path)


async def add_items(
    queue: RecipeSteps,
    values: Sequence[bytes],
    priority: int,
    due_ms: int | None,
    before: Sequence[rq.Operation],
    commit: Commit | None = None,
) -> list[str]:
    """Create items in order, in one transaction with the operations ``before``; return their ids.

    ``commit`` is as in :meth:`RecipeSteps.create_all_below`.
    """
    when = "now" if due_ms is None else f"at{due_ms:014d}"
    prefix = f"items/{priority:03d}-{when}-"
    mode, skip = CreateMode.PERSISTENT_SEQUENTIAL, 1
    while True:
        with contextlib.suppress(NodeExistsError):
            created = await queue.create_all_below(prefix, values, mode, before, commit=commit)
            return [id_of(name_of(path), stat) for path, stat in created]
        # A name is taken, for example by an item that a revert restored. A failed create does not
        # advance the sequence counter, so advance it before retrying.
        await _skip_numbers(queue, skip)
        skip = min(2 * skip, _SKIPPED_NUMBERS_MAX)


async def _skip_numbers(queue: RecipeSteps, count: int) -> None:
    probe = join(queue.path, "items/counter")
    pair = (rq.Create(probe, b"", READ_ONLY, CreateMode.PERSISTENT, 0), rq.Delete(probe, -1))
    await queue.commit(pair * count)


async def requeue(queue: RecipeSteps, letter: DeadLetter) -> str | None:
    """Atomically turn a dead letter into a new item. Returns its id; None if the letter is gone."""
    path = join(queue.path, f"dead/{name_of(letter.path)}")
    removal = (rq.Compare(path, "exists", "=", True), rq.Delete(path, -1))
    with contextlib.suppress(CompareError):
        (item,) = await add_items(queue, [letter.data], letter.priority, None, removal)
        return item
    return None
