"""Finds the servers that keep refusing clients although there is a leader. Does no I/O."""

from __future__ import annotations


class Refusals:
    """Tracks whether this server refuses clients and, on the leader, whether the others do.

    A refusal counts once it has lasted for ``patience_ms`` under one leader, so that brief
    refusals during an election or one large write are ignored.
    """

    def __init__(self, patience_ms: int) -> None:
        self._patience_ms = patience_ms
        self._spans: dict[int, tuple[int, int]] = {}
        """The times of each refusal's first and latest report, by server."""

    def note(self, server: int, now_ms: int, *, is_refusing: bool) -> None:
        """Record a server's periodic report of whether it refuses clients."""
        first_ms, last_ms = self._spans.pop(server, (now_ms, now_ms))
        if is_refusing:
            is_continued = now_ms - last_ms < self._patience_ms
            self._spans[server] = (first_ms if is_continued else now_ms, now_ms)

    def clear(self) -> None:
        """Start again after a change of term or leader."""
        self._spans.clear()

    def lasting(self, now_ms: int) -> tuple[int, ...]:
        """The servers that have refused clients for ``patience_ms``, and are still reporting."""
        return tuple(
            server
            for server, (first_ms, last_ms) in sorted(self._spans.items())
            if now_ms - last_ms < self._patience_ms <= last_ms - first_ms
        )
