"""One server's answer to a status, diagnostics or activity request."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, cast

from coord.cli.common.ask import Answer
from coord.health.reports import Activity, Diagnostics
from coord.health.status_views import NodeView
from coord.model.causes import Cause

NOT_JOINED: Final = "not yet part of a cluster"


@dataclass(frozen=True, slots=True)
class Report:
    """One server's report. ``status`` and ``details`` are empty unless the server sent them.
    ``error`` says why requested data is missing."""

    address: str
    id: int = 0
    """The server id, or 0 if unknown."""
    status: Mapping[str, Any] = field(default_factory=dict)
    details: Mapping[str, object] = field(default_factory=dict)
    """The reply to a diagnostics or activity request. Read it through the typed properties below,
    so that mypy checks the keys."""
    error: str = ""
    via: str = ""
    """The address of the server asked to relay this report, or ""."""
    sent_ms: float = 0
    """This host's wall clock when ``details`` was requested, or 0."""
    round_trip_ms: float = 0
    others: tuple[NodeView, ...] = ()
    """Other servers that answered with this server's id, or at its address."""
    own_address: str = ""
    """The connection's local "host:port"; empty on a Unix socket or without ``details``."""
    cause: Cause = Cause.NONE

    @property
    def diagnostics(self) -> Diagnostics:
        """The ``details`` of a diagnostics request. Check first that there are any."""
        return cast(Diagnostics, self.details)

    @property
    def activity(self) -> Activity:
        """The ``details`` of an activity request. Check first that there are any."""
        return cast(Activity, self.details)

    @property
    def is_frozen(self) -> bool:
        """Whether the request timed out when relayed through a connected peer."""
        return self.cause is Cause.TIMEOUT and bool(self.via)

    @property
    def answer(self) -> Answer:
        if self.status:
            return Answer(self.address, (dict(self.status),))
        return Answer(self.address, None, self.error, self.cause)

    @property
    def view(self) -> NodeView:
        return NodeView.of(self.answer)
