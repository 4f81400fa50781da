"""Finds the deleted znodes that a push would create more open than they were."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final

from coord.model.acl import Acl
from coord.model.errors import NoAuthError, NoNodeError
from coord.model.paths import parent_of
from coord.model.requests import GetAcl
from coord.model.types import ReadLevel
from coord.revert.exposure import beyond
from coord.revert.past import EMPTY, Changed, Past
from coord.revert.surroundings import Ask, read_last_acls

_MISSING: Final = Changed(EMPTY, None, acl_changed=False, counter=0)


class Reopening:
    """Compares the ACL that a new znode inherits with its last one, as ``coord load`` does. All
    paths are server paths."""

    def __init__(self, ask: Ask) -> None:
        self._ask = ask
        self._last_acls: dict[str, tuple[Acl, ...]] = {}
        """The last ACL of each znode that was found, because the history will forget it."""

    def forget(self, path: str) -> bool:
        """Forget a znode that exists again. Return whether it had been found."""
        return self._last_acls.pop(path, None) is not None

    async def find(self, missing: Collection[str]) -> set[str]:
        """Return those of ``missing`` and of their missing ancestors that would be reopened. Raises
        CoordError."""
        inherited = await self._inherited(missing)
        past = Past(znodes=dict.fromkeys(inherited, _MISSING), saved_at=0)
        last_acls = self._last_acls | await read_last_acls(self._ask, past)
        found = set()
        for path in inherited.keys() & last_acls.keys():
            # A znode that seems missing can exist and be unreadable.
            if beyond(inherited[path], last_acls[path]) and await self._acl(path) is None:
                self._last_acls[path] = last_acls[path]
                found.add(path)
        return found

    async def _inherited(self, missing: Collection[str]) -> dict[str, tuple[Acl, ...]]:
        """Map each path, and each of its missing ancestors, to the nearest existing one's ACL."""
        inherited: dict[str, tuple[Acl, ...]] = {}
        handed_down: dict[str, tuple[Acl, ...]] = {}
        for path in sorted(missing):
            chain, parent = [path], parent_of(path)
            while parent not in handed_down:
                if (acl := await self._acl(parent)) is None:
                    chain.append(parent)
                    parent = parent_of(parent)
                else:
                    handed_down[parent] = acl
            for each in chain:
                inherited[each] = handed_down[each] = handed_down[parent]
        return inherited

    async def _acl(self, path: str) -> tuple[Acl, ...] | None:
        """Return None if the znode does not exist, and an empty ACL if it is unreadable."""
        try:
            with suppress(NoAuthError):
                entries, _ = await self._ask(GetAcl(path, ReadLevel.SESSION))
                return tuple(Acl(*entry) for entry in entries)
        except NoNodeError:
            return None
        return ()
