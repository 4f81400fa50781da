"""Chooses the remedy for a data file that a running server cannot read."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from coord.model.safe_advice import RESTORE, rejoin_empty

_LOOK: Final = "look for device errors on that host, and check the file's permissions"


def remedy_for(status: Mapping[str, Any]) -> str:
    """The remedy for the ``unreadable_files`` in a server's ``status``, taken together."""
    kinds = {it["kind"] for it in status["unreadable_files"]}
    if kinds == {"snapshot"}:
        return f"{_LOOK}. The server replaces the snapshot by itself"
    if kinds == {"tree"} and not status.get("lacks_snapshot"):
        return (
            f"{_LOOK}. If the next check fails too, the server exits, and rebuilds the tree when it"
            " starts again"
        )
    # The server has no way to recover alone. A backup is a copy of the tree, so one from a server
    # whose tree is unreadable would crash that server.
    source = " from a server that can read its tree" if "tree" in kinds else ""
    return (
        f"do not restart a server with this fault, because it may not start again. Run `coord"
        f" backup`{source} now, {_LOOK}. If the next check fails too, repair or change the disk,"
        f" and {_replacement(status)}"
    )


def _replacement(status: Mapping[str, Any]) -> str:
    """A server can rejoin empty only if the other voters have a quorum without it."""
    voters = [it["id"] for it in status["members"] if it["role"] == "voter"]
    if 2 * sum(it != status["node"] for it in voters) > len(voters):
        return f"replace one such server at a time: {rejoin_empty()}"
    return f"restore the cluster, which has no quorum without that server: {RESTORE}"
