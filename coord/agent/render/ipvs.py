"""The kernel setting that lets LVS drain a server of a persistent service.

A server is drained by setting its weight to 0, because removing it would cut its open connections.
Without the setting, IPVS still sends a persistent client to that server, and each new connection
restarts the persistence timeout.

coord changes the setting itself, because keepalived has no keyword for it. A keepalived script
could change it, but ``keepalived -t`` rejects the script under the default script security options.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

SETTING: Final = "net.ipv4.vs.expire_quiescent_template=1"
SETTING_FILE: Final = Path("/proc/sys/net/ipv4/vs/expire_quiescent_template")
_REQUEST: Final = f"# coord render sets {SETTING}\n".encode()


def lacks_setting(rendered: bytes) -> bool:
    """Whether the file asks for the setting but the setting is off. Raises OSError."""
    # Until keepalived loads IPVS, the setting is absent and unneeded. A later update checks again.
    with contextlib.suppress(FileNotFoundError):
        return _REQUEST in rendered and SETTING_FILE.read_bytes().strip() == b"0"
    return False


def apply_setting() -> None:
    """Turn the setting on for all virtual servers in this network namespace. Raises OSError."""
    SETTING_FILE.write_bytes(b"1\n")
