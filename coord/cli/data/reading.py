"""Connect for a read at a given consistency level."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from coord.cli.common import context
from coord.cli.common.context import Target
from coord.cli.common.sessionless import without_session
from coord.model.types import ReadLevel

if TYPE_CHECKING:
    from coord_client import Client

T = TypeVar("T")


def call(target: Target, level: ReadLevel, body: Callable[[Client], Awaitable[T]]) -> T:
    """Connect and run ``body``. A stale read uses no session if possible, because opening one needs
    a quorum."""
    if level is ReadLevel.STALE:
        # Skip servers that are waiting to join: their tree is empty.
        target = without_session(target, lambda view: bool(view.members))
    return context.call(target, body)
