"""The library's loggers. Messages quote paths and server replies, so they are escaped."""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

from coord.model.text import printable
from coord_client._runtime.threads import application_relay


def _escape(record: logging.LogRecord) -> bool:
    message = record.getMessage()
    if (escaped := printable(message)) != message:
        record.msg, record.args = escaped, ()
    return True


def _keep_on_this_thread(record: logging.LogRecord) -> bool:
    """Under gevent or eventlet, move records from a blocking client's loop to the application's
    thread. These libraries patch the log handlers' locks, making them unsafe on other threads."""
    if (relay := application_relay()) is not None:
        relay(partial(logging.getLogger(record.name).handle, record))
    return relay is None


def _logger(name: str) -> logging.Logger:
    logger = logging.getLogger(name)
    logger.addFilter(_keep_on_this_thread)
    logger.addFilter(_escape)
    return logger


log: Final = _logger("coord_client")
outage_log: Final = _logger("coord_client.outages")
"""Logs outages. A program that reports them itself can silence it."""


def repr_of(owner: object, subject: object, **fields: object) -> str:
    """Format an object as ``<Lock '/path' key=value>``.

    Debuggers and error reporters call ``repr`` on any thread, and also after a fork. So ``repr``
    must neither wait nor change anything, and must leave out credentials and other secrets.
    """
    details = "".join(f" {key}={value!r}" for key, value in fields.items())
    return f"<{type(owner).__name__.lstrip('_')} {subject!r}{details}>"


def repr_like(owner: object, inner: object) -> str:
    return f"<{type(owner).__name__} {repr(inner).partition(' ')[2]}"
