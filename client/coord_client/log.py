"""The library's logger. Messages quote paths and server replies, so they are escaped."""

from __future__ import annotations

import logging
from typing import Final

from coord.model.text import printable


def _escape(record: logging.LogRecord) -> bool:
    message = record.getMessage()
    if (escaped := printable(message)) != message:
        record.msg, record.args = escaped, ()
    return True


log: Final = logging.getLogger("coord_client")
log.addFilter(_escape)
