"""Creates a znode together with its missing ancestors."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from coord.model.errors import LimitError, NodeExistsError, NoNodeError
from coord.model.inherit_rules import INHERITED
from coord.model.paths import ROOT, parent_of
from coord.model.requests import Create

if TYPE_CHECKING:
    from coord.protocol.native.client import Reply
    from coord.server.http.backend.local_client import Caller

PARENTS_MAX: Final = 100
"""The limit on ancestors created for one recipe request or one create with ``make_parents``."""


async def create_with_parents(caller: Caller, create: Create) -> Reply:
    """Create a znode and its missing ancestors, and return the reply to ``create``.

    The new ancestors follow their parents' ACLs, and remain even if ``create`` fails. Raises
    CoordError.
    """
    try:
        return await caller.write_one(create)
    except NoNodeError:
        if parent_of(create.path) == ROOT:
            raise
    missing = [parent_of(create.path)]
    while not await _made(caller, missing[-1]):
        missing.append(parent_of(missing[-1]))
        if len(missing) > PARENTS_MAX:
            raise LimitError(f"more than {PARENTS_MAX} parents of {create.path[:200]} are missing")
    for path in reversed(missing[:-1]):
        with contextlib.suppress(NodeExistsError):
            await caller.write_one(_plain(path))
    return await caller.write_one(create)


async def _made(caller: Caller, path: str) -> bool:
    """Create the znode unless it exists. Returns False if its parent is missing."""
    try:
        await caller.write_one(_plain(path))
    except NodeExistsError:
        return True
    except NoNodeError:
        return False
    return True


def _plain(path: str) -> Create:
    return Create(path, b"", INHERITED, 0, 0)
