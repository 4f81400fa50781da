"""Format a session's record for ``coord why-session``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from coord.cli.common import output
from coord.model.limits import REVISION_MAX

_HOW: Final = {
    "closed": "was closed by its client",
    "expired": "expired",
    "all ended": "was ended by a cluster restore",
}
_UNHEARD: Final = {
    "election": "the new leader never heard from it",
    "stall": "the leader stalled, and never heard from it afterwards",
}


def explain_session(session: int, found: dict[str, Any]) -> list[str]:
    name = output.session_name(session)
    if found.get("state") == "open":
        return [f"session {name} is open", *_lines(_open_fields(found))]
    reason = found.get("reason") or {}
    how = _HOW.get(reason.get("kind", ""), str(reason.get("kind") or "ended"))
    when = output.moment(int(found.get("ended_wall_ms") or 0))
    revision = found.get("ended_revision")
    headline = f"session {name} {how}"
    if when:
        headline += f" at {when}, revision {revision}"
    return [headline, *_lines(_ended_fields(found, reason))]


def _lines(fields: Iterator[tuple[str, str]]) -> list[str]:
    return [f"  {name:<9} {text}" for name, text in fields]


def _open_fields(found: dict[str, Any]) -> Iterator[tuple[str, str]]:
    yield from _who(found)
    if found.get("here"):
        yield "attached", "to the server that answered"
    yield from _timeout(found)
    if found.get("ephemeral_count"):
        yield "owns", _owned(found)


def _ended_fields(found: dict[str, Any], reason: dict[str, Any]) -> Iterator[tuple[str, str]]:
    if "takeover_ms" in reason:
        yield "cause", f"the client closed its connection to server {reason['server']}, or crashed"
        yield "takeover", f"it did not reconnect within {output.elapsed(reason['takeover_ms'])}"
    if why := _UNHEARD.get(reason.get("unheard_since", "")):
        yield "silent", f"for at least {output.elapsed(reason['last_heard_ms'])} before it ended"
        yield "heard", f"last at an unknown time: {why}"
    elif "last_heard_ms" in reason:
        yield "silent", f"for {output.elapsed(reason['last_heard_ms'])} before it ended"
    yield from _timeout(found)
    if reason.get("leader"):
        yield "leader", f"server {reason['leader']} ended the session"
    for ago_ms, gap_ms in reason.get("pauses") or ():
        gap, ago = output.elapsed(gap_ms), output.elapsed(ago_ms)
        yield "pause", f"the leader stalled for {gap}, {ago} earlier"
    yield from _who(found)
    opened = output.moment(int(found.get("opened_wall_ms") or 0))
    if opened and found.get("opened_revision", 0) > REVISION_MAX:
        yield "imported", opened
    elif opened:
        yield "opened", f"{opened}, revision {found.get('opened_revision')}"
    for revision, wall_ms, address in found.get("attaches") or ():
        yield "attached", f"{output.moment(wall_ms)}, revision {revision}, from {address}"
    if found.get("ephemeral_count"):
        yield "owned", f"{_owned(found)}; deleted with the session"


def _who(found: dict[str, Any]) -> Iterator[tuple[str, str]]:
    client, address = found.get("client") or "unnamed", found.get("address")
    if address:
        yield "client", f"{client} at {address}"


def _timeout(found: dict[str, Any]) -> Iterator[tuple[str, str]]:
    if found.get("timeout_ms"):
        yield "timeout", output.elapsed(found["timeout_ms"])


def _owned(found: dict[str, Any], shown: int = 10) -> str:
    """List some of the session's ephemeral znodes and count the rest, even unreadable ones."""
    paths = found["ephemerals"][:shown]
    more = found["ephemeral_count"] - len(paths)
    if not paths:
        return f"{more} znodes that you have no permission to list"
    return ", ".join(paths) + (f" and {more} more" if more else "")
