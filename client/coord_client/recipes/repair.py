"""One-time warnings, and the retries with which a recipe deletes or recreates its znodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final
from weakref import WeakKeyDictionary

from coord.model.errors import CoordError, NoAuthError
from coord.model.recipe_steps import cause_of
from coord_client._api.client import Client
from coord_client._network.retry import failed_term_pause_ms
from coord_client._runtime.log import log

_REPORTED_MAX: Final = 1_000
"""The most warnings that ``warn_once`` logs per client. It bounds the log and memory use."""
_PAUSE_ATTEMPT: Final = 6
"""The attempt number for which ``Client.back_off`` sleeps about half a second."""

_reported: Final[WeakKeyDictionary[Client, set[str]]] = WeakKeyDictionary()


def warn_once(client: Client, text: str) -> None:
    """Log a warning, unless this client has logged it before or has reached _REPORTED_MAX."""
    reported = _reported.setdefault(client, set())
    if text not in reported and len(reported) < _REPORTED_MAX:
        reported.add(text)
        log.warning("%s", text)


def report_stray(client: Client, path: str, *, blocks: bool = False) -> None:
    """Warn once about a znode that the recipe does not expect. ``blocks`` means that the recipe
    must wait for its deletion."""
    if blocks:
        warn_once(client, f"waiting for someone to delete {path}: it is a stray, persistent znode")
    else:
        warn_once(client, f"ignoring the stray znode {path}")


async def pause_before_repair(client: Client) -> None:
    """Pause before recreating znodes, so that another client's recursive delete can finish."""
    await client.back_off(_PAUSE_ATTEMPT)


async def remove_own(
    client: Client, path: str, remove: Callable[[], Awaitable[object]], refusals: int = 0
) -> None:
    """Call ``remove``, which deletes znodes of this session, and ignore its errors. While an ACL
    forbids that, repeat it in the background, because the znodes block the recipe for everyone."""
    if refusals:
        await asyncio.sleep(failed_term_pause_ms(refusals, client.spread()) / 1_000)
    try:
        await remove()
    except CoordError as error:
        if isinstance(cause_of(error), NoAuthError):
            warn_once(client, f"no permission to delete this client's znodes at {path}; retrying")
            client.clean_up(remove_own(client, path, remove, refusals + 1))
