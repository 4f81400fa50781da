"""Implements the client's side of a paged child listing."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from coord.model.requests import Children
from coord.protocol.native.client import Reply


async def names_in_pages(
    ask: Callable[[Children], Awaitable[Reply]], request: Children
) -> list[str]:
    """Return the names from all pages, starting at ``request``. Every page shows the first page's
    revision, unless the client's roles cover only paths below the znode. Raises the errors of
    ``ask``, such as ListingExpiredError if the server has dropped that revision."""
    names: list[str] = []
    more = True
    while more:
        reply = await ask(request)
        page, _, more = reply.body[:3]
        names += page
        if more:
            revision = reply.body[3] if len(reply.body) > 3 else reply.revision
            request = request._replace(after=page[-1], revision=revision)
    return names
