"""Stands in for a page of the web UI that listens to the feed."""

from __future__ import annotations

import json
from typing import Any

from coord.model.steps import to_end
from coord.server.http.ui.feed import Feed, Listener, Token


class Page:
    """A feed listener that follows the children of the znodes in ``directories``."""

    def __init__(
        self, feed: Feed, *directories: str, since: Token | None = None, who=(), znodes=()
    ) -> None:
        self.listener = Listener(directories, who, znodes=znodes)
        to_end(feed.join_in_steps(self.listener, since))

    def hear(self) -> list[tuple[str, dict[str, Any]]]:
        """Remove and return the queued messages as (event, data), omitting "pulse" events."""
        raw = b"".join(self.listener._messages).decode()
        self.listener._messages.clear()
        return [message for message in messages_of(raw) if message[0] != "pulse"]

    def dirs(self) -> dict[str, Any]:
        """Merge the queued "changes" events by directory. Any other event but a pulse fails."""
        told: dict[str, Any] = {}
        for kind, data in self.hear():
            assert kind == "changes"
            told |= data["dirs"]
        return told


def messages_of(raw: str) -> list[tuple[str, dict[str, Any]]]:
    """Parse server-sent events into (event, data)."""
    found = []
    for block in raw.split("\n\n")[:-1]:
        lines = dict(line.split(": ", 1) for line in block.split("\n"))
        found.append((lines["event"], json.loads(lines["data"])))
    return found
