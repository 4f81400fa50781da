"""Lists a session's ephemeral znodes for display, yielding to the event loop between pages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from coord.model.limits import EPHEMERALS_LISTED_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from coord.store.query.reader import TreeReader

READ_AT_ONCE: Final = 1_000


def owned_in_steps(
    reader: Callable[[], TreeReader], session: int
) -> Generator[None, None, list[str]]:
    """The sorted paths of up to EPHEMERALS_LISTED_MAX of a session's ephemeral znodes. The pages
    may be read at different revisions."""
    paths, cursor = reader().owned_page(session, b"", READ_AT_ONCE)
    while cursor and len(paths) < EPHEMERALS_LISTED_MAX:
        yield
        page, cursor = reader().owned_page(session, cursor, READ_AT_ONCE)
        paths += page
    return sorted(paths[:EPHEMERALS_LISTED_MAX])
