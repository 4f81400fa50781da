"""A job's znodes, and how its history is divided among them.

Below the job's path are:

- ``history``: the schedule and the recent entries. It is kept small, as each run writes it twice.
- ``archive/page-NUMBER``: the older entries. A page is written once and never changed.
- ``run-TIME``: an ephemeral znode for each active run.
- ``request``: an ephemeral znode of a client that wants a run now.
- ``clock``: hosts write it to learn the cluster's time.

Invariant: pages are added or deleted only in a transaction that compares and rewrites ``history``.

Each run starts at most once, unless ``history`` is rewound or deleted. That guarantee depends only
on ``history``.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from coord.model.acl import OPEN, READ, WRITE, Acl
from coord.model.errors import CompareError, NodeExistsError, NoNodeError, TransactionError
from coord.model.paths import join
from coord.model.recipe_steps import cause_of
from coord.model.requests import Compare, Create, Delete, Operation, Set
from coord.model.znode import CreateMode
from coord_client._api.client import Client
from coord_client.recipes.directory import Directory
from coord_client.recipes.scheduling.history import PAGE_ENTRIES, History, RunRecord

REQUEST: Final = "request"


@dataclass(frozen=True, slots=True)
class JobState:
    """What a job's znodes held at one moment."""

    history: History
    mzxid: int
    """The ``history`` znode's mzxid, or 0 if missing."""
    active: frozenset[int]
    """The times of the ``run-TIME`` znodes."""
    is_requested: bool
    pages: tuple[str, ...] = ()
    """The paths of the archive pages that were read to build ``history``."""


def directory_of(client: Client, path: str, acl: Iterable[Acl] | None = None) -> Directory:
    """The znodes of the job at ``path``. Every host sets ``history`` and ``clock``, although a
    participant needs no WRITE on the path."""
    return Directory(client, path, "cron", acl, "history", "clock", shared=READ | WRITE)


async def read_state(client: Client, path: str, *, with_archive: bool = False) -> JobState:
    """Read a job's state consistently. Raises NoNodeError if ``history`` is missing, or ConfigError
    for unparsable content."""
    record = join(path, "history")
    while True:
        node = await client.get(record)
        names = await client.children(path)
        pages = await _list_pages(client, path) if with_archive else []
        archive = await asyncio.gather(*(_read_page(client, page) for page in pages))
        # Retry if the history changed. A run that finished between the reads would have a
        # "running" entry but no znode, and would be marked as lost.
        stat = await client.exists(record)
        if stat is not None and stat.mzxid == node.stat.mzxid:
            active = frozenset(int(it[4:]) for it in names if re.fullmatch(r"run-[0-9]+", it))
            history = History.decode(node.data, record).mark_lost(active).with_pages(archive)
            return JobState(history, stat.mzxid, active, REQUEST in names, tuple(pages))


async def read_history(client: Client, path: str) -> History:
    """A job's whole history, which is blank if there is no job at ``path``."""
    try:
        return (await read_state(client, path, with_archive=True)).history
    except NoNodeError:
        return History()


async def claim_operations(
    directory: Directory, stored: JobState, history: History
) -> list[Operation]:
    """Return the operations that store ``history`` in the transaction that creates a run's znode.
    That transaction chooses the ACL of new pages."""
    history, pages = history.split()
    operations = await _replacement(directory, stored, history, len(pages))
    if pages and await directory.stat("archive") is None:
        # Inherit the ACL of the job's path, so that every host can create and delete pages.
        with contextlib.suppress(NodeExistsError):
            await directory_of(directory.client, directory.path).create("archive")
    prefix, mode = directory / "archive/page-", CreateMode.PERSISTENT_SEQUENTIAL
    operations += [Create(prefix, page.encode(), OPEN, mode, 0) for page in pages]
    if stored.is_requested:
        operations.append(Delete(directory / REQUEST, -1))
    return operations


async def write_history(directory: Directory, stored: JobState, history: History) -> None:
    """Store ``history``. Raises CompareError if the znode changed after ``stored`` was read."""
    transaction = directory.client.transaction()
    for operation in await _replacement(directory, stored, history, 0):
        transaction.add(operation)
    try:
        await transaction.commit()
    except TransactionError as error:
        raise cause_of(error) from None


async def record_result(directory: Directory, result: RunRecord) -> None:
    """Replace a run's entry, if the history still has it."""
    client, record = directory.client, directory / "history"
    node = await client.update(
        record, lambda data: History.decode(data, record).finish(result).encode()
    )
    if result in History.decode(node.data, record).runs:
        return
    while True:  # If the run was considered lost, its entry may be in the archive by now.
        stored = await read_state(client, directory.path, with_archive=True)
        with contextlib.suppress(CompareError):
            if (history := stored.history.finish(result)) != stored.history:
                await write_history(directory, stored, history)
            return


async def _replacement(
    directory: Directory, stored: JobState, history: History, new_pages: int
) -> list[Operation]:
    record, surplus = directory / "history", list(stored.pages)
    if not surplus and (new_pages or history.keep != stored.history.keep):
        surplus = await _list_pages(directory.client, directory.path)
        # A history without a schedule is new or was reset, so it keeps no pages.
        if stored.history.schedule:
            room = math.ceil(((history.keep or 0) - len(history.runs)) / PAGE_ENTRIES) - new_pages
            surplus = surplus[: max(len(surplus) - room, 0)]
    return [
        Compare(record, "mzxid", "=", stored.mzxid),
        Set(record, history.encode(), -1),
        *(Delete(page, -1) for page in surplus),
    ]


async def _list_pages(client: Client, path: str) -> list[str]:
    archive = join(path, "archive")
    try:
        names = await client.children(archive)
    except NoNodeError:
        return []
    return [join(archive, name) for name in sorted(names) if re.fullmatch(r"page-[0-9]+", name)]


async def _read_page(client: Client, path: str) -> History:
    try:
        return History.decode((await client.get(path)).data, path)
    except NoNodeError:
        return History()
