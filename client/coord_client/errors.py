"""Most of the client's exceptions: ``from coord_client.errors import NoNodeError``."""

# ruff: noqa: PLC0414
from __future__ import annotations

from coord.model.errors import *  # noqa: F403 - a list here could fall behind
from coord_client._session.operations import NotLoadedError as NotLoadedError
from coord_client._session.operations import OperationCancelledError as OperationCancelledError
