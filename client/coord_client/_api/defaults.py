"""Defaults that the blocking client shares with its lazily imported modules."""

from __future__ import annotations

from typing import Any, Final, Literal

Format = Literal["json", "toml"]

NO_DEFAULT: Final[Any] = object()
BACKOFF_S: Final = 1.0
DRAIN_S: Final = 3.0
RETAIN_S: Final = 60.0
"""The default ``retain_s`` of discovery. Instances lost within this period count as lost together,
because one fault can end their sessions at different times."""
OFFER_AFTER_S: Final = 300.0
"""How long a partition fails before it is offered. An outage of a service that all members share
fails them all, and moving partitions would not help, so this outlasts most such outages."""
