"""The kernel setting that lets LVS drain a server of a persistent service.

By default, IPVS keeps a persistent client on its server even at weight 0, and each connection
renews the persistence. Removing the server instead would cut its open connections. keepalived has
no keyword for the setting, and its check rejects a script unless the global script policy changes.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

SETTING: Final = "net.ipv4.vs.expire_quiescent_template=1"
SETTING_FILE: Final = Path("/proc/sys/net/ipv4/vs/expire_quiescent_template")
_REQUEST: Final = f"# coord render sets {SETTING}\n".encode()


def apply_setting(rendered: bytes) -> bool:
    """Turn the setting on if the file asks for it. Returns whether it was off. Raises OSError."""
    # Until keepalived loads IPVS, no client is persistent. The next drain renders the file again.
    with contextlib.suppress(FileNotFoundError):
        if _REQUEST in rendered and SETTING_FILE.read_bytes().strip() == b"0":
            SETTING_FILE.write_bytes(b"1\n")
            return True
    return False
