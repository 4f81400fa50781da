"""The znodes of a work queue and the steps that change it, for the client and the HTTP API.

A queue has the children ``items``, ``claims`` and, once an item has used up its attempts, ``dead``.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import islice
from typing import Final, NamedTuple

from coord.model import requests as rq
from coord.model.acl import CREATE, DELETE, READ, READ_ONLY, Acl, without_hash
from coord.model.errors import (
    CompareError,
    InvalidAclError,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
)
from coord.model.inherit_rules import EXACT_COPY, is_exact_copy
from coord.model.paths import join, name_of
from coord.model.recipe_steps import NAMES_PER_STEP, Commit, RecipeSteps
from coord.model.recipes import MARK_PREFIX
from coord.model.types import ReadLevel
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
_CALLER_READS: Final = Acl(READ, "auth", "")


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


async def retry(
    queue: RecipeSteps, item: str, data: bytes, due_ms: int | None, before: Sequence[rq.Operation]
) -> str:
    """Add a copy of an item, in one transaction with the operations ``before``, which remove the
    item. Return the id of the copy, which is no more readable than the item."""
    own = await _acl_of(queue, join(queue.path, f"items/{item}"))
    add = partial(_add_item, queue, data, int(item[:3]), due_ms, before)
    if not await _adds_readers(queue, READ_ONLY, own):  # Everyone may read the item.
        return await add(queue.acl)
    return await _create_copy(queue, own, await _visible_acl(queue, "items"), add)


async def _add_item(
    queue: RecipeSteps,
    data: bytes,
    priority: int,
    due_ms: int | None,
    before: Sequence[rq.Operation],
    acl: tuple[Acl, ...] | None,
) -> str:
    steps = RecipeSteps(queue.channel, queue.path, WORK_QUEUE, acl)
    return (await add_items(steps, [data], priority, due_ms, before))[0]


async def requeue(queue: RecipeSteps, letter: DeadLetter) -> str | None:
    """Atomically turn a dead letter into a new item. Returns its id; None if the letter is gone.

    A letter that is less readable than ``dead`` passes that protection on to the item. The ACL of
    ``dead`` itself is not passed on, because it may exclude the consumers.
    """
    path = join(queue.path, f"dead/{name_of(letter.path)}")
    removal = (rq.Compare(path, "exists", "=", True), rq.Delete(path, -1))
    try:
        own, of_dead = await _acl_of(queue, path), await _visible_acl(queue, "dead")
    except NoNodeError:
        return None

    async def add(acl: tuple[Acl, ...] | None) -> str:
        # The caller may be an operator. It can stand in for one lost reader, but not for several.
        if acl and acl[-1] is _CALLER_READS and len(acl) < len(own):
            text = f"the new item would lose readers of {path}, whose password hashes are hidden"
            raise NoAuthError(f"{text}; requeue it with ADMIN on it, or give WorkQueue their acl")
        return await _add_item(queue, letter.data, letter.priority, None, removal, acl)

    with contextlib.suppress(CompareError):
        if of_dead and not await _adds_readers(queue, of_dead, own):
            return await add(queue.acl)
        return await _create_copy(queue, own, await _visible_acl(queue, "items"), add)
    return None


async def give_up(
    queue: RecipeSteps,
    item: str,
    data: bytes,
    stat: Stat,
    attempts: int,
    before: Sequence[rq.Operation],
) -> str:
    """Move an item to the dead letters, in one transaction with the operations ``before``, and
    return the letter's path. ``data`` and ``stat`` are those of the item named ``item``.
    The letter is no more readable than the item.
    """
    path = join(queue.path, f"items/{item}")
    letter = join(queue.path, f"dead/{letter_prefix(id_of(item, stat), attempts)}")

    async def move(acl: tuple[Acl, ...]) -> str:
        create = rq.Create(letter, data, acl, CreateMode.PERSISTENT_SEQUENTIAL, 0)
        results = await queue.commit((*before, rq.Delete(path, -1), create))
        return str(results[-1][1])

    return await _create_copy(queue, await _acl_of(queue, path), await _prepare_dead(queue), move)


async def _create_copy(
    queue: RecipeSteps,
    own: Sequence[Acl],
    of_parent: Sequence[Acl] | None,
    create: Callable[[tuple[Acl, ...]], Awaitable[str]],
) -> str:
    """Call ``create`` with the ACL for a copy of a znode that has the ACL ``own``.

    That is the queue's ACL or else the new parent's, if it adds no reader. Otherwise it is as much
    of ``own`` as the caller can express. Only ADMIN reveals password hashes, so an entry with a
    hidden hash is lost unless the queue's ACL names the same user.
    """
    if queue.acl and not await _adds_readers(queue, queue.acl, own):
        return await create(queue.acl)
    if of_parent and not await _adds_readers(queue, of_parent, own):
        return await create((EXACT_COPY,))
    ids = {without_hash(it)[1:]: it.id for it in queue.acl or ()}
    copy: list[Acl] = []
    async for part in _parts(queue, own):
        copy += filter(_can_copy, (it._replace(id=ids.get(it[1:], it.id)) for it in part))
    if len(copy) < len(own):
        # The caller, which has read the value, takes the place of the lost entries. If it has no
        # login, a copied entry lets it read.
        with contextlib.suppress(InvalidAclError):
            return await create((*copy, _CALLER_READS))
    return await create(tuple(copy))


async def _prepare_dead(queue: RecipeSteps) -> list[Acl] | None:
    """Create ``dead`` if it is missing. Return its ACL, or None if the caller may not read it."""
    with contextlib.suppress(NoNodeError):
        return await _visible_acl(queue, "dead")
    path, acl = join(queue.path, "dead"), queue.acl or await _acl_for_dead(queue)
    with contextlib.suppress(NodeExistsError):
        await queue.channel.write(rq.Create(path, b"", acl, CreateMode.PERSISTENT, 0))
    return await _visible_acl(queue, "dead")


async def _acl_for_dead(queue: RecipeSteps) -> tuple[Acl, ...]:
    """Return the ACL for a new ``dead``. It is a copy of the ACL of ``items``, with CREATE added to
    each entry that has DELETE, so that every consumer can add letters.

    If that ACL cannot be copied in full, ``dead`` inherits the queue's. A partial copy could keep
    consumers from adding letters.
    """
    acl: list[Acl] = []
    if (of_items := await _visible_acl(queue, "items")) is None:
        return (EXACT_COPY,)
    async for part in _parts(queue, of_items):
        if not all(map(_can_copy, part)):
            return (EXACT_COPY,)
        acl += (it._replace(perms=it.perms | CREATE) if it.perms & DELETE else it for it in part)
    return tuple(acl)


async def _adds_readers(queue: RecipeSteps, acl: Sequence[Acl], other: Sequence[Acl]) -> bool:
    """Whether ``acl`` grants READ to an identity that ``other`` does not name as a reader. Where
    ``other`` hides a password hash, only the user names can be compared.

    The scheme ``auth`` adds no reader, because it stands for the caller, which has read the value.
    """
    readers = {it[1:] async for part in _parts(queue, other) for it in part if it.perms & READ}
    if ("world", "anyone") in readers:
        return False
    async for part in _parts(queue, acl):
        for it in part:
            is_known = it.scheme == "auth" or it[1:] in readers or without_hash(it)[1:] in readers
            if it.perms & READ and not is_known:
                return True
    return False


def _can_copy(entry: Acl) -> bool:
    return is_exact_copy((entry,), EXACT_COPY)


async def _visible_acl(queue: RecipeSteps, name: str) -> list[Acl] | None:
    """The ACL of a child of the queue, or None if the caller may not read it."""
    with contextlib.suppress(NoAuthError):
        return await _acl_of(queue, join(queue.path, name))
    return None


async def _acl_of(queue: RecipeSteps, path: str) -> list[Acl]:
    """The ACL of a znode, as the caller sees it."""
    entries, _ = await queue.channel.read(rq.GetAcl(path, int(ReadLevel.LINEARIZABLE)))
    return [Acl(*it) async for part in _parts(queue, entries) for it in part]


async def _parts(queue: RecipeSteps, acl: Iterable[Acl]) -> AsyncIterator[list[Acl]]:
    """Yield an ACL in parts and let other work run between them, because it can be very long."""
    entries = iter(acl)
    while part := list(islice(entries, NAMES_PER_STEP)):
        await queue.pace(part)
        yield part
