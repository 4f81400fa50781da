"""What tests ask about processes that are not their children."""

from __future__ import annotations

from pathlib import Path

from coord.cli.dev.layout import HTTP_PORT_OFFSET, PEER_PORT_OFFSET
from tests.integration.processes import free_port


def is_running(pid: int) -> bool:
    """Whether the process exists and is not merely waiting to be reaped."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return False
    return state != "Z"


def dev_port(count: int) -> int:
    """A ``--port`` for ``coord dev`` with free client, peer and HTTP ports for every server."""
    kinds = (0, PEER_PORT_OFFSET, HTTP_PORT_OFFSET)
    return free_port([kind + number for kind in kinds for number in range(count)])
