"""Implements the client's side of a paged child listing."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from coord.model.requests import Children
from coord.protocol.native.client import Reply


async def names_in_pages(
    ask: Callable[[Children], Awaitable[Reply]], request: Children
) -> list[str]:
    """All names that ``request`` is the first page of, as of that page's revision. Raises what
    ``ask`` does, ListingExpiredError if the node no longer keeps the revision."""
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
