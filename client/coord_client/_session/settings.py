"""Timeouts and limits of a client session."""

from __future__ import annotations

from typing import NamedTuple

from coord.model.limits import SESSION_TIMEOUT_MS
from coord_client._session.liveness import PROBE_MS


class SessionSettings(NamedTuple):
    """Session settings. ``timeout_ms`` 0 means no session, for admin calls and stale reads."""

    timeout_ms: int = SESSION_TIMEOUT_MS
    client_name: str = ""
    attach_ms: int = 1_500
    """How long a server may take to report its cluster or answer a handshake. Busy servers may get
    longer."""
    probe_ms: int = PROBE_MS
    """How long a server that owes a prompt reply may be silent before it is probed."""
    drift_ppm: int = 1_000
    """Maximum drift of a server's clock, in parts per million. A server may set a higher bound."""
    waiting_max: int = 16_384
    """The number of queued operations at which a new one raises OverloadedError. Some operations,
    such as lock releases, are exempt."""
