"""Access to the private names of Python and of libraries, which any version may remove.

The client uses them to track work in executors and to handle shutdown. If a name is missing, the
client may release locks and leadership later than necessary.
"""

from __future__ import annotations

import functools
from typing import Any

from coord_client._runtime.log import log


def private(owner: object, name: str, fallback: object) -> Any:
    try:
        return getattr(owner, name)
    except AttributeError as error:
        warn_of_unknown_version(str(error))
        return fallback


@functools.cache
def warn_of_unknown_version(reason: str) -> None:
    log.warning(
        "the client does not know this version of Python or of a library (%s), so a shutdown may "
        "keep its holds longer than necessary; upgrade coord",
        reason,
    )
